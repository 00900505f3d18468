//! What is asked of the QEMU guest agent in a VM besides commands, and why a request has failed.

use std::fmt;

use peerage_inventory::Engine;
use serde::{Deserialize, Serialize};

/// Maximum size of a user's name, and of a password, in bytes.
const LOGIN_BYTES_MAX: usize = 256;

/// Prints the file `$1`.
const READ_SCRIPT: &str = r#"cat "$1""#;

/// Replaces the file `$1`, or `$1/$2` if that is a directory, once `$3` bytes have arrived. An
/// existing file keeps its owner and mode, and a new one gets the mode `$4`. A mount point, such as
/// a container's /etc/hosts, cannot be renamed over, and is overwritten instead. With `-ef`, the
/// kernel decides whether a link may be followed (`fs.protected_symlinks`).
const WRITE_SCRIPT: &str = r#"set -e
fail() { echo "$1" >&2; exit 1; }
file=$1
case $file in */) file=$file$2 ;; *) [ ! -d "$file" ] || file=$file/$2 ;; esac
if [ -L "$file" ]; then
    real=$(readlink -f "$file") && [ "$file" -ef "$real" ] || fail "the link $file cannot be followed"
    file=$real
fi
[ -d "${file%/*}/" ] || fail "there is no directory ${file%/*}"
[ ! -e "$file" ] || [ -f "$file" ] || fail "$file is not a regular file"
part=$(mktemp "${file%/*}/.peerage.XXXXXX")
trap 'rm -f "$part"' EXIT; trap 'exit 1' HUP PIPE TERM
[ ! -e "$file" ] || cp -p "$file" "$part"
cat >"$part"
[ $(wc -c <"$part") -eq "$3" ] || fail "the file has changed its size, or was cut off"
[ -e "$file" ] || chmod "$4" "$part"
mv -f "$part" "$file" 2>/dev/null || cat "$part" >"$file""#;

/// Returns whether the guests of an engine are entered through the QEMU guest agent.
pub fn uses_guest_agent(engine: Engine) -> bool {
    engine == Engine::Libvirt
}

/// A copy of one file, whose contents are the data of a console.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum FileTransfer {
    /// Out of the guest.
    Read {
        /// The file's absolute path.
        path: String,
    },
    /// Into the guest.
    Write {
        /// The absolute path of the file, or of its directory.
        path: String,
        /// The file's name, if `path` is a directory.
        name: String,
        /// Its size in bytes, by which a transfer that was cut off is recognized.
        size: u64,
        /// The permissions of a new file.
        mode: u32,
    },
}

impl FileTransfer {
    /// Returns the command that does the transfer in a guest with a POSIX shell.
    pub fn command(&self) -> Vec<String> {
        let (script, arguments) = match self {
            Self::Read { path } => (READ_SCRIPT, vec![path.clone()]),
            Self::Write { path, name, size, mode } => {
                let mode = format!("{:o}", mode & 0o755);
                (WRITE_SCRIPT, vec![path.clone(), name.clone(), size.to_string(), mode])
            }
        };
        shell_command(script, arguments)
    }
}

/// Returns the command that runs a script with these arguments.
pub fn shell_command(script: &str, arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    ["/bin/sh", "-c", script, "sh"].map(str::to_owned).into_iter().chain(arguments).collect()
}

/// A new password for an account in a guest.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordChange {
    /// The account.
    pub user: String,
    /// Its password, in plain text.
    pub password: String,
}

impl fmt::Debug for PasswordChange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("PasswordChange").field("user", &self.user).finish_non_exhaustive()
    }
}

impl PasswordChange {
    /// Checks that both fit into the line `USER:PASSWORD`, which chpasswd(8) reads in the guest.
    pub fn validate(&self) -> Result<(), GuestAgentError> {
        if !is_one_line(&self.user) || self.user.contains(':') {
            return Err(GuestAgentError::InvalidUser);
        }
        if !is_one_line(&self.password) {
            return Err(GuestAgentError::InvalidPassword);
        }
        Ok(())
    }
}

fn is_one_line(text: &str) -> bool {
    (1..=LOGIN_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
}

/// Why a request to a guest agent has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum GuestAgentError {
    /// The guest is not a domain of libvirt.
    #[error("peerage uses a guest agent only in the VMs of libvirt")]
    OtherEngine,
    /// The domain lacks the device.
    #[error("this VM has no channel for a guest agent")]
    NoChannel,
    /// Nothing has opened the channel, or a call has timed out.
    #[error("the guest agent in this VM is not running, or does not answer")]
    Unresponsive,
    /// The VM has stopped, or was migrated.
    #[error("the VM no longer runs on this node")]
    NotRunning,
    /// The VM was paused, and not resumed in time.
    #[error("the VM stays paused")]
    Paused,
    /// The agent's configuration disables this command, or its version lacks it.
    #[error("the guest agent in this VM does not allow {0}")]
    Blocked(String),
    /// Its file systems stay frozen, or another client keeps the agent.
    #[error("the guest agent is busy, or the file systems of the VM are frozen")]
    Busy,
    /// A command was to get a pseudo-terminal.
    #[error("a command in a VM cannot have a terminal")]
    NoTerminal,
    /// The input of a command that cannot be streamed exceeds this many bytes.
    #[error("a command in this VM takes at most {0} bytes of input")]
    InputTooLarge(usize),
    /// The response does not fit a message of libvirt.
    #[error("the command has ended, but its output is too large for the guest agent")]
    OutputTooLarge,
    /// The response does not follow the protocol.
    #[error("the guest agent sent a response that cannot be read")]
    InvalidResponse,
    /// The name cannot be that of an account.
    #[error(
        "the name of the user must be one line of 1 to {LOGIN_BYTES_MAX} bytes, without a colon"
    )]
    InvalidUser,
    /// No guest could take the password.
    #[error("the password must be one line of 1 to {LOGIN_BYTES_MAX} bytes")]
    InvalidPassword,
    /// The guest has not set the password. Its reason is not part of the message, which is logged.
    #[error("the VM has no such user, or its rules reject the password")]
    PasswordRejected(String),
    /// The guest's own message.
    #[error("the guest agent reports: {0}")]
    Failed(String),
}

impl GuestAgentError {
    /// Returns what to do about the error.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::OtherEngine => {
                "in a container, run `peerage guest exec --tty NAME -- passwd USER`; for a VM of \
                 Proxmox VE, run `qm guest passwd` on its host"
            }
            Self::NoChannel => {
                "add one with `peerage guest set NAME --upgrade-hardware`, or in a VM that peerage \
                 does not manage with `virsh edit`, then stop and start the VM"
            }
            Self::Unresponsive => {
                "wait until the VM has booted, or install and restart qemu-guest-agent in it; what \
                 was already sent can still take effect"
            }
            Self::NotRunning | Self::Paused => {
                "if the VM goes on, the command can block in it: restart qemu-guest-agent there to \
                 end it"
            }
            Self::Blocked(_) => {
                "allow it in the VM, and restart qemu-guest-agent there; RHEL and its clones list \
                 the commands in /etc/sysconfig/qemu-ga"
            }
            Self::Busy => "try again once its backup or snapshot has ended",
            Self::NoTerminal => "leave out --tty, or use `peerage guest console`",
            Self::InputTooLarge(_) | Self::OutputTooLarge => {
                "use a file in the VM, and copy it with `peerage guest copy`"
            }
            Self::PasswordRejected(why) => return Some(Self::Failed(why.clone()).to_string()),
            Self::InvalidResponse | Self::InvalidUser | Self::InvalidPassword | Self::Failed(_) => {
                return None;
            }
        };
        Some(hint.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_change_cannot_reach_another_account_or_a_log() {
        let change = |user: &str, password: &str| PasswordChange {
            user: user.to_owned(),
            password: password.to_owned(),
        };
        assert_eq!(change("Ada Lovelace", " a:密碼 ").validate(), Ok(()));
        for user in ["", "root:x", "ada\nroot"] {
            assert_eq!(change(user, "x").validate(), Err(GuestAgentError::InvalidUser));
        }
        for password in ["", "x\nroot:y", "x\0y", &"x".repeat(LOGIN_BYTES_MAX + 1)] {
            assert_eq!(change("ada", password).validate(), Err(GuestAgentError::InvalidPassword));
        }
        assert!(!format!("{:?}", change("ada", "s3cret")).contains("s3cret"));
    }
}
