//! Writes scheduled backups to a storage, and deletes the oldest.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use peerage_base::atomic_file::{Durability, Replacement};
use peerage_base::task::spawn_blocking;
use peerage_model::backup_schedule::{cluster_of_file, expired_files};
use peerage_model::helper::{BackupUpload, Layout};
use rustix::fs::Dir;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::nofollow::{open_descendant_dir, reopen_readable, unlink_if_exists};
use super::probe::{StorageProbe, probe_storage, resolve_storage_dir};

/// Maximum size of a backup.
const BYTES_MAX: u64 = 2 << 30;

/// Writes the backup that `source` delivers, and returns its path.
pub(super) async fn store(
    upload: BackupUpload,
    age_min_s: u64,
    layout: Layout,
    source: impl AsyncRead + Unpin,
) -> Result<String, String> {
    if cluster_of_file(&upload.name).is_none() || !(1..=BYTES_MAX).contains(&upload.bytes) {
        return Err(format!("{:.80} is not a valid name for a backup file", upload.name));
    }
    let Layout { path, mount_point, .. } = layout;
    let below = upload.storage.backup_directory()?.to_owned();
    let type_name = upload.storage.type_name().to_owned();
    // The probe fails if the storage is not mounted or hangs.
    let folders = vec![below.clone()];
    probe_storage(&StorageProbe {
        path: path.clone(),
        creates: false,
        mount_point,
        folders,
        type_name,
    })
    .await?;
    let file = format!("{path}/{below}/{}", upload.name);
    let open = move || {
        let storage = resolve_storage_dir(Path::new(&path), false)?;
        reopen_readable(open_descendant_dir(storage, Path::new(&below), false)?)
    };
    let writing =
        async { write_and_prune(spawn_blocking(open).await??, upload, age_min_s, source).await };
    match writing.await {
        Ok(()) => Ok(file),
        Err(error) => Err(format!("{file}: {error}")),
    }
}

async fn write_and_prune(
    directory: OwnedFd,
    BackupUpload { name, bytes, keep, .. }: BackupUpload,
    age_min_s: u64,
    source: impl AsyncRead + Unpin,
) -> io::Result<()> {
    // Two nodes can write the same backup at once.
    let partial = format!(".{name}.{:x}.partial", RandomState::new().hash_one(&name));
    let parent = directory.try_clone()?;
    let names = (name.clone(), partial.clone());
    let create = move || replacement(&parent, &names.0, &names.1).create_temp_file();
    let mut file = tokio::fs::File::from_std(spawn_blocking(create).await??);
    let written = async {
        if tokio::io::copy(&mut source.take(bytes), &mut file).await? != bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        file.sync_all().await
    };
    let written = written.await;
    let finish = move || {
        let replacement = replacement(&directory, &name, &partial);
        written.inspect_err(|_| drop(replacement.discard()))?;
        replacement.commit()?;
        prune(&directory, &name, keep, age_min_s)
    };
    spawn_blocking(finish).await?
}

fn replacement<'a>(directory: &'a OwnedFd, name: &str, partial: &str) -> Replacement<'a> {
    Replacement::in_dir(directory.as_fd(), name)
        .temp_path(partial)
        .durability(Durability::BestEffort)
}

/// Deletes the expired backups of the cluster that `new` belongs to, and what interrupted writes
/// left behind. `new` stays even if a wrong clock made it look old.
fn prune(directory: &OwnedFd, new: &str, keep: u32, age_min_s: u64) -> io::Result<()> {
    let is_ours = |name: &str| name != new && cluster_of_file(name) == cluster_of_file(new);
    let mut older = Vec::new();
    for entry in Dir::read_from(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name
            .strip_prefix('.')
            .and_then(|it| Some(it.strip_suffix(".partial")?.rsplit_once('.')?.0))
            .is_some_and(|it| is_ours(it) && it < new)
        {
            unlink_if_exists(directory, name)?;
        } else if is_ours(&name) {
            older.push(name);
        }
    }
    expired_files(&older, new, keep, age_min_s)
        .into_iter()
        .try_for_each(|name| unlink_if_exists(directory, name).map(drop))
}
