//! Commands that work directly on the data directory of a stopped agent. They switch to the user
//! who owns the directory, then reset the node's identity or restore it from a backup.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use peerage_access::HostUser;
use peerage_api::cluster::node::IdentityReset;
use peerage_api::cluster_backups::RestoredIdentity;
use peerage_api::{ApiError, ErrorCode, Named};
use peerage_host::config;
use peerage_node::backup::{Backup, BackupError, BackupReadError};
use peerage_node::node::{reset_stopped, restore_identity_offline};
use peerage_server::api::{backup_error, node_error};

use super::reexec::{ON_STDIN, reexec_command, reexec_command_with_file};

/// The environment variable in which `sudo` passes the name of the calling user.
const SUDO_USER: &str = "SUDO_USER";

/// If run by root, re-executes this command as the owner of the data directory. Files written there
/// must belong to the agent's user, which is not root in a packaged installation. Returns only if
/// no switch is needed.
///
/// # Errors
/// If the directory is unreadable or holds no agent data, or the switch fails. The error says what
/// to do instead.
pub fn become_owner(folder: &Path) -> Result<(), ApiError> {
    exec_as_owner(folder, &check_data_dir(folder)?, reexec_command)
}

/// Re-executes a restore command as the owner of the data directory, like [`become_owner`], but
/// accepts an empty directory. The backup is passed on stdin, because the owner might not have
/// permission to read it.
///
/// # Errors
/// Same as [`become_owner`], or if the backup cannot be read.
pub fn become_owner_with(folder: &Path, backup: &Path) -> Result<(), ApiError> {
    let dir_metadata = folder.metadata().map_err(|error| {
        let message = format!("cannot access the data directory {}: {error}", folder.display());
        ApiError::new(ErrorCode::NotFound, message).hint(
            "the agent creates it when it starts: `systemctl start peerage`, then `systemctl stop \
             peerage`; `peerage config show` shows where it is",
        )
    })?;
    if can_write_without_user_switch(&dir_metadata) {
        return Ok(());
    }
    let read_error = |error: io::Error| {
        backup_error(&BackupError::from(match error.kind() {
            io::ErrorKind::NotFound => BackupReadError::Missing(backup.to_owned()),
            _ => BackupReadError::Failed { path: backup.to_owned(), error },
        }))
    };
    let is_folder = fs::metadata(backup).map_err(read_error)?.is_dir();
    let file = if is_folder { None } else { Some(File::open(backup).map_err(read_error)?) };
    exec_as_owner(folder, &dir_metadata, || {
        let mut command = match file {
            Some(file) => reexec_command_with_file(backup, file),
            None => reexec_command(),
        };
        command.env(SUDO_USER, invoking_user());
        command
    })
}

/// Executes `command` as the directory's owner, if this process is root and the owner is not.
fn exec_as_owner(
    folder: &Path,
    dir_metadata: &Metadata,
    command: impl FnOnce() -> Command,
) -> Result<(), ApiError> {
    if can_write_without_user_switch(dir_metadata) {
        return Ok(());
    }
    let owner = dir_metadata.uid();
    // When `uid` is set, `Command` also drops root's supplementary groups, so the new process keeps
    // no root privileges.
    let error = command().uid(owner).gid(dir_metadata.gid()).exec();
    let message = format!("{} belongs to user {owner}: {error}", folder.display());
    Err(ApiError::new(ErrorCode::Failed, message)
        .hint(format!("run this command as that user: `sudo -u '#{owner}' peerage ...`")))
}

/// Returns whether this process can write to the data directory without switching user. Root must
/// switch if another user owns the directory.
fn can_write_without_user_switch(dir_metadata: &Metadata) -> bool {
    !rustix::process::geteuid().is_root() || dir_metadata.uid() == 0
}

/// Returns the name of the user who runs this command.
fn invoking_user() -> String {
    let uid = rustix::process::getuid().as_raw();
    std::env::var(SUDO_USER)
        .ok()
        .or_else(|| HostUser::of(uid).map(|user| user.name))
        .unwrap_or_else(|| format!("uid {uid}"))
}

/// Checks that a directory contains an agent's data. An unreadable directory gives a different
/// error than one without data.
fn check_data_dir(folder: &Path) -> Result<Metadata, ApiError> {
    let display_path = folder.display();
    let explain = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => {
            ApiError::new(ErrorCode::NotFound, format!("there is no directory {display_path}"))
                .hint("`peerage config show` shows an agent's data_dir")
        }
        io::ErrorKind::PermissionDenied => {
            let message = format!("you may not read {display_path}, so its contents are unknown");
            ApiError::new(ErrorCode::Forbidden, message)
                .hint("run this as root (sudo); it then acts as the directory's owner")
        }
        io::ErrorKind::NotADirectory => {
            ApiError::new(ErrorCode::BadRequest, format!("{display_path} is not a directory"))
        }
        _ => ApiError::new(ErrorCode::Failed, format!("cannot read {display_path}: {error}")),
    };

    let names = fs::read_dir(folder).and_then(|entries| {
        entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()
    });
    let names = names.map_err(explain)?;
    let agent_files = ["node.key", "journal", "node.about", "node.key.new"];
    if !names.iter().any(|name| agent_files.iter().any(|file| name == *file)) {
        let message = format!("there is no agent's data in {display_path}");
        return Err(ApiError::new(ErrorCode::NotFound, message)
            .hint("`peerage config show` shows an agent's data_dir"));
    }
    folder.metadata().map_err(explain)
}

/// Restores the identity from a backup into the data directory of a stopped agent.
///
/// # Errors
/// If the backup cannot be read or restored.
pub fn restore_identity(folder: &Path, file: &Path) -> Result<RestoredIdentity, ApiError> {
    let read = match file.as_os_str() == ON_STDIN {
        true => {
            let stdin = io::stdin().as_fd().try_clone_to_owned().map(File::from);
            let failed = |error| BackupReadError::Failed { path: file.to_owned(), error };
            stdin.map_err(failed).and_then(|stdin| peerage_store::Backup::read_file(stdin, file))
        }
        false => peerage_store::Backup::read(file),
    };
    let backup = read
        .map_err(BackupError::from)
        .and_then(|read| Backup::of(read, file)?.require_undamaged(file));
    let backup = backup.map_err(|error| backup_error(&error))?;
    let restored =
        restore_identity_offline(folder, &backup, &invoking_user()).map_err(node_error)?;
    Ok(RestoredIdentity {
        backup: backup.contents(),
        was: restored.was.map(|was| was.to_string()),
        kept: restored.kept.map(|kept| kept.display().to_string()),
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
