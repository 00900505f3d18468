//! The node's use of its store: named metadata values and the replica of one cluster.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use peerage_crdt::{Commit, Limits, Replica, SignedChange, SignedHead, VersionVector};
use peerage_host::clock::Clock;
use peerage_store::{RecoveredState, Store, StoreError, Write};
use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use tokio::sync::oneshot;
use tracing::error;

use super::Node;
use crate::replica::Disk;

/// Store metadata keys.
pub(super) const META_DATACENTER: &str = "datacenter";
pub(super) const META_NOTICE: &str = "notice";
pub(super) const META_DUPLICATE_IDENTITY: &str = "twin";
pub(super) const META_PAST: &str = "past";

/// Metadata key for a message that says who restored this node's identity from a backup. The entry
/// is deleted once it has been published as an event.
pub(super) const META_RESTORED: &str = "restored";

/// Minimum number of stored changes for which loading uses a second thread. That thread decodes
/// only half of them, because each thread allocates from its own arena and only the first can reuse
/// the memory freed by the raw records.
const PARALLEL_LOAD_MIN: usize = 1024;

/// Adapts the store to the replica's [`Disk`] trait.
#[derive(Clone)]
pub(super) struct StoreDisk {
    pub(super) store: Store,
    pub(super) datacenter: DataCenterId,
    pub(super) key: Keypair,
    pub(super) limits: Limits,
    pub(super) clock: Clock,
}

impl Disk for StoreDisk {
    async fn commit(
        &self,
        commit: &Commit,
        appended: Option<oneshot::Sender<()>>,
    ) -> Result<(), Arc<str>> {
        let writes = commit.ops.iter().cloned().map(Write::Replica).collect::<Vec<_>>();
        let committed = self.store.commit_and_signal(writes, appended).await;
        committed.map_err(|error| Arc::from(error.to_string()))
    }

    async fn reload(&self) -> Result<Replica, Arc<str>> {
        let image = self.store.load().await.map_err(|error| Arc::from(error.to_string()))?;
        Ok(load_replica(self.clone(), image))
    }
}

impl Node {
    pub(super) fn replica_disk(&self, datacenter: DataCenterId) -> StoreDisk {
        StoreDisk {
            store: self.deps.store.clone(),
            datacenter,
            key: self.deps.key.clone(),
            limits: self.limits.clone(),
            clock: self.deps.clock,
        }
    }

    /// The size of the journal on disk, in bytes.
    pub fn journal_bytes(&self) -> u64 {
        self.deps.store.size_bytes()
    }

    /// Rewrites the journal without obsolete records.
    ///
    /// # Errors
    /// [`StoreError`]; committed data is unaffected.
    pub async fn compact_journal(&self) -> Result<(), StoreError> {
        self.deps.store.compact().await
    }
}

/// Loads the replica from the state read from disk. Undecodable changes are skipped, and are
/// recovered from other members later.
pub(super) fn load_replica(disk: StoreDisk, image: RecoveredState) -> Replica {
    let now = disk.clock.now();
    let heads = image.tallies.iter().filter_map(|bytes| SignedHead::decode(bytes).ok());
    let heads: Vec<SignedHead> = heads.collect();

    let mut records = image.changes;
    let mut helper = None;
    if records.len() >= PARALLEL_LOAD_MIN && !disk.clock.is_simulated() {
        let second_half = records.split_off(records.len() / 2);
        helper = Some(thread::spawn(|| Vec::from_iter(decode_changes(second_half))));
    }
    // The iterator is lazy: the helper is joined only after this thread has decoded its own half.
    let from_helper = helper
        .into_iter()
        .flat_map(|helper| helper.join().unwrap_or_else(|panic| resume_unwind(panic)));
    let changes = decode_changes(records).chain(from_helper);

    let vector = VersionVector::from(image.seen);
    Replica::load(disk.datacenter, disk.key, disk.limits, changes, vector, image.floor, now)
        .with_signed_heads(heads)
}

fn decode_changes(changes: Vec<Arc<[u8]>>) -> impl Iterator<Item = SignedChange> {
    changes.into_iter().filter_map(|bytes| {
        SignedChange::decode_trusted(bytes)
            .inspect_err(|error| error!(%error, "a stored change cannot be decoded"))
            .ok()
    })
}
