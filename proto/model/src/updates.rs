//! Pending package updates, and the output of the commands that a rollout runs.

use std::collections::VecDeque;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of packages that a host lists.
const PACKAGES_MAX: usize = 3000;

/// The size of the output that is kept of a job, in bytes.
const OUTPUT_BYTES_MAX: usize = crate::tasks::OUTPUT_BYTES_MAX;

/// The command that reboots a host.
pub const REBOOT: &str = "reboot";

/// What the helper reports about a host's packages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateReport {
    /// `apt` or `dnf`.
    pub manager: Option<String>,
    /// The pending updates.
    pub packages: Vec<PackageUpdate>,
    /// Why the pending updates are unknown.
    pub error: Option<String>,
    /// When the package lists were refreshed, in milliseconds since 1970.
    pub refreshed_ms: Option<u64>,
    /// Whether the host needs a reboot.
    pub reboot_required: bool,
    /// The commands that a rollout may run.
    pub commands: Vec<String>,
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

/// Parses the output of `apt-get --simulate dist-upgrade`.
pub fn parse_apt_simulation(output: &str) -> Vec<PackageUpdate> {
    let parse = |line: &str| {
        let (package, candidate) = line.strip_prefix("Inst ")?.split_once(" (")?;
        let (name, installed) = package.split_once(' ').unzip();
        let (available, origin) = candidate.rsplit_once(')')?.0.split_once(' ')?;
        Some(PackageUpdate {
            name: name.unwrap_or(package).to_owned(),
            installed: installed.map(|it| it.trim_matches(['[', ']']).to_owned()),
            available: available.to_owned(),
            origin: origin.rsplit_once('[').map_or(origin, |it| it.0).trim().to_owned(),
        })
    };
    output.lines().filter_map(parse).take(PACKAGES_MAX).collect()
}

/// Parses the output of `dnf --quiet check-update`. Older versions wrap a row after a long name.
pub fn parse_dnf_check_update(output: &str) -> Vec<PackageUpdate> {
    let (mut packages, mut row) = (Vec::new(), Vec::new());
    for line in output.lines().take_while(|line| !line.starts_with("Obsoleting")) {
        if !line.starts_with(' ') {
            row.clear();
        }
        row.extend(line.split_whitespace());
        if let [package, available, origin] = row[..]
            && let Some((name, _architecture)) = package.rsplit_once('.')
            && packages.len() < PACKAGES_MAX
        {
            let [name, available, origin] = [name, available, origin].map(str::to_owned);
            packages.push(PackageUpdate { name, installed: None, available, origin });
        }
    }
    packages
}

/// The state of a job: a command that runs independently of the helper and the agent.
///
/// A job can upgrade peerage, so another version may read this.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobStatus {
    /// The ID that the agent gave it.
    pub id: String,
    /// How it ended, or `None` while it runs.
    pub result: Option<Result<(), String>>,
    lines: VecDeque<String>,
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
        let new = self.line_count.saturating_sub(std::mem::replace(seen, self.line_count));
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

    fn rows(packages: &[PackageUpdate]) -> Vec<String> {
        let row = |it: &PackageUpdate| {
            let installed = it.installed.as_deref().unwrap_or("-");
            format!("{}|{installed}|{}|{}", it.name, it.available, it.origin)
        };
        packages.iter().map(row).collect()
    }

    #[test]
    fn apt_simulation_lists_upgraded_and_new_packages() {
        let output = "The following packages will be upgraded:\n  bash\n\
            Inst bash [5.2.15-2+b8] (5.2.15-2+b13 Debian:12.15/oldstable [amd64])\n\
            Conf bash (5.2.15-2+b13 Debian:12.15/oldstable [amd64])\n\
            Inst libc6:i386 [2.36-9] (2.36-10 A:12/stable, B:12/security [i386]) [libc6:amd64 ]\n\
            Inst linux-image-6.1.0-40-amd64 (6.1.153-1 Local (test):1 [amd64])\n\
            Inst tool [1] (2  [all])\n\
            Remv old [1.0]\n";
        assert_eq!(
            rows(&parse_apt_simulation(output)),
            [
                "bash|5.2.15-2+b8|5.2.15-2+b13|Debian:12.15/oldstable",
                "libc6:i386|2.36-9|2.36-10|A:12/stable, B:12/security",
                "linux-image-6.1.0-40-amd64|-|6.1.153-1|Local (test):1",
                "tool|1|2|",
            ]
        );
    }

    #[test]
    fn dnf_rows_are_joined_and_obsoletes_are_left_out() {
        let output = "\npython3.11-with-a-long-name.noarch\n      1.1-1   local  \n\
            tool.noarch     1:2.0-1 local  \n\
            Security: kernel-core-5.14.x86_64 is an installed security update\n\
            Obsoleting Packages\nnew.noarch  1.0-1   local  \n    old.noarch  1.0-1   @System\n";
        assert_eq!(
            rows(&parse_dnf_check_update(output)),
            ["python3.11-with-a-long-name|-|1.1-1|local", "tool|-|1:2.0-1|local"]
        );
    }

    #[test]
    fn job_output_is_bounded_and_read_once() {
        let (mut job, mut seen) = (JobStatus::default(), 0);
        job.push_line("first".into());
        assert_eq!(job.output_after(&mut seen), "first");
        assert_eq!(job.output_after(&mut seen), "");
        (0..10_000).for_each(|number| job.push_line(number.to_string()));
        let output = job.output_after(&mut seen);
        assert!(output.ends_with("9998\n9999") && output.len() <= OUTPUT_BYTES_MAX);
    }
}
