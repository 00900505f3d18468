//! The node's key file, which holds its identity.
//!
//! The file is a few lines of text: the Ed25519 seed, the node id, and a checksum over both, so
//! that a bit flip never yields a different node. If other users can read the file, opening the
//! data directory tightens its permissions with a warning rather than failing, since the directory
//! itself is ours.
//!
//! The journal also names its node, and determines which key is valid. A new key is therefore
//! written under a temporary name ([`NewKey`]), then the journal is rebound to the new node, and
//! then the key is renamed. After a crash, the next start completes the change.

use std::io;
use std::path::{Path, PathBuf};

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use data_encoding::HEXLOWER;
use peerage_base::atomic_file::{Replacement, rename_durably};
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;

use super::header::FORMAT;
use super::{StoreError, files};

/// The file name in the data directory.
pub(super) const NAME: &str = "node.key";

/// File name of a new key until the journal has been assigned to the new node id.
pub(super) const PENDING_NAME: &str = "node.key.new";

/// The temporary file name used while a new key is written.
const PARTIAL: &str = "node.key.part";

/// The file name of a replaced key; further ones are `node.key.old-2` and so on.
const OLD_NAME: &str = "node.key.old";

/// Maximum number of replaced keys that are kept.
const OLD_KEYS_MAX: usize = 1000;

#[derive(Debug)]
pub(super) enum KeyFile {
    Missing,
    /// The checksum is wrong, or the file is not a key.
    Damaged,
    Intact(Box<Keypair>),
}

impl KeyFile {
    /// Reads and classifies the key file at `path`.
    pub(super) fn read(path: &Path) -> Result<Self, StoreError> {
        let bytes = files::read_small_file(path).map_err(StoreError::at("read", path))?;
        Ok(match bytes {
            None => Self::Missing,
            Some(bytes) => match parse_key(&bytes) {
                Some(key) => Self::Intact(Box::new(key)),
                None => Self::Damaged,
            },
        })
    }

    /// Returns the key if it is intact and belongs to `node`.
    pub(super) fn key_for_node(&self, node: &NodeId) -> Option<&Keypair> {
        match self {
            Self::Intact(key) if key.node_id() == *node => Some(key),
            _ => None,
        }
    }

    pub(super) fn node_id(&self) -> Option<NodeId> {
        match self {
            Self::Intact(key) => Some(key.node_id()),
            _ => None,
        }
    }

    pub(super) fn is_missing(&self) -> bool {
        matches!(self, Self::Missing)
    }
}

/// A new key that is on disk but not yet under its final name.
#[derive(Debug)]
pub struct NewKey {
    key: Keypair,
    folder: PathBuf,
}

impl NewKey {
    /// Generates a key and writes it beside the current one. The directory must be locked.
    ///
    /// # Errors
    /// [`StoreError`]; the current key is unchanged.
    pub fn prepare(folder: &Path) -> Result<Self, StoreError> {
        let mut seed = [0; 32];
        SystemRandom::new().fill(&mut seed).map_err(|_| {
            let error = io::Error::other("cannot get random bytes from the operating system");
            StoreError::from_io("create", &folder.join(PENDING_NAME), &error)
        })?;
        let key = Keypair::from_seed(seed);
        write_pending_key(folder, &key)?;
        Ok(Self { key, folder: folder.to_owned() })
    }

    /// Returns the node id of the new key.
    pub fn node_id(&self) -> NodeId {
        self.key.node_id()
    }

    /// Renames the key file to its final name. Call it after the journal has been assigned to the
    /// key's node. Returns the key, and the path at which the previous key is kept.
    ///
    /// # Errors
    /// [`StoreError`]; the next start then completes the change.
    pub fn publish(self) -> Result<(Keypair, Option<PathBuf>), StoreError> {
        let old_key_path = activate_pending_key(&self.folder)?;
        Ok((self.key, old_key_path))
    }
}

/// Writes a key beside the current one, for [`publish`] to rename.
pub(super) fn write_pending_key(folder: &Path, key: &Keypair) -> Result<(), StoreError> {
    let path = folder.join(PENDING_NAME);
    Replacement::new(&path)
        .temp_path(folder.join(PARTIAL))
        .write(serialize_key(key).as_bytes())
        .map_err(StoreError::at("create", &path))
}

/// Renames the new key to its final name. The previous key is kept permanently under another name.
pub(super) fn activate_pending_key(folder: &Path) -> Result<Option<PathBuf>, StoreError> {
    let path = folder.join(NAME);
    let pending_path = folder.join(PENDING_NAME);
    let old_key_path = archive_current_key(folder)?;
    rename_durably(&pending_path, &path).map_err(StoreError::at("create", &path))?;
    Ok(old_key_path)
}

/// Moves the key file, whatever its contents, to the first unused name for a replaced key.
pub(super) fn archive_current_key(folder: &Path) -> Result<Option<PathBuf>, StoreError> {
    let path = folder.join(NAME);
    if !files::exists(&path).map_err(StoreError::at("keep", &path))? {
        return Ok(None);
    }
    for number in 1..=OLD_KEYS_MAX {
        let suffix = if number == 1 { String::new() } else { format!("-{number}") };
        let old_key_path = folder.join(format!("{OLD_NAME}{suffix}"));
        if !files::exists(&old_key_path).map_err(StoreError::at("keep", &path))? {
            rename_durably(&path, &old_key_path).map_err(StoreError::at("keep", &path))?;
            return Ok(Some(old_key_path));
        }
    }
    let full = io::Error::other(format!(
        "the limit of {OLD_KEYS_MAX} old keys in its directory is reached: remove some"
    ));
    Err(StoreError::from_io("replace", &path, &full))
}

pub(super) fn serialize_key(key: &Keypair) -> String {
    let seed = HEXLOWER.encode(&key.seed());
    let node = key.node_id();
    files::with_checksum(
        NAME,
        &format!("peerage node key, format {FORMAT}\nseed {seed}\nnode {node}\n"),
    )
}

/// Parses a key file, or returns `None` if its checksum is wrong.
pub(super) fn parse_key(bytes: &[u8]) -> Option<Keypair> {
    let text = files::verify_checksum(NAME, bytes)?;
    let seed = text.lines().find_map(|line| line.strip_prefix("seed "))?;
    let seed = HEXLOWER.decode(seed.as_bytes()).ok()?.try_into().ok()?;
    Some(Keypair::from_seed(seed))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::super::Folder;
    use super::*;

    #[test]
    fn new_key_is_private_and_inactive_until_published() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open(dir.path()).unwrap();
        fs::write(dir.path().join(PARTIAL), "half").unwrap();
        let new_key = NewKey::prepare(folder.path()).unwrap();
        assert!(KeyFile::read(&dir.path().join(NAME)).unwrap().is_missing());
        let (key, kept) = new_key.publish().unwrap();
        assert_eq!(kept, None);
        let found = KeyFile::read(&dir.path().join(NAME)).unwrap();
        assert_eq!(found.key_for_node(&key.node_id()).unwrap().seed(), key.seed());
        assert_eq!(fs::metadata(dir.path().join(NAME)).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "the lock and the key");
    }

    /// A second identity change must not overwrite the only copy of the first key.
    #[test]
    fn every_replaced_key_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open(dir.path()).unwrap();
        let (mut key, _) = NewKey::prepare(folder.path()).unwrap().publish().unwrap();
        let mut kept = Vec::new();
        for _ in 0..3 {
            let (new, old) = NewKey::prepare(folder.path()).unwrap().publish().unwrap();
            let old = old.unwrap();
            assert_eq!(fs::metadata(&old).unwrap().mode() & 0o777, 0o600);
            kept.push((old, std::mem::replace(&mut key, new)));
        }
        for (path, key) in &kept {
            let found = KeyFile::read(path).unwrap();
            assert!(found.key_for_node(&key.node_id()).is_some(), "{}", path.display());
        }
    }

    /// A bit flip in the file must not yield a different identity.
    #[test]
    fn bit_flips_and_truncation_never_yield_another_key() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open(dir.path()).unwrap();
        NewKey::prepare(folder.path()).unwrap().publish().unwrap();
        let path = dir.path().join(NAME);
        let whole = fs::read(&path).unwrap();
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(parse_key(&bytes).is_none(), "bit {bit}");
        }
        assert!((0..whole.len()).all(|len| parse_key(&whole[..len]).is_none()));
    }
}
