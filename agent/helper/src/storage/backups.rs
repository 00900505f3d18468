//! Writes scheduled backups to a storage, and deletes the oldest.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use peerage_backups::schedule::{cluster_of_file, expired_files};
use peerage_base::atomic_file::{Durability, Replacement};
use peerage_base::task::spawn_blocking;
use peerage_helper_proto::BackupUpload;
use peerage_storage::{Layout, Storage};
use rustix::fs::Dir;
use tokio::io::{AsyncRead, AsyncReadExt};
use tracing::info;

use super::StorageError;
use super::probe::{StorageProbe, probe_storage, resolve_storage_dir};
use crate::files::error_at;
use crate::files::nofollow::{open_descendant_dir, reopen_readable, unlink_if_exists};

const BYTES_MAX: u64 = 2 << 30;

pub(crate) fn check_upload(upload: &BackupUpload) -> Result<(), StorageError> {
    if !(1..=BYTES_MAX).contains(&upload.bytes) {
        return Err(StorageError::Invalid(format!(
            "a backup file must have 1 to {BYTES_MAX} bytes"
        )));
    }
    if cluster_of_file(&upload.name).is_none() {
        return Err(StorageError::Invalid(format!(
            "{:.80} is not a valid name for a backup file",
            upload.name
        )));
    }

    Ok(())
}

/// Writes the backup that `source` delivers, and returns its path.
pub(crate) async fn store(
    upload: BackupUpload,
    storage: &Storage,
    age_min_s: u64,
    layout: Layout,
    source: impl AsyncRead + Unpin,
) -> Result<String, StorageError> {
    check_upload(&upload)?;
    let Layout { path, mount_point, .. } = layout;
    let below = storage.backup_directory()?.to_owned();
    let type_name = storage.type_name().to_owned();

    // The probe fails if the storage is not mounted or hangs.
    let probe = StorageProbe {
        path: path.clone(),
        creates: false,
        mount_point,
        folders: vec![below.clone()],
        type_name,
    };
    probe_storage(&probe).await?;

    let file = format!("{path}/{below}/{}", upload.name);
    let writing = async {
        let directory = spawn_blocking(move || {
            let create_missing = false;
            let storage = resolve_storage_dir(Path::new(&path), create_missing)?;
            reopen_readable(open_descendant_dir(storage, Path::new(&below), create_missing)?)
        })
        .await??;
        write_and_prune(directory, upload, age_min_s, source).await
    };
    writing.await.map_err(|error| error_at(&file, error))?;
    Ok(file)
}

/// Writes the backup under a temporary name, renames it, and then deletes the expired backups.
async fn write_and_prune(
    directory: OwnedFd,
    upload: BackupUpload,
    age_min_s: u64,
    source: impl AsyncRead + Unpin,
) -> io::Result<()> {
    let BackupUpload { name, bytes, keep, .. } = upload;

    // Two nodes can write the same backup at once, so the temporary name has a random part.
    let partial = format!(".{name}.{:x}.partial", RandomState::new().hash_one(&name));
    let create = {
        let directory = directory.try_clone()?;
        let name = name.clone();
        let partial = partial.clone();
        move || replacement(&directory, &name, &partial).create_temp_file()
    };
    let mut file = tokio::fs::File::from_std(spawn_blocking(create).await??);
    let written = copy_and_sync(source, &mut file, bytes).await;

    let finished = spawn_blocking(move || {
        let replacement = replacement(&directory, &name, &partial);
        if let Err(error) = written {
            // If the temporary file stays, a later backup prunes it.
            let _ = replacement.discard();
            return Err(error);
        }
        // Pruning comes last, so that a crash never leaves fewer backups than before.
        replacement.commit()?;
        prune(&directory, &name, keep, age_min_s)
    });
    finished.await?
}

/// Copies exactly `bytes` bytes to `file`, and flushes them to the disk.
async fn copy_and_sync(
    source: impl AsyncRead + Unpin,
    file: &mut tokio::fs::File,
    bytes: u64,
) -> io::Result<()> {
    let copied = tokio::io::copy(&mut source.take(bytes), &mut *file).await?;
    if copied != bytes {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    file.sync_all().await
}

fn replacement<'a>(directory: &'a OwnedFd, name: &str, partial: &str) -> Replacement<'a> {
    Replacement::in_dir(directory.as_fd(), name)
        .temp_path(partial)
        .durability(Durability::BestEffort)
}

/// Deletes the expired backups of the cluster that `new` belongs to, and what interrupted writes
/// left behind. `new` stays even if a wrong clock made it look old.
fn prune(directory: &OwnedFd, new: &str, keep: u32, age_min_s: u64) -> io::Result<()> {
    let mut siblings = Vec::new();
    for entry in Dir::read_from(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_abandoned = final_name_of_partial(&name)
            .is_some_and(|backup| is_sibling(backup, new) && backup < new);
        if is_abandoned {
            unlink_if_exists(directory, name)?;
        } else if is_sibling(&name, new) {
            siblings.push(name);
        }
    }

    for name in expired_files(&siblings, new, keep, age_min_s) {
        info!("deleting the expired backup {name}");
        unlink_if_exists(directory, name)?;
    }
    Ok(())
}

/// Returns whether `name` is another backup of the same cluster as `new`.
fn is_sibling(name: &str, new: &str) -> bool {
    name != new && cluster_of_file(name) == cluster_of_file(new)
}

/// Returns `NAME` for a temporary file that is called `.NAME.RANDOM.partial`.
fn final_name_of_partial(file_name: &str) -> Option<&str> {
    let stem = file_name.strip_prefix('.')?.strip_suffix(".partial")?;
    let (name, _random) = stem.rsplit_once('.')?;
    Some(name)
}
