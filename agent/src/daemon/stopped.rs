//! Offline commands on the data directory of a stopped agent: switching to its owner, resetting the
//! identity, and restoring one from a backup.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use peerage_proto::api::backup::BroughtBack;
use peerage_proto::api::node::IdentityReset;
use peerage_proto::api::{ApiError, ErrorCode, Named};

use super::again::{ON_STDIN, again, again_with};
use crate::access::HostUser;
use crate::api::{not_read, not_turned};
use crate::backup::{Backup, BackupError, Unreadable};
use crate::host::config;
use crate::node::{reset_stopped, return_stopped};
use crate::store;

/// The variable in which `sudo` passes the calling user.
const SUDO_USER: &str = "SUDO_USER";

/// If run by root, re-executes this command as the owner of the data directory. The files written
/// there must belong to the agent, which is not root on a packaged host. Returns if no switch is
/// needed.
///
/// # Errors
/// If the directory is not an agent's or is unreadable, or the switch fails. The error says what to
/// do instead.
pub fn become_owner(folder: &Path) -> Result<(), ApiError> {
    go_on_as_owner(folder, &looked_into(folder)?, again)
}

/// Like [`become_owner`], for a command that restores a backup into a possibly empty directory. The
/// owner may be unable to read the backup, so it is passed on stdin.
///
/// # Errors
/// Same as [`become_owner`], or if the backup cannot be read.
pub fn become_owner_with(folder: &Path, backup: &Path) -> Result<(), ApiError> {
    let found = folder.metadata().map_err(|error| {
        let message = format!("cannot access the data directory {}: {error}", folder.display());
        ApiError::new(ErrorCode::NotFound, message).hint(
            "the agent creates it when it starts: `systemctl start peerage`, then `systemctl stop \
             peerage`; `peerage config show` shows where it is",
        )
    })?;
    if may_go_on(&found) {
        return Ok(());
    }
    let unread = |error: io::Error| {
        not_read(&BackupError::from(match error.kind() {
            io::ErrorKind::NotFound => Unreadable::Missing(backup.to_owned()),
            _ => Unreadable::Failed { path: backup.to_owned(), error },
        }))
    };
    let is_folder = fs::metadata(backup).map_err(unread)?.is_dir();
    let file = if is_folder { None } else { Some(File::open(backup).map_err(unread)?) };
    go_on_as_owner(folder, &found, || {
        let mut command = match file {
            Some(file) => again_with(backup, file),
            None => again(),
        };
        command.env(SUDO_USER, who());
        command
    })
}

/// Executes `command` as the directory's owner, if this process is root and the owner is not.
fn go_on_as_owner(
    folder: &Path,
    found: &Metadata,
    command: impl FnOnce() -> Command,
) -> Result<(), ApiError> {
    if may_go_on(found) {
        return Ok(());
    }
    let owner = found.uid();
    // The new process has no root privileges: supplementary groups are dropped by default too.
    let error = command().uid(owner).gid(found.gid()).exec();
    let message = format!("{} belongs to user {owner}: {error}", folder.display());
    Err(ApiError::new(ErrorCode::Failed, message)
        .hint(format!("run this command as that user: `sudo -u '#{owner}' peerage ...`")))
}

/// Returns whether this process may write to the directory as its current user. Root must not write
/// to another user's directory.
fn may_go_on(found: &Metadata) -> bool {
    !rustix::process::geteuid().is_root() || found.uid() == 0
}

/// Returns the name of the user who runs this command.
fn who() -> String {
    let uid = rustix::process::getuid().as_raw();
    let named = || HostUser::of(uid).map(|user| user.name);
    std::env::var(SUDO_USER).ok().or_else(named).unwrap_or_else(|| format!("uid {uid}"))
}

/// Checks that a directory contains an agent's data. An unreadable directory gives a different
/// error than one without data.
fn looked_into(folder: &Path) -> Result<Metadata, ApiError> {
    let shown = folder.display();
    let refused = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => {
            ApiError::new(ErrorCode::NotFound, format!("there is no directory {shown}"))
                .hint("`peerage config show` shows an agent's data_dir")
        }
        io::ErrorKind::PermissionDenied => {
            let message = format!("you may not read {shown}, so its contents are unknown");
            ApiError::new(ErrorCode::Forbidden, message)
                .hint("run this as root (sudo); it then acts as the directory's owner")
        }
        io::ErrorKind::NotADirectory => {
            ApiError::new(ErrorCode::BadRequest, format!("{shown} is not a directory"))
        }
        _ => ApiError::new(ErrorCode::Failed, format!("cannot read {shown}: {error}")),
    };
    let names = fs::read_dir(folder).and_then(|entries| {
        entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()
    });
    let names = names.map_err(refused)?;
    let ours = ["node.key", "journal", "node.about", "node.key.new"];
    if !names.iter().any(|name| ours.iter().any(|ours| name == *ours)) {
        let message = format!("there is no agent's data in {shown}");
        return Err(ApiError::new(ErrorCode::NotFound, message)
            .hint("`peerage config show` shows an agent's data_dir"));
    }
    folder.metadata().map_err(refused)
}

/// Restores the identity from a backup into the data directory of a stopped agent.
///
/// # Errors
/// If the backup cannot be read or restored.
pub fn bring_back(folder: &Path, file: &Path) -> Result<BroughtBack, ApiError> {
    let read = match file.as_os_str() == ON_STDIN {
        true => {
            let stdin = io::stdin().as_fd().try_clone_to_owned().map(File::from);
            let failed = |error| Unreadable::Failed { path: file.to_owned(), error };
            stdin.map_err(failed).and_then(|stdin| store::Backup::read_file(stdin, file))
        }
        false => store::Backup::read(file),
    };
    let backup =
        read.map_err(BackupError::from).and_then(|read| Backup::of(read, file)?.whole(file));
    let backup = backup.map_err(|error| not_read(&error))?;
    let returned = return_stopped(folder, &backup, &who()).map_err(not_turned)?;
    Ok(BroughtBack {
        backup: backup.contents(),
        was: returned.was.map(|was| was.to_string()),
        kept: returned.kept.map(|kept| kept.display().to_string()),
    })
}

/// Resets the identity in the data directory of a stopped agent.
///
/// # Errors
/// If the reset fails.
pub fn reset_identity(folder: &Path) -> Result<IdentityReset, ApiError> {
    let failed = |message: String| ApiError::new(ErrorCode::Failed, message);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| failed(error.to_string()))?;
    let renewed = runtime.block_on(reset_stopped(folder)).map_err(|e| failed(e.to_string()))?;
    Ok(IdentityReset {
        node: Named { name: config::host_name(), id: renewed.is.to_string() },
        was: renewed.was.map(|was| was.to_string()),
        backup: renewed.backup.map(|backup| backup.display().to_string()),
        old_key: renewed.old_key.map(|key| key.display().to_string()),
    })
}
