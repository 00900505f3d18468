//! The folder of the mirror: below it stands each document as files, in folders as its path has parts.
//!
//! A file is replaced as a whole, so no program reads a half of it. Names that begin with `@` are no paths of
//! settings, so nothing of the folder itself can be in the way of a document.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use peerage_crdt as replica;

use super::readers::Readers;
use super::sheet::{Fields, Sheet, json, toml};

/// The file that tells that a folder is a mirror.
const MARK: &str = "@README";

const MARK_TEXT: &str = "The agent of peerage writes the settings of the Data Center here, and removes what is \
                         no document any more. Do not change these files: `peerage settings set` changes the \
                         settings on all nodes.\n";

/// Where a file is written before it takes its place.
const NEW: &str = "@new";

/// The folder of the documents that have secrets, which only root may read.
const SECRETS: &str = "@secrets";

/// The forms of the files, which are also their endings.
const FORMS: [(&str, Form); 2] = [("json", json), ("toml", toml)];

/// How a form says fields.
type Form = fn(&Fields) -> Vec<u8>;

/// How many blocks, and how many files, are left to others where the mirror lies: the whole host needs `/run`.
/// Of a small file system it is an eighth.
const SPARE: u64 = 1 << 16;

/// A folder whose documents only some users may read shows nobody else their names.
const LISTED: u32 = 0o755;
const PASSED: u32 = 0o711;
const SHUT: u32 = 0o700;

/// A folder that is a mirror, and nothing else.
#[derive(Debug)]
pub(super) struct Folder {
    root: PathBuf,
    with_secrets: bool,
    /// The documents that not all users may read.
    closed: BTreeSet<replica::Path>,
    /// How many of them lie below each folder: while there are any, not all users may list it.
    passed: BTreeMap<PathBuf, usize>,
}

impl Folder {
    /// Takes a folder for the mirror, and makes it where it is missing.
    ///
    /// # Errors
    /// It cannot be made, holds other files, or other users may write in it.
    pub(super) fn claim(root: &Path, with_secrets: bool) -> io::Result<Self> {
        for folder in root.ancestors().collect::<Vec<_>>().into_iter().rev() {
            make(folder, LISTED)?;
        }
        let found = fs::symlink_metadata(root)?;
        let refused = |why: &str| io::Error::other(format!("{} {why}", root.display()));
        if !found.is_dir() {
            return Err(refused("is no folder"));
        }
        if found.uid() != rustix::process::geteuid().as_raw() || found.mode() & 0o022 != 0 {
            return Err(refused("belongs to another user, or others may write in it"));
        }
        for folder in root.ancestors().skip(1) {
            let mode = fs::metadata(folder)?.mode();
            if mode & 0o022 != 0 && mode & 0o1000 == 0 {
                return Err(refused("lies in a folder in which others may write"));
            }
        }
        if !root.join(MARK).exists() {
            if fs::read_dir(root)?.next().is_some() {
                return Err(refused("holds other files: the mirror needs a folder of its own"));
            }
            fs::write(root.join(MARK), MARK_TEXT)?;
            fs::set_permissions(root.join(MARK), Permissions::from_mode(0o644))?;
        }
        if !with_secrets {
            match fs::remove_dir_all(root.join(SECRETS)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        let (closed, passed) = (BTreeSet::new(), BTreeMap::new());
        Ok(Self { root: root.to_owned(), with_secrets, closed, passed })
    }

    /// Whether nobody has taken it away.
    pub(super) fn is_there(&self) -> bool {
        self.root.join(MARK).exists()
    }

    /// Takes the files of a document away from those who may not read it any more. It writes no file, so it
    /// also works where a new one has no room.
    ///
    /// # Errors
    /// What could not be changed stays as it was.
    pub(super) fn close(&mut self, path: &replica::Path, readers: Readers) -> io::Result<()> {
        self.note(path, readers != Readers::All)?;
        for (ending, _) in FORMS {
            let file = self.root.join(format!("{path}.{ending}"));
            let Ok(found) = fs::symlink_metadata(&file) else { continue };
            let allowed = match readers {
                Readers::Group(group) if found.gid() != group => Readers::Root.mode(),
                readers => readers.mode(),
            };
            if found.is_file() && found.mode() & 0o777 & !allowed != 0 {
                fs::set_permissions(&file, Permissions::from_mode(found.mode() & allowed))?;
            }
        }
        Ok(())
    }

    /// Makes the files of a document say this; `None` removes them. Before that, [`close`](Self::close) has
    /// kept its name from those who may not see it.
    ///
    /// # Errors
    /// What is not written stays as it was.
    pub(super) fn put(
        &mut self,
        path: &replica::Path,
        sheet: Option<&Sheet>,
        readers: Readers,
    ) -> io::Result<()> {
        let secrets = self.root.join(SECRETS);
        let whole = sheet.and_then(|sheet| sheet.whole.as_ref()).filter(|_| self.with_secrets);
        if whole.is_some() {
            make(&secrets, SHUT)?;
        }
        if sheet.is_none() {
            self.note(path, false)?;
        }
        let versions = [
            (&self.root, sheet.map(|sheet| &sheet.open), readers),
            (&secrets, whole, Readers::Root),
        ];
        for (below, fields, readers) in versions {
            for (ending, form) in FORMS {
                let file = below.join(format!("{path}.{ending}"));
                match fields {
                    Some(fields) => self.write(below, &file, &form(fields), readers)?,
                    None => remove(below, &file)?,
                }
            }
        }
        Ok(())
    }

    /// Removes the files of all documents but these.
    ///
    /// # Errors
    /// A folder cannot be read, or a file cannot be removed.
    pub(super) fn sweep(&mut self, known: &BTreeSet<replica::Path>) -> io::Result<()> {
        let is_gone = |path: &&replica::Path| !known.contains(*path);
        let gone: Vec<_> = self.closed.iter().filter(is_gone).cloned().collect();
        for path in gone {
            self.note(&path, false)?;
        }
        for below in [self.root.clone(), self.root.join(SECRETS)] {
            let mut folders = vec![below.clone()];
            while let Some(folder) = folders.pop() {
                let entries = match fs::read_dir(&folder) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    entries => entries?,
                };
                // It may be as an earlier run of the agent left it.
                if below == self.root {
                    self.set_mode(&folder)?;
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
                    // Somebody else's file is not for the mirror to remove.
                    if FORMS.iter().all(|(ending, _)| file.extension() != Some(OsStr::new(ending)))
                    {
                        continue;
                    }
                    let path = file.strip_prefix(&below).ok().map(|file| file.with_extension(""));
                    let path = path.and_then(|path| path.to_str()?.parse::<replica::Path>().ok());
                    if path.is_none_or(|path| !known.contains(&path)) {
                        remove(&below, &file)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Takes note of whether not all users may read a document. The folders above one that is closed can be
    /// passed through by all, and listed by none but the agent's user and root.
    fn note(&mut self, path: &replica::Path, is_closed: bool) -> io::Result<()> {
        let is_new =
            if is_closed { self.closed.insert(path.clone()) } else { self.closed.remove(path) };
        let file = self.root.join(path.as_str());
        let above = file.ancestors().skip(1).take_while(|folder| folder.starts_with(&self.root));
        for folder in above.filter(|_| is_new) {
            let count = self.passed.entry(folder.to_owned()).or_default();
            *count = if is_closed { *count + 1 } else { count.saturating_sub(1) };
            self.set_mode(folder)?;
        }
        Ok(())
    }

    fn mode_of(&self, folder: &Path) -> u32 {
        if self.passed.get(folder).is_some_and(|count| *count > 0) { PASSED } else { LISTED }
    }

    fn set_mode(&self, folder: &Path) -> io::Result<()> {
        match fs::set_permissions(folder, Permissions::from_mode(self.mode_of(folder))) {
            // `write` makes it, as it is to be.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        }
    }

    fn write(&self, below: &Path, file: &Path, text: &[u8], readers: Readers) -> io::Result<()> {
        let is_as_said = || {
            let found = fs::symlink_metadata(file).ok()?;
            let is_theirs = match readers {
                Readers::Group(group) => found.gid() == group,
                _ => true,
            };
            let is_same = found.is_file()
                && is_theirs
                && found.mode() & 0o7777 == readers.mode()
                && fs::read(file).ok()? == text;
            Some(is_same)
        };
        if is_as_said() == Some(true) {
            return Ok(());
        }
        let room = rustix::fs::statvfs(&self.root)?;
        let is_short = |free: u64, all: u64| free < (all / 8).min(SPARE);
        if is_short(room.f_bavail, room.f_blocks) || is_short(room.f_favail, room.f_files) {
            return Err(io::Error::other(
                "its file system is nearly full, and the rest is for others",
            ));
        }
        let parents = file.ancestors().skip(1).take_while(|folder| *folder != below);
        for folder in parents.collect::<Vec<_>>().into_iter().rev() {
            make(folder, self.mode_of(folder))?;
        }
        let new = self.root.join(NEW);
        remove_file(&new)?;
        // It may hold secrets, so that nobody else may read it before it is as it should be.
        let mut written = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        written.write_all(text)?;
        if let Readers::Group(group) = readers
            && written.metadata()?.gid() != group
        {
            chown(&new, None, Some(group)).map_err(|error| {
                let why = "the agent's user must be in that group";
                io::Error::other(format!(
                    "cannot give the file to the group {group}: {error}; {why}"
                ))
            })?;
        }
        fs::set_permissions(&new, Permissions::from_mode(readers.mode()))?;
        fs::rename(&new, file)
    }
}

/// Makes a folder of this mode where it is missing. It makes no folder above it: the mirror's own folder
/// must not come back without its [`MARK`], or the mirror would take it for somebody else's.
fn make(folder: &Path, mode: u32) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    match fs::create_dir(folder) {
        // Another process has just made it.
        Err(_) if folder.is_dir() => return Ok(()),
        made => made?,
    }
    fs::set_permissions(folder, Permissions::from_mode(mode))
}

/// Removes a file, and the folders above it that are empty then.
fn remove(below: &Path, file: &Path) -> io::Result<()> {
    remove_file(file)?;
    for folder in file.ancestors().skip(1).take_while(|folder| *folder != below) {
        // Another document stands in it, or it is not there.
        if fs::remove_dir(folder).is_err() {
            break;
        }
    }
    Ok(())
}

fn remove_file(file: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidFilename, IsADirectory, NotADirectory, NotFound};
    match fs::remove_file(file) {
        // A folder of other documents may stand there, and no file has a name that is too long.
        Err(error)
            if matches!(
                error.kind(),
                NotFound | NotADirectory | IsADirectory | InvalidFilename
            ) =>
        {
            Ok(())
        }
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use peerage_crdt::{Dot, Stamp, Writer};
    use peerage_types::id::NodeId;
    use peerage_types::time::Hlc;

    use super::*;

    #[test]
    fn a_folder_that_is_taken_away_during_a_write_can_be_claimed_again() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("settings");
        let mut folder = Folder::claim(&root, true).unwrap();
        let dot = Dot { writer: Writer { node: NodeId([1; 32]), incarnation: 1 }, seq: 1 };
        let stamp = Stamp { at: Hlc::ZERO, dot };
        let sheet = Sheet { stamp, open: Fields::new(), whole: Some(Fields::new()) };

        fs::remove_dir_all(&root).unwrap();
        let written = folder.put(&"app/a".parse().unwrap(), Some(&sheet), Readers::All);

        assert!(written.is_err());
        assert!(Folder::claim(&root, true).is_ok());
    }
}
