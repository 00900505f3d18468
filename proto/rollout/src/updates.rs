//! Pending package updates, and the output of the commands that a rollout runs.

use std::collections::VecDeque;

use peerage_types::text::list_names;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of packages that a host lists.
const PACKAGES_MAX: usize = 3000;

/// The size of the output that is kept of a job, in bytes.
const OUTPUT_BYTES_MAX: usize = peerage_monitor_proto::tasks::OUTPUT_BYTES_MAX;

/// The command that reboots a host.
pub const REBOOT: &str = "reboot";

/// The command that powers a host off.
pub const SHUTDOWN: &str = "shutdown";

/// The command that installs all updates.
pub const UPGRADE: &str = "upgrade";
/// The command that upgrades only peerage.
pub const UPGRADE_PEERAGE: &str = "upgrade-peerage";

/// What the helper reports about a host's packages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateReport {
    /// `apt` or `dnf`.
    pub manager: Option<String>,
    /// The pending updates.
    pub packages: Vec<PackageUpdate>,
    /// The packages that an upgrade would remove.
    pub removals: Vec<PackageRemoval>,
    /// Why the pending updates are unknown.
    pub error: Option<String>,
    /// When the package lists were refreshed, in milliseconds since 1970.
    pub refreshed_ms: Option<u64>,
    /// Whether the host needs a reboot.
    pub reboot_required: bool,
    /// The commands that a rollout may run.
    pub commands: Vec<String>,
    /// Whether [`UPGRADE`] is the default command, and so does what `packages` and `removals` say.
    pub has_default_upgrade: bool,
    /// Whether systemd is still starting the host's services.
    pub is_booting: bool,
    /// Whether a VM is frozen after a takeover, so that the host must not shut down.
    pub has_frozen_vm: bool,
    /// Whether a shutdown cannot save the memory of the paused VMs: one has a PCI device of the
    /// host, or the disk lacks the space.
    pub has_unsavable_vm: bool,
}

/// A package that an upgrade would install.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackageUpdate {
    /// Its name.
    pub name: String,
    /// The installed version. Missing for a new package, and with dnf.
    pub installed: Option<String>,
    /// The version to install.
    pub available: String,
    /// The repository that has it.
    pub origin: String,
}

/// A package that an upgrade would remove.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackageRemoval {
    /// Its name.
    pub name: String,
    /// The installed version.
    pub installed: Option<String>,
    /// The package that replaces it. Only dnf reports this.
    pub replaced_by: Option<String>,
}

/// What an upgrade would do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The packages that it installs or upgrades.
    pub packages: Vec<PackageUpdate>,
    /// Those that it removes.
    pub removals: Vec<PackageRemoval>,
}

/// Returns the names of the packages, as a short list.
pub fn list_removals(removals: &[PackageRemoval]) -> String {
    list_names(removals.iter().map(|removal| removal.name.clone()))
}

/// Returns why an upgrade that would remove these packages was not run.
pub fn removals_error(removals: &[PackageRemoval]) -> String {
    format!(
        "nothing was installed, because the upgrade would remove {}; to allow that, start a new rollout with --allow-removals",
        list_removals(removals)
    )
}

/// Parses the output of `apt-get --simulate`.
pub fn parse_apt_simulation(output: &str) -> Transaction {
    Transaction {
        packages: output.lines().filter_map(parse_installation).take(PACKAGES_MAX).collect(),
        removals: output.lines().filter_map(parse_removal).take(PACKAGES_MAX).collect(),
    }
}

/// Parses `Inst NAME [INSTALLED] (AVAILABLE ORIGIN [ARCH])`. A new package has no `[INSTALLED]`.
fn parse_installation(line: &str) -> Option<PackageUpdate> {
    let (package, candidate) = line.strip_prefix("Inst ")?.split_once(" (")?;
    let (name, installed) = package.split_once(' ').unzip();
    let (available, origin) = candidate.rsplit_once(')')?.0.split_once(' ')?;
    Some(PackageUpdate {
        name: name.unwrap_or(package).to_owned(),
        installed: installed.map(|version| version.trim_matches(['[', ']']).to_owned()),
        available: available.to_owned(),
        origin: origin.rsplit_once('[').map_or(origin, |parts| parts.0).trim().to_owned(),
    })
}

/// Parses `Remv NAME [INSTALLED]` or `Purg NAME [INSTALLED]`.
fn parse_removal(line: &str) -> Option<PackageRemoval> {
    let mut words = line.strip_prefix("Remv ").or(line.strip_prefix("Purg "))?.split(' ');
    let name = words.next()?.to_owned();
    let version = words.next().and_then(|word| word.strip_prefix('[')?.strip_suffix(']'));
    let installed = version.filter(|version| !version.is_empty()).map(str::to_owned);
    Some(PackageRemoval { name, installed, replaced_by: None })
}

/// Parses the output of `dnf --quiet check-update`. Older versions wrap a row after a long name.
/// Under "Obsoleting Packages", each new package is followed by those that it replaces, indented.
pub fn parse_dnf_check_update(output: &str) -> Transaction {
    let mut transaction = Transaction::default();
    let mut row = Vec::new();
    let mut is_obsoleting = false;
    let mut is_indented = false;
    let mut last_new = None;
    for line in output.lines() {
        is_obsoleting |= line.starts_with("Obsoleting ");
        // A row has three columns. An indented line continues a row that has fewer.
        if !line.starts_with(' ') || row.len() >= 3 {
            row.clear();
            is_indented = line.starts_with(' ');
        }
        row.extend(line.split_whitespace());
        let [package, version, origin] = row[..] else { continue };
        let Some((name, _architecture)) = package.rsplit_once('.') else { continue };
        let [name, available, origin] = [name, version, origin].map(str::to_owned);
        if !is_indented {
            last_new = Some(name.clone());
            if !is_obsoleting || transaction.packages.iter().all(|package| package.name != name) {
                transaction.packages.push(PackageUpdate {
                    name,
                    installed: None,
                    available,
                    origin,
                });
            }
        // A package may obsolete its own older versions.
        } else if is_obsoleting
            && last_new.as_ref() != Some(&name)
            && transaction.removals.iter().all(|removal| removal.name != name)
        {
            let replaced_by = last_new.clone();
            transaction.removals.push(PackageRemoval {
                name,
                installed: Some(available),
                replaced_by,
            });
        }
    }
    transaction.packages.truncate(PACKAGES_MAX);
    transaction.removals.truncate(PACKAGES_MAX);
    transaction
}

/// Why a job has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(transparent)]
#[error("{0}")]
pub struct JobError(pub String);

/// The state of a job: a command that runs independently of the helper and the agent.
///
/// A job can upgrade peerage, so another version may read this.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobStatus {
    /// The ID that the agent gave it.
    pub id: String,
    /// How it ended, or `None` while it runs.
    pub result: Option<Result<(), JobError>>,
    /// Whether it has failed before it changed any package.
    pub is_host_unchanged: bool,
    lines: VecDeque<String>,
    /// Counts the dropped lines too.
    line_count: usize,
}

impl JobStatus {
    /// Returns the status of a job that has just started.
    pub fn new(id: String) -> Self {
        Self { id, ..Self::default() }
    }

    /// Adds a line of output, and drops the oldest lines beyond the size limit.
    pub fn push_line(&mut self, line: String) {
        self.lines.push_back(line);
        self.line_count += 1;
        let mut bytes: usize = self.lines.iter().map(|line| line.len() + 1).sum();
        while bytes > OUTPUT_BYTES_MAX && self.lines.len() > 1 {
            bytes -= self.lines.pop_front().map_or(0, |line| line.len() + 1);
        }
    }

    /// Returns the output after the first `seen` lines, and advances `seen`.
    pub fn output_after(&self, seen: &mut usize) -> String {
        let new = self.line_count.saturating_sub(*seen);
        *seen = self.line_count;
        let lines = self.lines.iter().skip(self.lines.len().saturating_sub(new));
        Vec::from_iter(lines.map(String::as_str)).join("\n")
    }

    /// Returns the last line of output.
    pub fn last_line(&self) -> Option<&str> {
        self.lines.back().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(transaction: &Transaction) -> Vec<String> {
        let text = |value: &Option<String>| value.clone().unwrap_or("-".to_owned());
        let row = |update: &PackageUpdate| {
            format!(
                "{}|{}|{}|{}",
                update.name,
                text(&update.installed),
                update.available,
                update.origin
            )
        };
        let removal = |removal: &PackageRemoval| {
            format!(
                "remove {}|{}|{}",
                removal.name,
                text(&removal.installed),
                text(&removal.replaced_by)
            )
        };
        transaction
            .packages
            .iter()
            .map(row)
            .chain(transaction.removals.iter().map(removal))
            .collect()
    }

    #[test]
    fn apt_simulation_lists_upgraded_new_and_removed_packages() {
        let output = "The following packages will be upgraded:\n  bash\n\
            Inst bash [5.2.15-2+b8] (5.2.15-2+b13 Debian:12.15/oldstable [amd64])\n\
            Conf bash (5.2.15-2+b13 Debian:12.15/oldstable [amd64])\n\
            Inst libc6:i386 [2.36-9] (2.36-10 A:12/stable, B:12/security [i386]) [libc6:amd64 ]\n\
            Inst linux-image-6.1.0-40-amd64 (6.1.153-1 Local (test):1 [amd64])\n\
            Inst tool [1] (2  [all])\n\
            Remv old [1.0] [app:amd64 ]\nPurg leftover []\n";
        assert_eq!(
            rows(&parse_apt_simulation(output)),
            [
                "bash|5.2.15-2+b8|5.2.15-2+b13|Debian:12.15/oldstable",
                "libc6:i386|2.36-9|2.36-10|A:12/stable, B:12/security",
                "linux-image-6.1.0-40-amd64|-|6.1.153-1|Local (test):1",
                "tool|1|2|",
                "remove old|1.0|-",
                "remove leftover|-|-",
            ]
        );
    }

    /// The notice is from <https://github.com/voxpupuli/puppet-os_patching/issues/89>.
    #[test]
    fn dnf_rows_are_joined_and_replacements_are_listed() {
        let output = "\npython3.11-with-a-long-name.noarch\n      1.1-1   local  \n\
            tool.noarch     1:2.0-1 local  \n\
            Security: kernel-core-5.14.x86_64 is an installed security update\n\
            Obsoleting Packages\nnew.noarch  1.0-1   local  \n    old.noarch  1.0-1   @System\n    \
            older-with-a-long-name.noarch\n       0.9-1  @System\n\
            tool.noarch  1:2.0-1  local\n    tool.noarch  1.0-1  @System\n";
        assert_eq!(
            rows(&parse_dnf_check_update(output)),
            [
                "python3.11-with-a-long-name|-|1.1-1|local",
                "tool|-|1:2.0-1|local",
                "new|-|1.0-1|local",
                "remove old|1.0-1|new",
                "remove older-with-a-long-name|0.9-1|new"
            ]
        );
    }

    #[test]
    fn job_output_is_bounded_and_read_once() {
        let mut job = JobStatus::default();
        let mut seen = 0;
        job.push_line("first".into());
        assert_eq!(job.output_after(&mut seen), "first");
        assert_eq!(job.output_after(&mut seen), "");
        (0..10_000).for_each(|number| job.push_line(number.to_string()));
        let output = job.output_after(&mut seen);
        assert!(output.ends_with("9998\n9999") && output.len() <= OUTPUT_BYTES_MAX);
    }
}
