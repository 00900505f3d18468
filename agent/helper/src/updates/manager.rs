//! The command lines and files of apt and dnf.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerage_base::process::{RunError, Runner};
use peerage_rollout_proto::updates::{
    Transaction, UPGRADE, UPGRADE_PEERAGE, parse_apt_simulation, parse_dnf_check_update,
};

use super::UpdateError;
use crate::program::clean_command;

const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum output of the package manager, in bytes. It prints about 300 for each update.
const LIST_BYTES_MAX: u64 = 64 << 20;

/// The exit code of `dnf check-update` when there are updates.
const DNF_HAS_UPDATES: i32 = 100;

/// Waits for other users of dpkg's lock, and keeps configuration files that root has edited.
const APT_INSTALL: &str = "apt-get --yes --quiet -o DPkg::Lock::Timeout=300 -o Dpkg::Use-Pty=0 \
    -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold";

/// Without the option, an unreachable repository is only a warning.
const APT_REFRESH: &str = "apt-get --quiet -o APT::Update::Error-Mode=any update";

/// Without the options, dnf may leave out an unreachable repository and succeed: see dnf.conf(5).
const DNF: &str = "dnf --setopt=skip_if_unavailable=0 --setopt=*.skip_if_unavailable=0";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PackageManager {
    Apt,
    Dnf,
}

/// The package commands that `peerage helper allow updates` writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DefaultCommand {
    Refresh,
    Upgrade,
    UpgradePeerage,
}

impl DefaultCommand {
    pub(crate) const ALL: [Self; 3] = [Self::Refresh, Self::Upgrade, Self::UpgradePeerage];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Refresh => "refresh",
            Self::Upgrade => UPGRADE,
            Self::UpgradePeerage => UPGRADE_PEERAGE,
        }
    }

    /// Recognizes a default command that root has not edited.
    pub(crate) fn of(run: &[String]) -> Option<(PackageManager, Self)> {
        let managers = [PackageManager::Apt, PackageManager::Dnf].into_iter();
        let mut defaults = managers.flat_map(|manager| Self::ALL.map(|command| (manager, command)));
        defaults.find(|(manager, command)| run == ["sh", "-c", &manager.script(*command)])
    }
}

impl PackageManager {
    /// Returns the package manager of the host whose file system is at `root`.
    pub(crate) fn detect(root: &Path) -> Option<Self> {
        if has_contents(root, "usr/bin/apt-get") && has_contents(root, "var/lib/dpkg/status") {
            return Some(Self::Apt);
        }
        has_contents(root, "usr/bin/dnf").then_some(Self::Dnf)
    }

    /// Returns a default command as a shell script. Hosts have this text in their allowlists, and it
    /// identifies the command, so it must not change.
    pub(crate) fn script(self, command: DefaultCommand) -> String {
        match (self, command) {
            (Self::Apt, DefaultCommand::Refresh) => APT_REFRESH.to_owned(),
            (Self::Apt, _) => format!("{APT_REFRESH} && {APT_INSTALL} {}", self.action(command)),
            (Self::Dnf, _) => format!("dnf --assumeyes --refresh {}", self.action(command)),
        }
    }

    fn action(self, command: DefaultCommand) -> &'static str {
        match (self, command) {
            (Self::Apt, DefaultCommand::Refresh) => "update",
            (Self::Apt, DefaultCommand::Upgrade) => "dist-upgrade",
            (Self::Apt, DefaultCommand::UpgradePeerage) => "install --only-upgrade peerage",
            (Self::Dnf, DefaultCommand::Refresh) => "makecache",
            (Self::Dnf, DefaultCommand::Upgrade) => "upgrade",
            (Self::Dnf, DefaultCommand::UpgradePeerage) => "upgrade peerage",
        }
    }

    /// Returns the command line that installs packages without their recommendations. It removes
    /// none, because Debian's QEMU would replace that of Proxmox VE.
    pub(crate) fn add_line(self, packages: &[&str]) -> String {
        let packages = packages.join(" ");
        match self {
            Self::Apt => {
                format!("{APT_INSTALL} --no-remove --no-install-recommends install {packages}")
            }
            Self::Dnf => format!("dnf --assumeyes --setopt=install_weak_deps=0 install {packages}"),
        }
    }

    pub(crate) fn refresh_line(self) -> String {
        match self {
            Self::Apt => APT_REFRESH.to_owned(),
            Self::Dnf => format!("{DNF} --assumeyes --refresh makecache"),
        }
    }

    pub(super) fn install_line(self, command: DefaultCommand, allows_removals: bool) -> String {
        let action = self.action(command);
        match self {
            Self::Apt if allows_removals => format!("{APT_INSTALL} {action}"),
            Self::Apt => format!("{APT_INSTALL} --no-remove {action}"),
            // It must install what was checked, and not download newer lists first.
            Self::Dnf => format!("{DNF} --setopt=*.metadata_expire=never --assumeyes {action}"),
        }
    }

    /// Returns when the package lists last changed.
    pub(super) fn lists_ms(self) -> Option<u64> {
        match self {
            Self::Apt => {
                // Without a package index, the host has no lists.
                entries("/var/lib/apt/lists")
                    .find(|path| path.to_string_lossy().contains("_Packages"))?;
                // The lists themselves carry the server's time stamps.
                newest_ms(["/var/lib/apt/lists", "/var/lib/apt/periodic/update-success-stamp"])
            }
            Self::Dnf => {
                let repositories = entries("/var/cache/dnf").chain(entries("/var/cache/libdnf5"));
                newest_ms(repositories.flat_map(|repository| entries(repository.join("repodata"))))
            }
        }
    }

    /// Returns when the package database last changed.
    pub(super) fn installed_ms(self) -> Option<u64> {
        match self {
            Self::Apt => newest_ms(["/var/lib/dpkg/status"]),
            Self::Dnf => {
                let files = entries("/var/lib/rpm").chain(entries("/usr/lib/sysimage/rpm"));
                newest_ms(
                    files.filter(|db| db.ends_with("rpmdb.sqlite") || db.ends_with("Packages")),
                )
            }
        }
    }

    /// Returns what an upgrade would do with the current lists.
    pub(super) async fn simulate(
        self,
        command: DefaultCommand,
    ) -> Result<Transaction, UpdateError> {
        let action = self.action(command);
        let (program, line) = match self {
            Self::Apt => ("apt-get", format!("apt-get --simulate --quiet {action}")),
            Self::Dnf => {
                let action = action.replace("upgrade", "check-update");
                ("dnf", format!("{DNF} --cacheonly --quiet {action}"))
            }
        };
        let mut command = clean_command(program);
        command.args(line.split_whitespace().skip(1));
        let output = Runner::new(command, LIST_TIMEOUT).capture(LIST_BYTES_MAX).await;
        let output = output.map_err(|error| match error {
            RunError::Spawn(error) => format!("{program} cannot be run: {error}"),
            RunError::TimedOut(_) => format!("{program} does not answer"),
            error => format!("{program}: {error}"),
        });
        let output = output.map_err(UpdateError::Command)?;

        let printed = String::from_utf8_lossy(&output.stdout);
        match (self, output.status.code()) {
            (Self::Apt, Some(0)) => Ok(parse_apt_simulation(&printed)),
            (Self::Dnf, Some(0 | DNF_HAS_UPDATES)) => Ok(parse_dnf_check_update(&printed)),
            _ => {
                let error = String::from_utf8_lossy(&output.stderr);
                let line = error_line(&error);
                Err(UpdateError::Command(format!(
                    "{program} failed ({}): {line:.300}",
                    output.status
                )))
            }
        }
    }
}

fn has_contents(root: &Path, path: &str) -> bool {
    root.join(path).metadata().is_ok_and(|metadata| metadata.len() > 0)
}

/// Returns the line that names the cause of a failure. Notes and summaries follow it.
pub(super) fn error_line(output: &str) -> &str {
    let prefixes = ["E: ", "Error: ", "Failed to "];
    let error = output.lines().find(|line| prefixes.iter().any(|prefix| line.starts_with(prefix)));
    error.or(output.lines().last()).unwrap_or_default()
}

/// Returns whether a command has failed only because another program holds one of apt's locks. dnf
/// waits for its locks by itself.
pub(super) fn is_lock_conflict(output: &str) -> bool {
    error_line(output).starts_with("E: Could not get lock")
}

pub(super) fn entries<P: AsRef<Path>>(directory: P) -> impl Iterator<Item = PathBuf> + use<P> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn newest_ms(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Option<u64> {
    paths.into_iter().filter_map(|path| fs::metadata(path).ok()?.modified().ok()).max().map(to_ms)
}

pub(super) fn to_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_released_versions_wrote_are_recognized() {
        let of = |script: &str| DefaultCommand::of(&["sh", "-c", script].map(str::to_owned));
        let apt = "apt-get --quiet -o APT::Update::Error-Mode=any update && apt-get --yes --quiet \
            -o DPkg::Lock::Timeout=300 -o Dpkg::Use-Pty=0 -o Dpkg::Options::=--force-confdef \
            -o Dpkg::Options::=--force-confold dist-upgrade";
        assert_eq!(of(apt), Some((PackageManager::Apt, DefaultCommand::Upgrade)));
        assert_eq!(
            of("dnf --assumeyes --refresh upgrade peerage"),
            Some((PackageManager::Dnf, DefaultCommand::UpgradePeerage))
        );
        assert_eq!(of(&format!("{apt} && true")), None);
    }

    /// <https://github.com/openhab/openhabian/issues/952> and
    /// <https://github.com/bigbluebutton/bbb-install/issues/851>.
    #[test]
    fn only_a_held_lock_is_worth_a_retry() {
        let locked = "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7";
        let interrupted = "E: dpkg was interrupted, you must manually run 'dpkg --configure -a'";
        let changed = "E: Repository 'x InRelease' changed its 'Origin' value from '' to 'B'";
        for (line, retries) in [(locked, true), (interrupted, false), (changed, false)] {
            let output = format!("Reading package lists...\n{line}\nN: a note\nE: a summary");
            assert_eq!((error_line(&output), is_lock_conflict(&output)), (line, retries));
        }
    }
}
