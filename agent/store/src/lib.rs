//! Durable storage, from which an agent recovers its in-memory state after a restart.
//!
//! A [`Store`] guarantees that an acknowledged commit survives a kill or power failure, and that
//! the writes of a commit apply atomically and in order. Callers that queue while a commit runs
//! share the next one and its single `fdatasync` (group commit). An idle store writes nothing, and
//! a second agent on the same data directory is refused.
//!
//! The backend is a [`Disk`]: a [`Journal`] file in production, or a [`MemoryDisk`] in tests and
//! simulation. The journal is custom because neither library that we measured meets the targets for
//! a single write: redb 4 writes 30 KB for 600 bytes, and fjall 3 refuses to open after a power
//! failure tears the last batch within a large value. An agent that holds everything in memory
//! needs only an ordered log on disk, not an index.

mod backup;
mod data_dir;
mod error;
mod files;
mod folder;
mod format_0;
mod header;
mod journal;
mod key;
mod live_bytes;
mod memory;
mod node_info;
mod owner;
mod record;
mod replay;
mod scan;
mod snapshot;
mod writer;

#[cfg(any(test, feature = "test-util"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::path::Path;

pub use backup::{
    Backup, BackupReadError, Upload, backup_upload_dir, forget_received, keep_received, receive,
};
pub use data_dir::{ArchivedNodeData, DataDir};
pub use error::{Failure, StoreError};
pub use folder::Folder;
pub use journal::Journal;
pub use key::NewKey;
pub use memory::MemoryDisk;
pub use node_info::{Label, NodeInfoFile};
pub use owner::RecoveredCluster;
use peerage_crdt::StoreOp;
use peerage_types::id::NodeId;
pub use record::{META_NAME_BYTES_MAX, VALUE_BYTES_MAX};
pub use snapshot::{Damage, RecoveredState, Report};
pub use writer::{DiskOwner, GROUP_BYTES_MAX, Health, Store};

pub use self::backup::archive::BACKUPS_MAX;

/// One write operation within a commit.
#[derive(Debug, Clone)]
pub enum Write {
    /// An update to the stored CRDT replica. For version-vector entries (`Seen`), the last write
    /// wins even if its sequence number is lower.
    Replica(StoreOp),
    /// Set a metadata value, replacing any previous one.
    Meta {
        /// The metadata key, at most [`META_NAME_BYTES_MAX`] bytes long.
        name: &'static str,
        /// The value to store, at most [`VALUE_BYTES_MAX`] bytes long.
        value: Vec<u8>,
    },
    /// Delete a metadata value.
    MetaDelete {
        /// The name. Deleting a name that holds no value does nothing.
        name: &'static str,
    },
    /// Discard all changes and the version vector. Metadata is kept.
    ClearReplica,
    /// Mark all damage found so far as repaired, so that later loads no longer report it.
    Repaired,
}

/// The storage backend of a [`Store`]. It is used by one owner, on one thread.
pub trait Disk: Send + 'static {
    /// Returns the state after the last commit.
    ///
    /// # Errors
    /// [`StoreError`] if the disk cannot be read. Damaged records are not an error: they are
    /// omitted from the result and reported in it.
    fn load(&mut self) -> Result<RecoveredState, StoreError>;

    /// Makes the writes durable, atomically and in order. An empty commit does no I/O.
    ///
    /// # Errors
    /// [`StoreError`]. After the next start, either all of the writes are present or none. A disk
    /// that cannot determine what was persisted fails every later commit with the same error.
    fn commit(&mut self, writes: &[Write]) -> Result<(), StoreError> {
        self.append(writes)?;
        self.sync()
    }

    /// Does the first half of a commit, after which only a power failure or a failed
    /// [`sync`](Self::sync) loses it. A full disk normally fails here.
    ///
    /// # Errors
    /// As for [`commit`](Self::commit).
    fn append(&mut self, writes: &[Write]) -> Result<(), StoreError>;

    /// Makes the appended commit durable. It must be the next call after [`append`](Self::append).
    ///
    /// # Errors
    /// As for [`commit`](Self::commit).
    fn sync(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Reads everything back and verifies every checksum. Writes nothing.
    ///
    /// # Errors
    /// [`StoreError`] if the disk cannot be read.
    fn check(&mut self) -> Result<Report, StoreError>;

    /// Durably copies the contents into a new [`Journal`] file. Returns the committed data that is
    /// missing from the copy because it is damaged.
    ///
    /// # Errors
    /// [`StoreError`]; a partial file may remain.
    fn copy_to(&mut self, path: &Path) -> Result<Damage, StoreError>;

    /// Compacts the storage if enough space can be reclaimed. Called after commits, when no caller
    /// is waiting.
    ///
    /// # Errors
    /// [`StoreError`]; committed data is unaffected.
    fn tidy(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Reclaims the space of all superseded records.
    ///
    /// # Errors
    /// [`StoreError`]; committed data is unaffected.
    fn compact(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns the size on disk, in bytes.
    fn size_bytes(&self) -> u64;

    /// Records which node the contents belong to, in a separate file. Optional for backends without
    /// a data directory.
    ///
    /// # Errors
    /// [`StoreError`]; the previous label may remain.
    fn label(&mut self, _label: &Label) -> Result<(), StoreError> {
        Ok(())
    }

    /// Durably transfers ownership of the contents to another node.
    ///
    /// # Errors
    /// [`StoreError`]; the owner after the next start is then unknown.
    fn rebind(&mut self, _node: &NodeId) -> Result<(), StoreError> {
        Ok(())
    }

    /// Writes a clean-shutdown marker. If an earlier commit later turns out to be unreadable, the
    /// marker shows that it is corrupt and was not merely interrupted.
    ///
    /// # Errors
    /// [`StoreError`]; no data is lost.
    fn close(&mut self) -> Result<(), StoreError> {
        Ok(())
    }
}
