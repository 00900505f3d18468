//! Tracks the size of the journal's live records on every commit. Deleted and overwritten records
//! take space that compaction reclaims.

use std::collections::{BTreeMap, HashMap};
use std::mem;

use peerage_crdt::{Dot, StoreOp, Writer};

use super::Write;
use super::record::HEAD_AND_KEY_MAX;
use super::replay::JournalContents;

fn record_size(value_len: usize) -> u64 {
    (HEAD_AND_KEY_MAX + value_len) as u64
}

/// The sizes of the live records. Invariant: `bytes` is their sum.
#[derive(Debug, Default)]
pub(super) struct LiveBytes {
    changes: ChangeSizes,
    meta: HashMap<String, u64>,
    /// The size of the last record that holds the whole garbage-collection watermark. Incremental
    /// updates to the watermark are not counted, since compaction merges them.
    watermark_bytes: u64,
    bytes: u64,
}

/// The size of each change, by writer and sequence number. Grouping by writer saves memory, since
/// there are many changes but few writers.
#[derive(Debug, Default)]
struct ChangeSizes(BTreeMap<Writer, BTreeMap<u64, u32>>);

impl ChangeSizes {
    fn insert(&mut self, dot: Dot, size: u64) -> Option<u64> {
        let size = u32::try_from(size).expect("a value is bounded by VALUE_BYTES_MAX");
        self.0.entry(dot.writer).or_default().insert(dot.seq, size).map(u64::from)
    }

    fn remove(&mut self, dot: &Dot) -> Option<u64> {
        self.0.get_mut(&dot.writer)?.remove(&dot.seq).map(u64::from)
    }

    fn total_bytes(&self) -> u64 {
        self.0.values().flat_map(BTreeMap::values).copied().map(u64::from).sum()
    }
}

impl LiveBytes {
    /// Computes the live sizes from scanned contents. `len` returns the length of a value.
    pub(super) fn from_contents<V>(
        contents: &JournalContents<V>,
        len: impl Fn(&V) -> usize,
    ) -> Self {
        let mut changes = ChangeSizes::default();
        for (dot, value) in &contents.changes {
            changes.insert(*dot, record_size(len(value)));
        }
        let meta: HashMap<_, _> = contents
            .meta
            .iter()
            .map(|(name, value)| (name.clone(), record_size(len(value))))
            .collect();
        let floor = contents.watermark_record().map_or(0, |value| record_size(len(value)));
        let bytes = changes.total_bytes() + meta.values().sum::<u64>() + floor;
        Self { changes, meta, watermark_bytes: floor, bytes }
    }

    /// Accounts for a committed write.
    pub(super) fn record_write(&mut self, write: &Write) {
        let (added, removed) = match write {
            Write::Replica(StoreOp::Put(change)) => {
                let size = record_size(change.size_bytes());
                (size, self.changes.insert(change.dot, size))
            }
            Write::Replica(StoreOp::Forget(dot)) => (0, self.changes.remove(dot)),
            Write::Replica(StoreOp::Seen(..) | StoreOp::Tally(_) | StoreOp::Cut(_))
            | Write::Repaired => (0, None),
            Write::Replica(StoreOp::Floor(floor)) => {
                let size = record_size(floor.encode().len());
                (size, Some(std::mem::replace(&mut self.watermark_bytes, size)))
            }
            Write::Meta { name, value } => {
                let size = record_size(value.len());
                (size, self.meta.insert((*name).to_owned(), size))
            }
            Write::MetaDelete { name } => (0, self.meta.remove(*name)),
            Write::ClearReplica => {
                let change_bytes = mem::take(&mut self.changes).total_bytes();
                (0, Some(change_bytes + mem::take(&mut self.watermark_bytes)))
            }
        };
        self.bytes = self.bytes + added - removed.unwrap_or(0);
    }

    /// Returns the total size of the live records, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}
