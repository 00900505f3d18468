//! The mirror directory: each document is stored as files, in subdirectories that follow its path.
//!
//! Files are replaced atomically, so no program reads a partial file. The directory's own entries
//! begin with `@`, which no settings path does, so they cannot collide with a document.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use peerage_base::atomic_file::{Durability, Replacement};
use peerage_crdt as replica;

use super::permissions::Readers;
use super::snapshot::{DocumentSnapshot, Fields, to_json, to_toml};

/// The marker file that identifies a directory as a mirror.
const MARKER: &str = "@README";

const MARKER_TEXT: &str = "The agent of peerage writes the settings of the Data Center here, and removes what is \
                         no document any more. Do not change these files: `peerage settings set` changes the \
                         settings on all nodes.\n";

/// Temporary name of a file before it is renamed into place.
const TEMP_NAME: &str = "@new";

/// Subdirectory for documents with their secrets, readable only by root.
const SECRETS: &str = "@secrets";

/// The file formats, by extension.
const FORMATS: [(&str, FieldsSerializer); 2] = [("json", to_json), ("toml", to_toml)];

type FieldsSerializer = fn(&Fields) -> Vec<u8>;

/// Number of blocks, and of inodes, that the mirror leaves free, because it shares `/run` with the
/// whole host. On a small file system the reserve is one eighth of the total instead.
const RESERVE: u64 = 1 << 16;

/// Mode of a directory that all users can list. A directory with restricted documents is only
/// traversable, which hides their names.
const MODE_LISTABLE: u32 = 0o755;
const MODE_TRAVERSABLE: u32 = 0o711;
const MODE_PRIVATE: u32 = 0o700;

const WRITABLE_BY_GROUP_OR_OTHERS: u32 = 0o022;
const STICKY: u32 = 0o1000;

/// A directory used exclusively by the mirror.
#[derive(Debug)]
pub(super) struct MirrorDir {
    root: PathBuf,
    with_secrets: bool,
    /// The documents that are not world-readable.
    restricted: BTreeSet<replica::Path>,
    /// The number of restricted documents below each directory. A directory with any is not
    /// world-listable.
    restricted_below: BTreeMap<PathBuf, usize>,
}

impl MirrorDir {
    /// Claims a directory for the mirror, creating it if necessary.
    ///
    /// # Errors
    /// If it cannot be created, contains other files, or is writable by other users.
    pub(super) fn claim(root: &Path, with_secrets: bool) -> io::Result<Self> {
        for folder in root.ancestors().collect::<Vec<_>>().into_iter().rev() {
            ensure_dir(folder, MODE_LISTABLE)?;
        }
        let metadata = fs::symlink_metadata(root)?;
        if !metadata.is_dir() {
            return Err(unusable_error(root, "is not a directory"));
        }
        if metadata.uid() != rustix::process::geteuid().as_raw()
            || metadata.mode() & WRITABLE_BY_GROUP_OR_OTHERS != 0
        {
            return Err(unusable_error(root, "belongs to another user, or is writable by others"));
        }
        for folder in root.ancestors().skip(1) {
            let mode = fs::metadata(folder)?.mode();
            if mode & WRITABLE_BY_GROUP_OR_OTHERS != 0 && mode & STICKY == 0 {
                return Err(unusable_error(
                    root,
                    "is inside a directory that other users can write to",
                ));
            }
        }

        if !root.join(MARKER).exists() {
            if fs::read_dir(root)?.next().is_some() {
                return Err(unusable_error(
                    root,
                    "holds other files: the mirror needs a directory of its own",
                ));
            }
            fs::write(root.join(MARKER), MARKER_TEXT)?;
            fs::set_permissions(root.join(MARKER), Permissions::from_mode(0o644))?;
        }
        if !with_secrets {
            match fs::remove_dir_all(root.join(SECRETS)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(Self {
            root: root.to_owned(),
            with_secrets,
            restricted: BTreeSet::new(),
            restricted_below: BTreeMap::new(),
        })
    }

    /// Returns whether the directory and its marker still exist.
    pub(super) fn exists(&self) -> bool {
        self.root.join(MARKER).exists()
    }

    /// Revokes access to a document's files from users who are no longer allowed to read it. Writes
    /// no file, so it also works on a full disk.
    ///
    /// # Errors
    /// If a mode cannot be changed; that file is left as it was.
    pub(super) fn restrict_access(
        &mut self,
        path: &replica::Path,
        readers: Readers,
    ) -> io::Result<()> {
        self.set_restricted(path, readers != Readers::All)?;
        for (extension, _) in FORMATS {
            let file = self.root.join(format!("{path}.{extension}"));
            let Ok(metadata) = fs::symlink_metadata(&file) else { continue };
            let allowed = match readers {
                Readers::Group(group) if metadata.gid() != group => Readers::Root.mode(),
                readers => readers.mode(),
            };
            let excess_permissions = metadata.mode() & 0o777 & !allowed;
            if metadata.is_file() && excess_permissions != 0 {
                fs::set_permissions(&file, Permissions::from_mode(metadata.mode() & allowed))?;
            }
        }
        Ok(())
    }

    /// Writes a document's files, or removes them if `snapshot` is `None`. Call
    /// [`restrict_access`](Self::restrict_access) first to hide its name from users who are not allowed to see
    /// it.
    ///
    /// # Errors
    /// If a file cannot be written; that file is left as it was.
    pub(super) fn write_document(
        &mut self,
        path: &replica::Path,
        snapshot: Option<&DocumentSnapshot>,
        readers: Readers,
    ) -> io::Result<()> {
        let secrets = self.root.join(SECRETS);
        let decrypted = snapshot
            .and_then(|snapshot| snapshot.decrypted_fields.as_ref())
            .filter(|_| self.with_secrets);
        if decrypted.is_some() {
            ensure_dir(&secrets, MODE_PRIVATE)?;
        }
        if snapshot.is_none() {
            self.clear_restricted(path)?;
        }
        let versions = [
            (&self.root, snapshot.map(|snapshot| &snapshot.public_fields), readers),
            (&secrets, decrypted, Readers::Root),
        ];
        for (base_dir, fields, readers) in versions {
            for (extension, serialize) in FORMATS {
                let file = base_dir.join(format!("{path}.{extension}"));
                match fields {
                    Some(fields) => {
                        self.write_if_changed(base_dir, &file, &serialize(fields), readers)?
                    }
                    None => remove_file_and_empty_parents(base_dir, &file)?,
                }
            }
        }
        Ok(())
    }

    /// Removes the files of all documents that are not in `existing`.
    pub(super) fn remove_stale_files(
        &mut self,
        existing: &BTreeSet<replica::Path>,
    ) -> io::Result<()> {
        let removed: Vec<_> = self.restricted.difference(existing).cloned().collect();
        for path in removed {
            self.clear_restricted(&path)?;
        }
        for base_dir in [self.root.clone(), self.root.join(SECRETS)] {
            let mut folders = vec![base_dir.clone()];
            while let Some(folder) = folders.pop() {
                let entries = match fs::read_dir(&folder) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    entries => entries?,
                };
                // Reset the directory's mode, which could be left over from an earlier run of the
                // agent.
                if base_dir == self.root {
                    self.apply_dir_mode(&folder)?;
                }
                for entry in entries {
                    let entry = entry?;
                    let file = entry.path();
                    if entry.file_name().to_string_lossy().starts_with('@') && folder == self.root {
                        continue;
                    }
                    if entry.file_type()?.is_dir() {
                        folders.push(file);
                        continue;
                    }
                    if is_stale(&base_dir, &file, existing) {
                        remove_file_and_empty_parents(&base_dir, &file)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Records whether a document is restricted. The directories above a restricted document can be
    /// traversed by everyone, but listed only by the agent's user and root.
    fn set_restricted(&mut self, path: &replica::Path, is_restricted: bool) -> io::Result<()> {
        let has_changed = if is_restricted {
            self.restricted.insert(path.clone())
        } else {
            self.restricted.remove(path)
        };
        if !has_changed {
            return Ok(());
        }
        let file = self.root.join(path.as_str());
        let above = file.ancestors().skip(1).take_while(|folder| folder.starts_with(&self.root));
        for folder in above {
            let count = self.restricted_below.entry(folder.to_owned()).or_default();
            *count = if is_restricted { *count + 1 } else { count.saturating_sub(1) };
            self.apply_dir_mode(folder)?;
        }
        Ok(())
    }

    fn clear_restricted(&mut self, path: &replica::Path) -> io::Result<()> {
        let is_restricted = false;
        self.set_restricted(path, is_restricted)
    }

    fn dir_mode(&self, folder: &Path) -> u32 {
        if self.restricted_below.get(folder).is_some_and(|count| *count > 0) {
            MODE_TRAVERSABLE
        } else {
            MODE_LISTABLE
        }
    }

    fn apply_dir_mode(&self, folder: &Path) -> io::Result<()> {
        match fs::set_permissions(folder, Permissions::from_mode(self.dir_mode(folder))) {
            // A missing directory is fine: it gets the correct mode when it is created.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn write_if_changed(
        &self,
        base_dir: &Path,
        file: &Path,
        text: &[u8],
        readers: Readers,
    ) -> io::Result<()> {
        if is_up_to_date(file, text, readers) {
            return Ok(());
        }
        let stats = rustix::fs::statvfs(&self.root)?;
        if is_only_reserve_left(stats.f_bavail, stats.f_blocks)
            || is_only_reserve_left(stats.f_favail, stats.f_files)
        {
            return Err(io::Error::other(
                "its file system is nearly full, and the remaining space is reserved for other \
                 programs",
            ));
        }

        let parents = file.ancestors().skip(1).take_while(|folder| *folder != base_dir);
        for folder in parents.collect::<Vec<_>>().into_iter().rev() {
            ensure_dir(folder, self.dir_mode(folder))?;
        }
        // The mirror is rebuilt at every start, so its many files are not synced.
        let replacement = Replacement::new(file)
            .temp_path(self.root.join(TEMP_NAME))
            .durability(Durability::Volatile);
        replacement.write_with(|new| {
            new.write_all(text)?;
            if let Readers::Group(group) = readers
                && new.metadata()?.gid() != group
            {
                fchown(&*new, None, Some(group)).map_err(|error| {
                    let why = "the agent's user must be in that group";
                    io::Error::other(format!(
                        "cannot change the file's group to {group}: {error}; {why}"
                    ))
                })?;
            }
            // The mode comes last, because the file can hold secrets.
            new.set_permissions(Permissions::from_mode(readers.mode()))
        })
    }
}

/// Returns whether a file has one of the mirror's formats, but belongs to no existing document.
fn is_stale(base_dir: &Path, file: &Path, existing: &BTreeSet<replica::Path>) -> bool {
    // Leave files that the mirror did not write.
    if FORMATS.iter().all(|(extension, _)| file.extension() != Some(OsStr::new(extension))) {
        return false;
    }
    let stem = file.strip_prefix(base_dir).ok().map(|file| file.with_extension(""));
    let path = stem.and_then(|stem| stem.to_str()?.parse::<replica::Path>().ok());
    path.is_none_or(|path| !existing.contains(&path))
}

/// Creates a directory with this mode if it is missing. Does not create parents, because that could
/// recreate a deleted mirror root without its [`MARKER`], and the mirror would then refuse to use
/// it.
fn ensure_dir(folder: &Path, mode: u32) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    match fs::create_dir(folder) {
        // Another process has just created the directory.
        Err(_) if folder.is_dir() => return Ok(()),
        result => result?,
    }
    fs::set_permissions(folder, Permissions::from_mode(mode))
}

/// Removes a file and any parent directories that become empty.
fn remove_file_and_empty_parents(base_dir: &Path, file: &Path) -> io::Result<()> {
    remove_file_if_exists(file)?;
    for folder in file.ancestors().skip(1).take_while(|folder| *folder != base_dir) {
        // Stop at the first directory that is not empty or does not exist.
        if fs::remove_dir(folder).is_err() {
            break;
        }
    }
    Ok(())
}

fn remove_file_if_exists(file: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidFilename, IsADirectory, NotADirectory, NotFound};
    match fs::remove_file(file) {
        // Treat these errors as "no such file": the path can also be a directory of other
        // documents, or too long to exist.
        Err(error)
            if matches!(
                error.kind(),
                NotFound | NotADirectory | IsADirectory | InvalidFilename
            ) =>
        {
            Ok(())
        }
        result => result,
    }
}

fn unusable_error(root: &Path, why: &str) -> io::Error {
    io::Error::other(format!("{} {why}", root.display()))
}

fn is_up_to_date(file: &Path, text: &[u8], readers: Readers) -> bool {
    let Ok(metadata) = fs::symlink_metadata(file) else { return false };
    let has_group = match readers {
        Readers::Group(group) => metadata.gid() == group,
        _ => true,
    };
    metadata.is_file()
        && has_group
        && metadata.mode() & 0o7777 == readers.mode()
        && fs::read(file).is_ok_and(|stored| stored == text)
}

/// Returns whether only the reserve of blocks or inodes is left.
fn is_only_reserve_left(free: u64, total: u64) -> bool {
    free < (total / 8).min(RESERVE)
}

#[cfg(test)]
mod tests {
    use peerage_crdt::{Dot, Stamp, Writer};
    use peerage_types::id::NodeId;
    use peerage_types::time::Hlc;

    use super::*;

    #[test]
    fn directory_removed_during_a_write_can_be_claimed_again() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("settings");
        let mut folder = MirrorDir::claim(&root, true).unwrap();
        let dot = Dot { writer: Writer { node: NodeId([1; 32]), incarnation: 1 }, seq: 1 };
        let stamp = Stamp { at: Hlc::ZERO, dot };
        let snapshot = DocumentSnapshot {
            stamp,
            public_fields: Fields::new(),
            decrypted_fields: Some(Fields::new()),
        };

        fs::remove_dir_all(&root).unwrap();
        let written =
            folder.write_document(&"app/a".parse().unwrap(), Some(&snapshot), Readers::All);

        assert!(written.is_err());
        assert!(MirrorDir::claim(&root, true).is_ok());
    }
}
