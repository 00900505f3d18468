//! Archives a replica: the data of a node that left or was removed is kept as a backup.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use peerage_base::atomic_file::{rename_durably, sync_parent_dir};

use crate::{Disk, RecoveredState, StoreError, Write, journal};

/// Maximum number of backups kept. The oldest is removed first.
pub const BACKUPS_MAX: usize = 5;

/// The backup directory, inside the data directory.
pub(crate) const BACKUPS: &str = "backup";

/// The directory of a backup that is being written. If a crash leaves one behind, the next backup
/// removes it.
const PARTIAL: &str = ".partial";

/// Copies the disk's contents into `backups/name`, then clears the replica.
pub(crate) fn archive_replica(
    disk: &mut impl Disk,
    backups: &Path,
    name: &str,
) -> Result<PathBuf, StoreError> {
    let partial = write_partial_backup(disk, backups)?;
    let backup = publish_backup(&partial, backups, name)?;
    disk.commit(&[Write::ClearReplica])?;
    prune_or_warn(backups, &backup);
    Ok(backup)
}

/// Durably copies the disk's contents into the temporary directory [`PARTIAL`], and returns its
/// path. The copy is not yet listed as a backup.
fn write_partial_backup(disk: &mut impl Disk, backups: &Path) -> Result<PathBuf, StoreError> {
    let partial = backups.join(PARTIAL);
    ensure_backup_dir(backups)?;
    recreate_dir(&partial)
        .and_then(|()| sync_parent_dir(backups))
        .map_err(StoreError::at("create", &partial))?;
    disk.copy_to(&partial.join("journal"))?;
    Ok(partial)
}

/// Replaces whatever directory is at `path` with an empty, private one.
pub(crate) fn recreate_dir(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => DirBuilder::new().mode(0o700).create(path),
    }
}

/// Creates the backup directory if it is missing. Fails if the path is a symbolic link.
pub(crate) fn ensure_backup_dir(backups: &Path) -> Result<(), StoreError> {
    let result = match fs::symlink_metadata(backups) {
        Ok(found) if found.is_dir() => Ok(()),
        Ok(_) => Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a directory")),
        Err(_) => {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(backups);
            created.and_then(|()| sync_parent_dir(backups))
        }
    };
    result.map_err(StoreError::at("use", backups))
}

/// Renames the finished copy to its final name, which makes it a backup.
fn publish_backup(partial: &Path, backups: &Path, name: &str) -> Result<PathBuf, StoreError> {
    let backup = unused_backup_path(backups, name);
    rename_durably(partial, &backup).map_err(StoreError::at("create", &backup))?;
    Ok(backup)
}

/// Moves files from the data directory into a backup, regardless of their contents. If a crash
/// interrupts this, the next call moves the remaining files into another backup.
pub(crate) fn move_to_backup(
    folder: &Path,
    name: &str,
    files: &[&str],
) -> Result<PathBuf, StoreError> {
    let backups = folder.join(BACKUPS);
    ensure_backup_dir(&backups)?;
    let backup = unused_backup_path(&backups, name);
    move_files(files, folder, &backup)
        .and_then(|()| sync_parent_dir(&backups))
        .map_err(StoreError::at("move into", &backup))?;
    prune_or_warn(&backups, &backup);
    Ok(backup)
}

/// Moves those of `files` that exist into the new directory `to`, and syncs it.
fn move_files(files: &[&str], from: &Path, to: &Path) -> io::Result<()> {
    // The directory must be durable first, or a crash could lose the files with it.
    DirBuilder::new().mode(0o700).create(to)?;
    sync_parent_dir(to)?;
    for file in files {
        match fs::rename(from.join(file), to.join(file)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    // This syncs `to` itself. The name that is joined to it does not matter.
    sync_parent_dir(&to.join(PARTIAL))
}

/// Moves a directory that contains a journal into the backups.
pub(crate) fn move_dir_to_backups(
    folder: &Path,
    backups: &Path,
    name: &str,
) -> Result<PathBuf, StoreError> {
    let backup = publish_backup(folder, backups, name)?;
    prune_or_warn(backups, &backup);
    Ok(backup)
}

fn unused_backup_path(backups: &Path, name: &str) -> PathBuf {
    // Prevent path traversal: the name derives from the cluster name, which any member can set.
    let name: String =
        name.chars().map(|c| if c.is_alphanumeric() || c == '-' { c } else { '_' }).collect();
    let name: String = name.chars().take(64).collect();
    (1..)
        .map(|n| backups.join(if n == 1 { name.clone() } else { format!("{name}-{n}") }))
        .find(|path| !path.exists())
        .expect("at most BACKUPS_MAX + 1 names are taken")
}

/// Returns the contents of all readable backups, newest first.
pub(crate) fn load_backups(backups: &Path) -> impl Iterator<Item = RecoveredState> + use<> {
    let paths = backup_paths_by_age(backups).unwrap_or_default();
    paths
        .into_iter()
        .rev()
        .filter_map(|path| journal::read_journal_file(&path.join(journal::NAME)).ok())
}

/// Prunes after `new` was archived. The archive is complete by then, so a failure is only logged.
fn prune_or_warn(backups: &Path, new: &Path) {
    if let Err(error) = prune_old_backups(backups, new) {
        tracing::warn!(%error, "an old backup could not be removed");
    }
}

/// Removes all but the newest [`BACKUPS_MAX`] backups. `new` counts as the newest, whatever the
/// clock says.
fn prune_old_backups(backups: &Path, new: &Path) -> Result<(), StoreError> {
    let mut paths = backup_paths_by_age(backups).map_err(StoreError::at("tidy", backups))?;
    // The sort is stable, so this only moves `new` to the end.
    paths.sort_by_key(|path| path == new);
    let surplus = paths.len().saturating_sub(BACKUPS_MAX);
    paths.drain(..surplus).try_for_each(fs::remove_dir_all).map_err(StoreError::at("tidy", backups))
}

/// Returns the backup paths, oldest first.
fn backup_paths_by_age(backups: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(backups)? {
        let entry = entry?;
        let path = entry.path();
        // Names starting with a dot are still being written.
        if !entry.file_name().as_bytes().starts_with(b".") {
            // A backup's age is the newer of the journal's and the directory's mtime. A node reset
            // moves an old journal here, or none at all, so the journal's mtime alone would be too
            // old.
            let journal = fs::symlink_metadata(path.join("journal"));
            let dir_mtime = fs::symlink_metadata(&path)?.modified()?;
            let journal_mtime = journal.and_then(|journal| journal.modified()).unwrap_or(dir_mtime);
            paths.push((dir_mtime.max(journal_mtime), path));
        }
    }
    paths.sort();
    Ok(paths.into_iter().map(|(_, path)| path).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::suite::{change_bytes, open_or_create_journal, put_change_op};

    #[test]
    fn archiving_is_crash_safe_at_every_step() {
        for steps in 0..=3 {
            let dir = tempfile::tempdir().unwrap();
            let backups = dir.path().join("backup");
            let mut disk = open_or_create_journal(dir.path());
            disk.commit(&[put_change_op(1, 1), Write::Meta { name: "boot", value: vec![7] }])
                .unwrap();
            let before = disk.load().unwrap();
            if steps >= 1 {
                let partial = write_partial_backup(&mut disk, &backups).unwrap();
                if steps >= 2 {
                    publish_backup(&partial, &backups, "lab").unwrap();
                }
                if steps >= 3 {
                    disk.commit(&[Write::ClearReplica]).unwrap();
                }
            }
            drop(disk);
            let mut disk = open_or_create_journal(dir.path());
            let after = disk.load().unwrap();
            assert_eq!(after.changes.len(), usize::from(steps < 3), "after {steps} steps");
            assert_eq!(after.meta, before.meta);
            assert_eq!(backups.join("lab").exists(), steps >= 2);
            if steps >= 2 {
                assert_eq!(read_backup(&backups.join("lab")), before);
            }
            // Archiving works again, whatever the crash left.
            let again = archive_replica(&mut disk, &backups, "lab").unwrap();
            assert!(again.exists() && !backups.join(PARTIAL).exists());
            assert!(disk.load().unwrap().changes.is_empty());
        }
    }

    #[test]
    fn only_the_newest_backups_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let backups = dir.path().join("backup");
        let mut disk = open_or_create_journal(dir.path());
        let mut made = Vec::new();
        for seq in 1..=BACKUPS_MAX as u64 + 2 {
            disk.commit(&[put_change_op(1, seq)]).unwrap();
            made.push(archive_replica(&mut disk, &backups, "../lab").unwrap());
        }
        let left = fs::read_dir(&backups).unwrap().count();
        assert_eq!(left, BACKUPS_MAX);
        let newest = made.last().unwrap();
        assert!(newest.parent() == Some(&*backups), "a name never leads out of the folder");
        let seq = BACKUPS_MAX as u64 + 2;
        assert_eq!(read_backup(newest).changes, vec![change_bytes(1, seq)]);
    }

    /// Loads a backup, which is an ordinary journal.
    fn read_backup(backup: &Path) -> crate::RecoveredState {
        let copy = tempfile::tempdir().unwrap();
        fs::copy(backup.join("journal"), copy.path().join("journal")).unwrap();
        open_or_create_journal(copy.path()).load().unwrap()
    }

    #[test]
    fn new_backup_outlasts_those_with_later_dates() {
        let dir = tempfile::tempdir().unwrap();
        let tomorrow = std::time::SystemTime::now() + std::time::Duration::from_secs(86_400);
        for _ in 0..BACKUPS_MAX {
            let old = move_to_backup(dir.path(), "old", &[]).unwrap();
            fs::File::open(old).unwrap().set_modified(tomorrow).unwrap();
        }
        assert!(move_to_backup(dir.path(), "new", &[]).unwrap().exists());
    }
}
