//! Backup files, which are read-only journals.
//!
//! A backup uses the journal's record format and is read by the same code. It contains the replica,
//! and for an identity backup also the node's key and all journal metadata. A file is intact if its
//! header, every record and its closing marker are present, with no trailing bytes.

pub(crate) mod archive;

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Cursor, Read, Seek as _, Write as _};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use rustix::fs::{MemfdFlags, OFlags, memfd_create};

use self::archive::BACKUPS;
use super::header::{FORMAT, HEADER_LEN, Header};
use super::key::{self, KeyFile};
use super::record::{self, RecordPosition, RecordSubject, Value};
use super::scan::{ValueLocation, scan_journal};
use super::{Disk, RecoveredState, StoreError, files, format_0, journal};

/// The metadata key of the node's private key in a backup.
const IDENTITY: &str = "identity";

/// The metadata key of a backup's creation time.
const CREATED_AT: &str = "made";

/// Name of the temporary directory for a raw copy of the journal. The next start removes this and
/// the following temporary directories if a crash left them behind.
const COPY: &str = ".copy";
const FILTERED: &str = ".sifted";
const TRANSFORMED: &str = ".transformed";
const RECEIVED: &str = ".received";
const RESTORING: &str = ".returning";

/// What errors call an [`Upload`].
const UPLOAD: &str = "the uploaded file";

/// Maximum size of an uploaded backup, in bytes: several times the capacity of a cluster.
const RECEIVED_BYTES_MAX: u64 = 1 << 30;

/// The contents of a backup file.
#[derive(Debug)]
pub struct Backup {
    /// The changes and metadata.
    pub image: RecoveredState,
    /// The node that created the backup; `None` if that cannot be read.
    pub node: Option<NodeId>,
    /// The private key of the node that created the backup, if the backup includes it.
    pub key: Option<Keypair>,
    /// The creation time, as formatted by the creator; `None` for a node's automatic archive.
    pub made: Option<String>,
    /// A description of the damage, if any.
    pub damage: Option<String>,
    /// The file size, in bytes.
    pub bytes: u64,
    file: File,
    format: u16,
    /// The number of the file's last commit.
    commit: u64,
}

/// An error from reading a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupReadError {
    /// The path does not exist, or the directory contains no journal.
    #[error("there is no backup at {}", .0.display())]
    Missing(PathBuf),
    /// The file is not a backup.
    #[error("{} is not a peerage backup", .0.display())]
    Foreign(PathBuf),
    /// The file has the format of another version of peerage.
    #[error("{} has format {found}, and this version of peerage reads format {}", path.display(), FORMAT)]
    Format {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u16,
    },
    /// An I/O error.
    #[error("cannot read {}: {error}", path.display())]
    Failed {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
}

impl Backup {
    /// Reads a backup file, or the backup directory that a node created when it left, was removed
    /// or was reset, or a data directory. Damage is not an error, and is reported in
    /// [`damage`](Self::damage).
    pub fn read(path: &Path) -> Result<Self, BackupReadError> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => BackupReadError::Missing(path.to_owned()),
            _ => BackupReadError::Failed { path: path.to_owned(), error },
        };
        if fs::metadata(path).map_err(failed)?.is_dir() {
            let file = open_nonblocking(&path.join(journal::NAME)).map_err(failed)?;
            let legacy_node = format_0::read_node(&path.join(key::NAME));
            let mut backup = Self::read_journal(file, path, legacy_node)?;
            let key_file = KeyFile::read(&path.join(key::NAME));
            if backup.key.is_none()
                && let Ok(KeyFile::Intact(key)) = key_file
                && Some(key.node_id()) == backup.node
            {
                backup.key = Some(*key);
            }
            return Ok(backup);
        }
        Self::read_file(open_nonblocking(path).map_err(failed)?, path)
    }

    /// Reads an open backup file. `path` is used in error messages.
    ///
    /// # Errors
    /// [`BackupReadError`] if the file is unreadable, is not a backup, or has an unsupported
    /// format.
    pub fn read_file(file: File, path: &Path) -> Result<Self, BackupReadError> {
        Self::read_journal(file, path, None)
    }

    /// Reads a journal. `legacy_node` is the node of the key file beside it, if that has format 0.
    fn read_journal(
        file: File,
        path: &Path,
        legacy_node: Option<NodeId>,
    ) -> Result<Self, BackupReadError> {
        let failed = |error| BackupReadError::Failed { path: path.to_owned(), error };
        let metadata = file.metadata().map_err(failed)?;
        let mut header_bytes = [0; HEADER_LEN];
        let has_header = metadata.is_file() && file.read_exact_at(&mut header_bytes, 0).is_ok();
        let may_be_format_0 = metadata.is_file() && Header::parse(&header_bytes) == Header::Damaged;
        let bytes = metadata.len();
        if may_be_format_0 && (legacy_node.is_some() || format_0::is_journal(&file)) {
            let (image, damage) = format_0::read_journal(&file, bytes).map_err(failed)?;
            return Ok(Self {
                image,
                node: legacy_node,
                key: None,
                made: None,
                damage,
                bytes,
                file,
                format: 0,
                commit: 0,
            });
        }
        if peerage_base::age::is_encrypted(&header_bytes) {
            let why = "it is encrypted; `peerage restore FILE --passphrase-stdin` or `age --decrypt` \
                       decrypts it";
            return Err(failed(io::Error::new(io::ErrorKind::InvalidData, why)));
        }
        if !has_header || !Header::has_magic(&header_bytes) {
            return Err(BackupReadError::Foreign(path.to_owned()));
        }
        let header = Header::parse(&header_bytes);
        if let Header::Format(found) = header {
            return Err(BackupReadError::Format { path: path.to_owned(), found });
        }

        let replay = scan_journal(&file, bytes, |value, _| value.into()).map_err(failed)?.replay;
        let is_closed = replay.contents.has_marker && replay.end == bytes;
        let node = replay.contents.owner;
        let commit = replay.commit;
        let mut image = journal::into_recovered_state(replay.contents);
        image.damage.header = header == Header::Damaged;
        let damage = match (image.damage.is_none(), is_closed) {
            (true, true) => None,
            (true, false) => Some("its end is missing".to_owned()),
            (false, _) => Some(image.damage.to_string()),
        };
        let key = image.meta.remove(IDENTITY).and_then(|text| key::parse_key(&text));
        let made =
            image.meta.remove(CREATED_AT).and_then(|created_at| String::from_utf8(created_at).ok());
        Ok(Self { image, node, key, made, damage, bytes, file, format: FORMAT, commit })
    }

    /// Returns the format of the file. The changes of format 0 were verified and converted when
    /// they were read, so they no longer have their writers' signatures.
    pub fn format(&self) -> u16 {
        self.format
    }

    /// Returns the bytes of a backup that has this one's contents and the metadata `extra_meta`,
    /// which is never written to disk.
    ///
    /// # Errors
    /// The backup is damaged or of an older format, or a value is too large for a record.
    pub fn into_reader_with_meta(
        self,
        extra_meta: BTreeMap<String, Vec<u8>>,
    ) -> io::Result<impl Read> {
        let Self { mut file, bytes, commit, damage: None, format: FORMAT, .. } = self else {
            return Err(io::Error::other(
                "the backup is damaged or has an older format, so no secrets can be added to it",
            ));
        };
        let records =
            extra_meta.into_iter().map(|(name, value)| (RecordSubject::Meta(name), value));
        let records = records.chain([(RecordSubject::Mark, Vec::new())]);
        // Each record is a commit of its own, and a new marker closes the file again.
        let mut tail = Vec::new();
        for ((subject, value), commit) in records.zip(commit + 1..) {
            if value.len() > record::VALUE_BYTES_MAX {
                return Err(io::Error::other("a value is too large for a record"));
            }
            let position = RecordPosition { commit, index: 0, last: true };
            record::append_record(&mut tail, bytes, position, &subject, &value);
        }
        file.rewind()?;
        Ok(file.chain(Cursor::new(tail)))
    }

    /// Writes the backup's journal and key to a temporary directory inside the data directory,
    /// without touching the existing files. `extra_meta` is added to the journal's metadata.
    pub(super) fn stage_restore<'f>(
        &self,
        folder: &'f Path,
        extra_meta: &BTreeMap<String, Vec<u8>>,
    ) -> Result<StagedRestore<'f>, StoreError> {
        let key = self.key.as_ref().expect("the caller has looked for the key");
        let journal = create_temp_dir(&folder.join(BACKUPS), RESTORING)?;
        let staged = StagedRestore { folder, journal };
        copy_journal_filtered(
            &self.file,
            &staged.journal,
            Some(key.node_id()),
            |name| ![IDENTITY, CREATED_AT].contains(&name),
            extra_meta,
        )?;
        key::write_pending_key(staged.journal.parent().expect("it lies in a folder"), key)?;
        Ok(staged)
    }
}

/// The journal and key of a node being restored, fully written but not yet moved into place. They
/// are removed on drop unless published.
pub(super) struct StagedRestore<'f> {
    folder: &'f Path,
    journal: PathBuf,
}

impl StagedRestore<'_> {
    /// Moves the files into the data directory, which must no longer hold a node's data. The key is
    /// renamed last, as for a new node.
    pub(super) fn move_into_place(self) -> Result<(), StoreError> {
        let key = self.journal.with_file_name(key::PENDING_NAME);
        journal::rename_durably(&key, &self.folder.join(key::PENDING_NAME))?;
        journal::rename_durably(&self.journal, &self.folder.join(journal::NAME))?;
        key::activate_pending_key(self.folder).map(drop)
    }
}

impl Drop for StagedRestore<'_> {
    fn drop(&mut self) {
        remove_temp_dir(&self.journal);
    }
}

/// Copies the disk's contents into an unlinked temporary file. Fails if any of them is damaged.
pub(super) fn copy_to_temp_file(disk: &mut impl Disk, backups: &Path) -> Result<File, StoreError> {
    let journal_path = create_temp_dir(backups, COPY)?;
    let copied = match disk.copy_to(&journal_path) {
        Ok(damage) if damage.is_none() => open_for_reading(&journal_path),
        Ok(damage) => Err(StoreError::Damaged(damage)),
        Err(error) => Err(error),
    };
    remove_temp_dir(&journal_path);
    copied
}

/// Builds a backup file from a raw copy of the journal. The journal's metadata is included only if
/// `key` is given.
pub(super) fn build_backup(
    copy: &File,
    backups: &Path,
    node: &NodeId,
    key: Option<&Keypair>,
    created_at: &str,
) -> Result<File, StoreError> {
    let mut extra_meta = BTreeMap::from([(CREATED_AT.to_owned(), created_at.into())]);
    extra_meta.extend(key.map(|key| (IDENTITY.to_owned(), key::serialize_key(key).into_bytes())));
    let journal_path = create_temp_dir(backups, FILTERED)?;
    let filtered =
        copy_journal_filtered(copy, &journal_path, Some(*node), |_| key.is_some(), &extra_meta)
            .and_then(|()| open_for_reading(&journal_path));
    remove_temp_dir(&journal_path);
    filtered
}

/// Returns an unlinked temporary file, positioned at its start, which `transform` has written from
/// the backup `file`.
pub(super) fn transform_backup(
    file: File,
    backups: &Path,
    transform: impl FnOnce(Backup, &File) -> io::Result<()>,
) -> Result<File, StoreError> {
    let path = create_temp_dir(backups, TRANSFORMED)?;
    let mut options = OpenOptions::new();
    let created = options.read(true).write(true).create_new(true).mode(0o600).open(&path);
    // Unlink the file at once. It stays usable through its descriptor.
    remove_temp_dir(&path);

    let output = created.and_then(|mut output| {
        transform(Backup::read_file(file, &path).map_err(io::Error::other)?, &output)?;
        output.rewind()?;
        Ok(output)
    });
    output.map_err(StoreError::at("write", &path))
}

/// Appends a part to the backup upload at offset `at`; 0 starts a new upload. Returns the current
/// size of the upload. The part is not written if the offset is wrong or the size limit would be
/// exceeded.
///
/// # Errors
/// [`StoreError`]; earlier parts may remain.
pub fn receive(folder: &Path, at: u64, part: &[u8]) -> Result<u64, StoreError> {
    let backups = folder.join(BACKUPS);
    let journal_path = match at {
        0 => create_temp_dir(&backups, RECEIVED)?,
        _ => backup_upload_dir(folder).join(journal::NAME),
    };
    append_part(&journal_path, at, part).map_err(StoreError::at("write", &journal_path))
}

fn append_part(path: &Path, at: u64, part: &[u8]) -> io::Result<u64> {
    let mut options = OpenOptions::new();
    options.append(true).create(at == 0).mode(0o600);
    let mut file = match files::open_regular_file(path, &mut options) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        file => file?,
    };

    let current_len = file.metadata()?.len();
    if current_len != at || at + part.len() as u64 > RECEIVED_BYTES_MAX {
        return Ok(current_len);
    }
    file.write_all(part)?;
    Ok(at + part.len() as u64)
}

/// An upload that is kept in memory, because it can hold decrypted secrets and private keys.
#[derive(Debug)]
pub struct Upload(File);

impl Upload {
    /// Creates an empty upload.
    pub fn new() -> Result<Self, StoreError> {
        let file = memfd_create("backup", MemfdFlags::CLOEXEC).map_err(io::Error::from);
        file.map(|bytes| Self(bytes.into())).map_err(StoreError::at("create", Path::new(UPLOAD)))
    }

    /// Appends a part at offset `at`, and returns the size of the upload. The part is not written if
    /// the offset is wrong or the size limit would be exceeded.
    pub fn append(&self, at: u64, part: &[u8]) -> Result<u64, StoreError> {
        let path = Path::new(UPLOAD);
        let size = self.0.metadata().map_err(StoreError::at("write", path))?.len();
        let end = at.saturating_add(part.len() as u64);
        if size != at || end > RECEIVED_BYTES_MAX {
            return Ok(size);
        }
        self.0.write_all_at(part, at).map_err(StoreError::at("write", path))?;
        Ok(end)
    }

    /// Reads the backup.
    pub fn read(&self) -> Result<Backup, BackupReadError> {
        let file = self
            .0
            .try_clone()
            .map_err(|error| BackupReadError::Failed { path: UPLOAD.into(), error })?;
        Backup::read_file(file, Path::new(UPLOAD))
    }

    /// Writes the backup to [`backup_upload_dir`], without the node's metadata, which has the private
    /// keys and the decrypted secrets. A journal of format 0 has neither.
    pub fn save_stripped(mut self, folder: &Path) -> Result<(), StoreError> {
        let path = create_temp_dir(&folder.join(BACKUPS), RECEIVED)?;
        if !format_0::is_journal(&self.0) {
            return copy_journal_filtered(
                &self.0,
                &path,
                None,
                |name| name == CREATED_AT,
                &BTreeMap::new(),
            );
        }
        self.copy_to(&path).map_err(StoreError::at("write", &path))
    }

    fn copy_to(&mut self, path: &Path) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        self.0.rewind()?;
        io::copy(&mut self.0, &mut file)?;
        file.sync_all()
    }
}

/// Returns the directory of the backup upload.
pub fn backup_upload_dir(folder: &Path) -> PathBuf {
    folder.join(BACKUPS).join(RECEIVED)
}

/// Moves the uploaded backup into the data directory's backups under `name`, and returns its
/// directory.
///
/// # Errors
/// [`StoreError`]; the upload then stays where it is.
pub fn keep_received(folder: &Path, name: &str) -> Result<PathBuf, StoreError> {
    archive::move_dir_to_backups(&backup_upload_dir(folder), &folder.join(BACKUPS), name)
}

/// Deletes the uploaded backup.
pub fn forget_received(folder: &Path) {
    remove_temp_dir(&backup_upload_dir(folder).join(journal::NAME));
}

/// Removes the temporary copies and partial uploads that a crash left behind.
pub(super) fn remove_temp_dirs(folder: &Path) {
    for name in [COPY, FILTERED, TRANSFORMED, RECEIVED, RESTORING] {
        remove_temp_dir(&folder.join(BACKUPS).join(name).join(journal::NAME));
    }
}

/// Creates an empty directory `name` among the backups, and returns the path for a journal in it.
fn create_temp_dir(backups: &Path, name: &str) -> Result<PathBuf, StoreError> {
    archive::ensure_backup_dir(backups)?;
    let folder = backups.join(name);
    archive::recreate_dir(&folder).map_err(StoreError::at("create", &folder))?;
    Ok(folder.join(journal::NAME))
}

fn open_for_reading(journal_path: &Path) -> Result<File, StoreError> {
    files::open_for_reading(journal_path).map_err(StoreError::at("open", journal_path))
}

/// Removes a directory created by [`create_temp_dir`], if it exists. If that fails, the next use of the name
/// removes it.
fn remove_temp_dir(journal_path: &Path) {
    if let Some(folder) = journal_path.parent()
        && let Err(error) = fs::remove_dir_all(folder)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, folder = %folder.display(), "a copy could not be removed");
    }
}

/// The source of a value for the new file: a location in the old file, or memory.
enum BackupValueSource {
    InFile(ValueLocation),
    InMemory(Value),
}

/// Copies the journal `from` to a new file, keeping the replica and only the metadata whose names
/// satisfy `keep_meta`. `extra_meta` is added. The new file's owner is `node`, or else the owner of
/// `from`.
fn copy_journal_filtered(
    from: &File,
    to: &Path,
    node: Option<NodeId>,
    keep_meta: impl Fn(&str) -> bool,
    extra_meta: &BTreeMap<String, Vec<u8>>,
) -> Result<(), StoreError> {
    let scanned = from.metadata().and_then(|found| {
        scan_journal(from, found.len(), |_, located| BackupValueSource::InFile(located))
    });
    let replay = scanned.map_err(StoreError::at("copy into", to))?.replay;
    let mut contents = replay.contents;
    let node = node.or(contents.owner).unwrap_or(NodeId([0; 32]));
    contents.meta.retain(|name, _| keep_meta(name));
    let extra_meta = extra_meta
        .iter()
        .map(|(name, value)| (name.clone(), BackupValueSource::InMemory(value[..].into())));
    contents.meta.extend(extra_meta);
    journal::write_journal_file(to, &node, replay.commit, &contents, |source| match source {
        BackupValueSource::InMemory(value) => Ok(value.clone()),
        BackupValueSource::InFile(located) => located.read_from(from),
    })
}

/// Opens a user-supplied path without blocking, since a FIFO would otherwise hang the reader.
fn open_nonblocking(path: &Path) -> io::Result<File> {
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(flags).open(path)
}

#[cfg(test)]
mod tests {
    use super::super::{DataDir, Folder, Write};
    use super::*;
    use crate::tests::suite::{
        change_bytes, flip_bit_in_file, open_data_dir, open_or_create_journal as on, put_change_op,
    };

    /// Returns a backup of a journal with two changes and one secret metadata value.
    fn sample_backup_bytes(folder: &Path, key: Option<&Keypair>) -> Vec<u8> {
        let mut disk = on(folder);
        let secret = Write::Meta { name: "web", value: b"a key".into() };
        disk.commit(&[put_change_op(1, 1), put_change_op(1, 2), secret]).unwrap();
        let backups = folder.join(BACKUPS);
        let copy = copy_to_temp_file(&mut disk, &backups).unwrap();
        let node = key.map_or(NodeId([7; 32]), Keypair::node_id);
        let file = build_backup(&copy, &backups, &node, key, "now").unwrap();
        assert_eq!(fs::read_dir(&backups).unwrap().count(), 0, "nothing is left behind");
        let mut bytes = vec![0; file.metadata().unwrap().len().try_into().unwrap()];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    }

    #[test]
    fn backup_omits_node_secrets_by_default() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, sample_backup_bytes(dir.path(), None)).unwrap();
        let found = Backup::read(&path).unwrap();
        assert_eq!((found.damage, found.node), (None, Some(NodeId([7; 32]))));
        assert_eq!(found.image.changes.len(), 2);
        assert_eq!((found.image.meta.len(), found.made.as_deref()), (0, Some("now")));
        assert!(found.key.is_none());
        assert!(!fs::read(&path).unwrap().windows(5).any(|bytes| bytes == b"a key"));
    }

    /// A backup of a damaged journal would silently lack the corrupt change, so creating it must
    /// fail.
    #[test]
    fn backup_of_damaged_journal_is_refused() {
        for (lost, is_rewritten) in [(1, false), (1, true), (2, false)] {
            let dir = tempfile::tempdir().unwrap();
            let backups = dir.path().join(BACKUPS);
            let mut disk = on(dir.path());
            disk.commit(&[put_change_op(1, 1)]).unwrap();
            disk.commit(&[put_change_op(1, 2)]).unwrap();
            flip_bit_in_file(&dir.path().join("journal"), &change_bytes(1, lost));
            if is_rewritten {
                disk.compact().unwrap();
            }

            let refused = copy_to_temp_file(&mut disk, &backups).unwrap_err();

            assert!(matches!(refused, StoreError::Damaged(_)), "{refused}");
            assert!(refused.remedy().contains("Restart the agent"));
            assert_eq!(fs::read_dir(&backups).unwrap().count(), 0, "nothing is left behind");
            archive::archive_replica(&mut disk, &backups, "left")
                .expect("a node can leave all the same");
            disk.commit(&[put_change_op(2, 1)]).unwrap();
            copy_to_temp_file(&mut disk, &backups)
                .expect("what was lost was of the Data Center before");
        }
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let key = Keypair::from_seed([3; 32]);
        let whole = sample_backup_bytes(dir.path(), Some(&key));
        let is_whole = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            Backup::read(&path).is_ok_and(|backup| backup.damage.is_none())
        };
        assert!(is_whole(&whole));
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1 << (at % 8);
            assert!(!is_whole(&flipped), "byte {at}");
            assert!(!is_whole(&whole[..at]), "{at} bytes");
        }
        let longer = [&whole[..], b"x"].concat();
        assert!(!is_whole(&longer));
    }

    #[test]
    fn identity_restore_installs_the_backups_node() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let key = Keypair::from_seed([3; 32]);
        fs::write(&path, sample_backup_bytes(dir.path(), Some(&key))).unwrap();
        let there = tempfile::tempdir().unwrap();
        let found = Backup::read(&path).unwrap();
        let folder = std::sync::Arc::new(Folder::open(there.path()).unwrap());
        let extra_meta = [("told".to_owned(), b"x".into())].into();
        assert!(
            DataDir::restore_identity(&folder, "reset", &found, &extra_meta).unwrap().is_none()
        );
        let home = DataDir::open(folder).unwrap();
        assert_eq!(home.key.node_id(), key.node_id());
        assert_eq!((home.image.changes.len(), home.is_behind), (2, false));
        let names: Vec<_> = home.image.meta.keys().map(String::as_str).collect();
        assert_eq!(names, ["told", "web"]);
    }

    /// A restore must write the new files before it archives the old ones. Otherwise a full disk
    /// would leave the host with neither.
    #[test]
    fn failed_restore_leaves_data_dir_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, sample_backup_bytes(dir.path(), Some(&Keypair::from_seed([3; 32]))))
            .unwrap();
        let there = tempfile::tempdir().unwrap();
        let node = open_data_dir(there.path()).key.node_id();
        let folder = loop {
            // The store's thread may still hold the lock.
            if let Ok(folder) = Folder::open(there.path()) {
                break std::sync::Arc::new(folder);
            }
        };
        let mut found = Backup::read(&path).unwrap();
        found.file = OpenOptions::new().append(true).open(&path).unwrap();

        DataDir::restore_identity(&folder, "before", &found, &BTreeMap::new()).unwrap_err();

        assert_eq!(DataDir::open(folder).unwrap().key.node_id(), node);
        assert_eq!(fs::read_dir(there.path().join(BACKUPS)).unwrap().count(), 0);
    }

    #[test]
    fn startup_removes_partial_upload() {
        let dir = tempfile::tempdir().unwrap();
        receive(dir.path(), 0, b"abc").unwrap();
        let _home = open_data_dir(dir.path());
        assert!(!backup_upload_dir(dir.path()).exists());
    }

    #[test]
    fn upload_parts_are_accepted_only_in_order() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(receive(dir.path(), 3, b"x").unwrap(), 0);
        assert_eq!(receive(dir.path(), 0, b"abc").unwrap(), 3);
        assert_eq!(receive(dir.path(), 2, b"xx").unwrap(), 3);
        assert_eq!(receive(dir.path(), 3, b"de").unwrap(), 5);
        let kept = keep_received(dir.path(), "restored").unwrap();
        assert_eq!(fs::read(kept.join("journal")).unwrap(), b"abcde");
        assert_eq!(receive(dir.path(), 0, b"z").unwrap(), 1);
        forget_received(dir.path());
        assert!(!backup_upload_dir(dir.path()).exists());
    }
}
