//! Reads a backup without an agent: its contents, and the parts that a new cluster can import.
//!
//! The signature of every change is verified, as for changes from another node, so tampering is
//! detected.

mod contents;
mod encryption;
mod import;
mod lineage;
mod restore;
mod secrets;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use encryption::encrypt;
pub(crate) use import::Import;
use peerage_access_proto::Access;
use peerage_cluster::roster::Roster;
use peerage_crdt::{Replica, SignedChange};
pub use peerage_store::BackupReadError;
use peerage_store::{self as store, RecoveredCluster, RecoveredState};
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
pub use restore::ClusterRestorePlan;

/// A parsed and verified backup.
#[derive(Debug)]
pub struct Backup {
    /// The raw contents of the backup file.
    pub file: store::Backup,
    /// The cluster's replicated state.
    pub replica: Replica,
    /// The cluster's members at the time of the backup.
    pub roster: Arc<Roster>,
    /// The users and their permissions.
    pub access: Access,
}

/// Why a backup is unusable.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The backup cannot be read.
    #[error(transparent)]
    Unreadable(#[from] BackupReadError),
    /// Part of the backup is damaged or missing.
    #[error("the backup {} is damaged: {damage}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is damaged.
        damage: String,
    },
    /// The backup contains no cluster data.
    #[error("{} contains no cluster data", .0.display())]
    Empty(PathBuf),
}

impl Backup {
    /// Reads a backup file, which must be undamaged, or a node's archive directory, from which any
    /// readable data is used.
    pub fn read(path: &Path) -> Result<Self, BackupError> {
        let backup = Self::of(store::Backup::read(path)?, path)?;
        if path.is_dir() { Ok(backup) } else { backup.require_undamaged(path) }
    }

    /// Verifies and loads an opened backup. `path` is used in errors.
    ///
    /// # Errors
    /// [`BackupError::Empty`].
    pub fn of(mut file: store::Backup, path: &Path) -> Result<Self, BackupError> {
        let total = file.image.changes.len();
        if file.format() != 0 {
            file.image.changes.retain(|bytes| SignedChange::verify(bytes.clone()).is_ok());
        }
        let altered = total - file.image.changes.len();
        if altered > 0 && file.damage.is_none() {
            file.damage = Some(format!("{altered} changes have invalid signatures"));
        }
        // Loading a replica requires a key pair. A dummy one is enough, because nothing is signed
        // here.
        let reader = Keypair::from_seed([0; 32]);
        let RecoveredCluster { replica, roster } = load_cluster(&file.image, &reader)
            .ok_or_else(|| BackupError::Empty(path.to_owned()))?;
        let access = Access::of(&replica);
        Ok(Self { file, replica, roster: Arc::new(roster), access })
    }

    /// Returns the backup if it is undamaged.
    ///
    /// # Errors
    /// [`BackupError::Damaged`].
    pub fn require_undamaged(self, path: &Path) -> Result<Self, BackupError> {
        match self.file.damage {
            None => Ok(self),
            Some(damage) => Err(BackupError::Damaged { path: path.to_owned(), damage }),
        }
    }
}

/// Loads the cluster that has the most data in `image`, as the node with this key.
fn load_cluster(image: &RecoveredState, key: &Keypair) -> Option<RecoveredCluster> {
    let now = Now { mono: Duration::ZERO, wall_ms: 0 };
    RecoveredCluster::all(image, key, now).into_iter().max_by_key(|cluster| cluster.replica.bytes())
}
