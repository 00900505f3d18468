//! Opens the data directory and checks that its key and journal belong together.
//!
//! Three files identify the node: `node.key`, the journal (its header and first record), and
//! `node.about`. The journal is authoritative. Startup fails if the key is missing, damaged or
//! another node's, or if the journal is missing or another node's. A lost file is never mistaken
//! for a new directory: the host would become a different node, or a member whose acknowledged
//! changes no other member accepts.
//!
//! In a new directory, the agent writes the key under a temporary name, then the journal, and then
//! renames the key to `node.key`. The presence of either file therefore proves that the other
//! existed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use tracing::warn;

use super::journal::{self, Journal};
use super::key::{self, KeyFile, NewKey};
use super::node_info::{self, NodeInfoFile, NodeInfoState};
use super::owner::{self, RecoveredCluster};
use super::{Backup, Folder, RecoveredState, Store, StoreError, backup, files, format_0};
use crate::backup::archive;

/// An opened data directory with a matching key and journal.
#[derive(Debug)]
pub struct DataDir {
    /// The node's key.
    pub key: Keypair,
    /// The journal, running on its own thread.
    pub store: Store,
    /// The state recovered from the journal, including any damage.
    pub image: RecoveredState,
    /// The contents of `node.about`; `None` if the file is missing, damaged or another node's.
    pub about: Option<NodeInfoFile>,
    /// Whether the journal was truncated and lost acknowledged commits.
    pub is_behind: bool,
    /// The directory's path.
    folder: PathBuf,
}

/// The node data that [`DataDir::archive_node`] archived, and its new location.
#[derive(Debug)]
pub struct ArchivedNodeData {
    /// The node that the directory belonged to, if that could be read.
    pub was: Option<NodeId>,
    /// The backup directory that holds the moved files.
    pub backup: PathBuf,
    /// The new path of the key file, if there was one.
    pub key: Option<PathBuf>,
    /// The journal's contents, if they could be read.
    pub image: Option<RecoveredState>,
}

impl DataDir {
    /// Refuses a data directory of format 0. Unlike [`Folder::open`], this changes nothing in it.
    ///
    /// # Errors
    /// [`StoreError::OlderFormat`].
    pub fn check_format(folder: &Path) -> Result<(), StoreError> {
        match format_0::find_file(folder) {
            Some(file) => Err(StoreError::unsupported_format(folder, file, 0)),
            None => Ok(()),
        }
    }

    /// Opens a data directory, creating a new node if it is empty. Blocks while reading, so call it
    /// only at startup.
    ///
    /// # Errors
    /// [`StoreError`]; the existing key and journal are preserved. Damage is not an error as long
    /// as the directory's node is certain, and is reported in the recovered state.
    pub fn open(folder: Arc<Folder>) -> Result<Self, StoreError> {
        let path = folder.path().to_owned();
        let about = NodeInfoFile::read(&path)?;
        let key = KeyFile::read(&path.join(key::NAME))?;
        let has_journal = path_exists(&path.join(journal::NAME))?;
        if key.is_missing() && !has_journal && about == NodeInfoState::Missing {
            init_node(&folder)?;
            return Self::open(folder);
        }
        Self::check_format(&path)?;
        if !has_journal {
            return Err(missing_journal_error(&path, &key, &about));
        }

        let journal = Journal::open(folder);
        let (mut journal, image) = journal.map_err(|error| {
            error.with_owner(owner::describe_owner(None, key.node_id(), &about))
        })?;
        if journal.owner().is_none()
            && let Some(node) = infer_journal_owner(&image, &key, &about)
        {
            journal.set_owner(node);
        }
        let key = load_journal_owner_key(&path, key, &journal, &image, &about)?;
        let about = match about {
            NodeInfoState::Intact(about) if about.node == key.node_id() => Some(about),
            NodeInfoState::Missing => None,
            NodeInfoState::Intact(_) | NodeInfoState::Damaged => {
                let file = path.join(node_info::NAME);
                let what = "is damaged or belongs to another node; the agent rebuilds it from \
                     node.key and its stored data, so no action is needed";
                warn!("{} {what}", file.display());
                None
            }
        };

        let commits = journal.commit_count();
        let is_behind =
            journal.is_truncated() || about.as_ref().is_some_and(|about| about.commit > commits);
        warn_about_incomplete_commit(&journal, &image, is_behind);
        backup::remove_temp_dirs(&path);
        let store = Store::start(journal, path.join(archive::BACKUPS))?;
        Ok(Self { key, store, image, about, is_behind, folder: path })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.folder
    }

    /// Returns the contents of the readable backups, newest first.
    pub fn backups(&self) -> impl Iterator<Item = RecoveredState> + use<> {
        archive::load_backups(&self.folder.join(archive::BACKUPS))
    }

    /// Returns the startup error for a journal that has lost too much data to be used.
    pub fn data_loss_error(&self, what: &str) -> StoreError {
        let journal = self.folder.join(journal::NAME);
        let about = self.about.clone().map_or(NodeInfoState::Missing, NodeInfoState::Intact);
        let description =
            owner::describe_owner(Some(&self.image), Some(self.key.node_id()), &about);
        let what = format!("{} is damaged: {what}", journal.display());
        StoreError::inconsistent_data_dir(&self.folder, what, RESTORE_JOURNAL_HINT)
            .with_owner(description)
    }

    /// Moves all of the node's files into a backup called `name`, even if they are damaged. The key
    /// file stays in the directory under a new name. If a crash interrupts this, the next call
    /// moves the remaining files.
    pub fn archive_node(folder: &Arc<Folder>, name: &str) -> Result<ArchivedNodeData, StoreError> {
        let path = folder.path();
        let about = NodeInfoFile::read(path).ok();
        let key = KeyFile::read(&path.join(key::NAME)).unwrap_or(KeyFile::Damaged);
        let journal = Journal::open(folder.clone()).ok();
        let (image, journal_owner) = match journal {
            Some((journal, image)) => (Some(image), journal.owner()),
            None => (None, None),
        };
        let about_node = about.as_ref().and_then(NodeInfoState::node_id);
        let was = journal_owner.or(about_node).or(key.node_id());
        let files = [
            journal::NAME,
            journal::TEMP_NAME,
            journal::DAMAGED,
            journal::TORN,
            node_info::NAME,
            node_info::TEMP_NAME,
            key::PENDING_NAME,
        ];
        let backup = archive::move_to_backup(path, name, &files)?;
        let key_path = path.join(key::NAME);
        if path_exists(&key_path)? {
            // The key is hard-linked into the backup if possible, because a copy could fail on a
            // full disk.
            let copied = fs::symlink_metadata(&key_path).and_then(|found| match found.is_file() {
                true => fs::hard_link(&key_path, backup.join(key::NAME))
                    .or_else(|_| fs::copy(&key_path, backup.join(key::NAME)).map(drop)),
                false => Ok(()),
            });
            copied.map_err(StoreError::at("copy", &key_path))?;
        }
        Ok(ArchivedNodeData { was, backup, key: key::archive_current_key(path)?, image })
    }

    /// Restores the backup's node, including its key, into the data directory. Existing data is
    /// archived under `name` and returned. `extra_meta` is added to the journal's metadata.
    ///
    /// # Errors
    /// [`StoreError`]. If the new files could not be written, the directory is unchanged. If they
    /// could not be moved into place, the old data may already be archived, and the call can be
    /// retried.
    ///
    /// # Panics
    /// If the backup has no key.
    pub fn restore_identity(
        folder: &Arc<Folder>,
        name: &str,
        backup: &Backup,
        extra_meta: &BTreeMap<String, Vec<u8>>,
    ) -> Result<Option<ArchivedNodeData>, StoreError> {
        let path = folder.path();
        let mut has_existing = false;
        for file in [key::NAME, key::PENDING_NAME, journal::NAME, node_info::NAME] {
            has_existing |= path_exists(&path.join(file))?;
        }
        let staged = backup.stage_restore(path, extra_meta)?;
        let archived = if has_existing { Some(Self::archive_node(folder, name)?) } else { None };
        staged.move_into_place()?;
        Ok(archived)
    }
}

const RESTORE_JOURNAL_HINT: &str = "Restore the journal from a backup of this host";
const RESTORE_KEY_HINT: &str = "Restore node.key from a backup of this host";

/// Initializes a new node in an empty data directory.
fn init_node(folder: &Folder) -> Result<(), StoreError> {
    let new = NewKey::prepare(folder.path())?;
    Journal::create(folder, &new.node_id())?;
    new.publish().map(drop)
}

/// Returns the key of the journal's owner. Completes a key change that a crash interrupted.
fn load_journal_owner_key(
    path: &Path,
    key_file: KeyFile,
    journal: &Journal,
    image: &RecoveredState,
    about: &NodeInfoState,
) -> Result<Keypair, StoreError> {
    let file = path.join(key::NAME);
    let Some(owner) = journal.owner() else {
        let what =
            "the node ID in it is unreadable, and no other file in the data directory has that ID";
        let description = owner::describe_owner(Some(image), key_file.node_id(), about);
        return Err(journal.damaged_error(what).with_owner(description));
    };
    let pending_path = path.join(key::PENDING_NAME);
    if let Some(key) = key_file.key_for_node(&owner) {
        files::remove_if_exists(&pending_path).map_err(StoreError::at("remove", &pending_path))?;
        return Ok(key.clone());
    }
    if let Some(key) = KeyFile::read(&pending_path)?.key_for_node(&owner) {
        warn!(node = %owner.short(), "a change of this host's key was interrupted, and is completed now");
        key::activate_pending_key(path)?;
        return Ok(key.clone());
    }

    // No key belongs to the journal. If `node.about` agrees with the key, the journal is at fault.
    if let Some(node) = key_file.node_id()
        && about.node_id() == Some(node)
    {
        let what = format!(
            "{} belongs to another node ({}): node.key and node.about belong to {}",
            path.join(journal::NAME).display(),
            owner.short(),
            node.short()
        );
        return Err(StoreError::inconsistent_data_dir(path, what, RESTORE_JOURNAL_HINT)
            .with_owner(owner::describe_owner(None, Some(node), about)));
    }
    let what = match &key_file {
        KeyFile::Missing => format!("{} is missing, although the journal exists", file.display()),
        KeyFile::Intact(key) => format!(
            "{} and the journal belong to different nodes: the key is that of {}, and the journal \
             is that of {}",
            file.display(),
            key.node_id().short(),
            owner.short()
        ),
        _ => format!("{} is damaged: its checksum does not match", file.display()),
    };
    Err(StoreError::inconsistent_data_dir(path, what, RESTORE_KEY_HINT)
        .with_owner(owner::describe_owner(Some(image), Some(owner), about)))
}

fn missing_journal_error(path: &Path, key: &KeyFile, about: &NodeInfoState) -> StoreError {
    let description = owner::describe_owner(None, key.node_id(), about);
    let journal = path.join(journal::NAME);
    let (what, remedy) = match key {
        KeyFile::Missing => (
            format!("node.key and the journal have disappeared from {}", path.display()),
            "Restore both files from a backup of this host",
        ),
        KeyFile::Damaged => (
            format!("{} is missing, and node.key is damaged", journal.display()),
            "Restore both files from a backup of this host",
        ),
        _ => (
            format!("{} is missing, although this node had one", journal.display()),
            RESTORE_JOURNAL_HINT,
        ),
    };
    StoreError::inconsistent_data_dir(path, what, remedy).with_owner(description)
}

/// Infers which node a journal belongs to when its owner record is lost. Returns the node of the
/// key file, provided that `node.about` or the signed changes name that node too.
fn infer_journal_owner(
    image: &RecoveredState,
    key: &KeyFile,
    about: &NodeInfoState,
) -> Option<NodeId> {
    let KeyFile::Intact(key) = key else { return None };
    let node = key.node_id();
    if about.node_id() == Some(node) {
        return Some(node);
    }
    let now = Now { mono: std::time::Duration::ZERO, wall_ms: 0 };
    let clusters = RecoveredCluster::all(image, key, now);
    clusters.iter().any(|cluster| cluster.roster.is_current(&node)).then_some(node)
}

fn path_exists(path: &Path) -> Result<bool, StoreError> {
    files::exists(path).map_err(StoreError::at("look at", path))
}

/// Warns about an incomplete commit at the end of the journal, unless the journal is known to have
/// lost acknowledged commits.
fn warn_about_incomplete_commit(journal: &Journal, image: &RecoveredState, is_behind: bool) {
    let torn = journal.torn_bytes();
    let changes = image.changes.len();
    if torn > 0 && !is_behind {
        warn!(
            "the last {torn} bytes of the journal are an incomplete commit, and are kept as \
             journal.torn; {changes} changes are left. After a power failure or a crash, that \
             commit was never acknowledged and nothing is missing; otherwise the disk lost it, and \
             it is recovered from the other members"
        );
    }
}
