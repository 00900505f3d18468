//! Storage errors, with remedies for the operator.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::Damage;
use super::header::FORMAT;

/// A storage error. Causes are stored as strings so that the error can be cloned and sent to every
/// caller in a group commit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Another agent is using the data directory.
    #[error(
        "another agent {}uses the data directory {}: stop it first, or choose another directory \
         with --data-dir",
        pid.map(|pid| format!("(pid {pid}) ")).unwrap_or_default(), folder.display()
    )]
    InUse {
        /// The data directory.
        folder: PathBuf,
        /// The process that holds the lock, if known.
        pid: Option<u32>,
    },
    /// The data directory, or a file in it, belongs to another user.
    #[error(
        "{} belongs to user {owner}, and peerage runs as user {us}: {}",
        path.display(), wrong_owner_hint(path, *owner, *us)
    )]
    WrongOwner {
        /// The affected path.
        path: PathBuf,
        /// The user id of the path's owner.
        owner: u32,
        /// This process's user id.
        us: u32,
    },
    /// A newer version of peerage wrote the file.
    #[error(
        "{} has data format {found}, but this version of peerage only reads formats up to \
         {known}: install the newer version again",
        path.display()
    )]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u16,
        /// The newest supported format version.
        known: u16,
    },
    /// An older version of peerage wrote the file.
    #[error(
        "{} has format {found}, of an older version of peerage, and this version reads format \
         {FORMAT}. {}. Otherwise install the older version again; or {}",
        path.display(), migration_hint(folder), reset_hint(folder)
    )]
    OlderFormat {
        /// The data directory.
        folder: PathBuf,
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u16,
    },
    /// The files in the data directory are incomplete or inconsistent.
    #[error(
        "{what}. {}{bring}; or {}",
        whose.as_ref().map(|whose| format!("The directory belongs to {whose}. ")).unwrap_or_default(),
        reset_hint(folder)
    )]
    Unfit {
        /// The data directory.
        folder: PathBuf,
        /// What is missing, damaged or mismatched.
        what: String,
        /// The node that the directory belongs to, as far as that can be read.
        whose: Option<String>,
        /// The remedy.
        bring: &'static str,
    },
    /// An I/O error.
    #[error("cannot {attempt} {}: {cause}. {}", path.display(), failure.hint())]
    Failed {
        /// The attempted operation, such as `write` or `create`.
        attempt: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The kind of failure.
        failure: Failure,
        /// The chain of causes, as text.
        cause: String,
    },
    /// A value exceeds the size limit of a record.
    #[error("{what} of {found} bytes exceeds the record size limit of {bound} bytes")]
    TooLarge {
        /// What was too large.
        what: &'static str,
        /// The actual size, in bytes.
        found: usize,
        /// The limit, in bytes.
        bound: usize,
    },
    /// Part of the journal is unreadable, so a backup would be silently incomplete.
    #[error("the journal is damaged, and a backup would lack {0}")]
    Damaged(Damage),
    /// The store was closed, or its thread ended.
    #[error("the agent's data store is closed")]
    Closed,
}

/// Kinds of I/O failure, distinguished by their remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The disk or quota is full. Writing resumes automatically once space is free.
    Full,
    /// The process's file size limit is exceeded.
    TooLarge,
    /// The file system is mounted read-only.
    ReadOnly,
    /// Permission was denied.
    Denied,
    /// The path is a symbolic link, or not a regular file.
    Foreign,
    /// A device error, or any other error.
    Device,
}

impl Failure {
    /// Returns the remedy, as a full sentence.
    pub fn hint(self) -> &'static str {
        match self {
            Self::Full => "Free some space on that file system; the agent then recovers by itself.",
            Self::TooLarge => {
                "The agent's file size is limited: set LimitFSIZE=infinity with `systemctl edit \
                 peerage`."
            }
            Self::ReadOnly => {
                "The file system is read-only, often after a disk error: check `dmesg`, repair \
                 and remount it, then restart the agent. If the agent's unit restricts writing, \
                 add the directory to ReadWritePaths= with `systemctl edit peerage`."
            }
            Self::Denied => "Give the agent's user access to it, then restart the agent.",
            Self::Foreign => {
                "The agent opens only regular files in its data directory, and follows no \
                 symbolic links: replace the link with the file itself, or remove it."
            }
            Self::Device => {
                "Check the disk with `dmesg`, and restart the agent when it is repaired."
            }
        }
    }
}

impl StoreError {
    /// Returns the error message without the remedy.
    pub fn what(&self) -> String {
        match self {
            Self::Failed { attempt, path, cause, .. } => {
                format!("the agent cannot {attempt} {}: {cause}", path.display())
            }
            other => other.to_string(),
        }
    }

    /// Returns what the operator can do about the error.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Failed { failure, .. } => failure.hint(),
            Self::Unfit { bring, .. } => bring,
            Self::Damaged(_) => {
                "Restart the agent (`systemctl restart peerage`): it repairs its journal from the \
                 other members. Then make the backup again, or make it on another node."
            }
            _ => Failure::Device.hint(),
        }
    }

    /// Creates the error for an incomplete or inconsistent data directory.
    pub(super) fn inconsistent_data_dir(folder: &Path, what: String, remedy: &'static str) -> Self {
        Self::Unfit { folder: folder.to_owned(), what, whose: None, bring: remedy }
    }

    /// Adds a description of the node that owns the data directory, unless the error already has
    /// one.
    pub(super) fn with_owner(self, owner_description: Option<String>) -> Self {
        match self {
            Self::Unfit { folder, what, whose, bring } => {
                Self::Unfit { folder, what, whose: whose.or(owner_description), bring }
            }
            other => other,
        }
    }

    /// Creates the error for a file in an unsupported format.
    pub(super) fn unsupported_format(folder: &Path, path: PathBuf, found: u16) -> Self {
        match found > FORMAT {
            true => Self::NewerFormat { path, found, known: FORMAT },
            false => Self::OlderFormat { folder: folder.to_owned(), path, found },
        }
    }

    /// Returns whether every restart will fail too until an operator fixes the files.
    pub fn needs_operator(&self) -> bool {
        match self {
            Self::Unfit { .. } | Self::OlderFormat { .. } | Self::NewerFormat { .. } => true,
            Self::Failed { failure, .. } => *failure == Failure::Foreign,
            _ => false,
        }
    }

    /// Returns [`from_io`](Self::from_io) as an argument for `map_err`.
    pub(crate) fn at(attempt: &'static str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::from_io(attempt, path, &error)
    }

    /// Wraps an I/O error, with its chain of causes.
    pub fn from_io(attempt: &'static str, path: &Path, error: &io::Error) -> Self {
        let failure = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Failure::Full,
            io::ErrorKind::FileTooLarge => Failure::TooLarge,
            io::ErrorKind::ReadOnlyFilesystem => Failure::ReadOnly,
            io::ErrorKind::PermissionDenied => Failure::Denied,
            // `InvalidInput` without an OS error code comes from this crate and means that the path
            // is not a regular file. An EINVAL from the kernel is a different failure.
            io::ErrorKind::InvalidInput if error.raw_os_error().is_none() => Failure::Foreign,
            _ if error.raw_os_error() == Some(Errno::LOOP.raw_os_error()) => Failure::Foreign,
            _ => Failure::Device,
        };
        let mut cause = error.to_string();
        let mut source = error.source();
        while let Some(error) = source {
            cause.push_str(": ");
            cause.push_str(&error.to_string());
            source = error.source();
        }
        Self::Failed { attempt, path: path.to_owned(), failure, cause }
    }
}

/// Returns instructions for creating a cluster from a data directory of format 0.
fn migration_hint(folder: &Path) -> String {
    let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
    let folder = folder.components().as_path().display().to_string();
    let moved = shell_quote(format!("{folder}.format0"));
    let folder = shell_quote(folder);
    format!(
        "To keep its settings, run as root on every host `mv -T {folder} {moved}`, `install -d -o \
         peerage -g peerage -m 700 {folder}` and `systemctl restart peerage`. Then run `peerage restore {moved}` on one host, and join the others to it"
    )
}

fn shell_quote(text: String) -> String {
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Returns instructions for resetting the host to a new node, whatever its data directory contains.
fn reset_hint(folder: &Path) -> String {
    format!(
        "make this host a new node with `peerage reset --identity --data-dir {}`, which archives \
         the existing data, and join again (`peerage join --replace` keeps the old name)",
        folder.display()
    )
}

/// Returns the remedy for a path that belongs to another user. If we run as root, it does not
/// suggest `chown`, because the service user would then lose access to its files.
fn wrong_owner_hint(path: &Path, owner: u32, our_uid: u32) -> String {
    if our_uid == 0 {
        format!("run it as that user, `sudo -u '#{owner}' peerage ...`")
    } else {
        format!(
            "as root, change its owner with `chown -R {our_uid} {}`, or run peerage as that user",
            path.display()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_not_advised_to_chown_the_data_dir() {
        let of = |us| StoreError::WrongOwner { path: "/data".into(), owner: 997, us }.to_string();
        assert!(of(0).contains("sudo -u '#997' peerage") && !of(0).contains("chown"), "{}", of(0));
        assert!(of(1000).contains("chown -R 1000 /data"), "{}", of(1000));
    }

    #[test]
    fn error_message_has_cause_and_remedy() {
        let full = io::Error::from(io::ErrorKind::StorageFull);
        let text = StoreError::from_io("write", Path::new("/data/journal"), &full).to_string();
        assert!(text.starts_with("cannot write /data/journal: "), "{text}");
        assert!(text.contains("Free some space"), "{text}");
        let used = StoreError::InUse { folder: "/data".into(), pid: Some(7) }.to_string();
        assert!(used.contains("(pid 7)") && used.contains("/data"), "{used}");
    }
}
