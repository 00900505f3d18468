//! The size of the journal's records that still count, kept up to date with every commit. Records
//! that were forgotten or overwritten take room that a rewrite of the file gives back.

use std::collections::{BTreeMap, HashMap};
use std::mem;

use peerage_crdt::{Dot, StoreOp, Writer};

use super::Write;
use super::record::HEAD_AND_KEY_MAX;
use super::replay::Contents;

/// The sizes of the records that count. Invariant: `bytes` is their sum.
#[derive(Debug, Default)]
pub(super) struct Live {
    changes: Changes,
    meta: HashMap<String, u64>,
    /// The floor as it was last written whole. The cuts since then take room that is given back.
    floor: u64,
    bytes: u64,
}

/// The sizes of changes. There may be very many, and most are of a few writers, whose ids are kept
/// once.
#[derive(Debug, Default)]
struct Changes(BTreeMap<Writer, BTreeMap<u64, u32>>);

impl Changes {
    fn insert(&mut self, dot: Dot, size: u64) -> Option<u64> {
        let size = u32::try_from(size).expect("a value is bounded by VALUE_BYTES_MAX");
        self.0.entry(dot.writer).or_default().insert(dot.seq, size).map(u64::from)
    }

    fn remove(&mut self, dot: &Dot) -> Option<u64> {
        self.0.get_mut(&dot.writer)?.remove(&dot.seq).map(u64::from)
    }

    fn sum(&self) -> u64 {
        self.0.values().flat_map(BTreeMap::values).copied().map(u64::from).sum()
    }
}

impl Live {
    /// The records that count among those that a scan found. `len` tells how many bytes a value has.
    pub(super) fn of<V>(contents: &Contents<V>, len: impl Fn(&V) -> usize) -> Self {
        let size = |value: &V| (HEAD_AND_KEY_MAX + len(value)) as u64;
        let mut changes = Changes::default();
        for (dot, value) in &contents.changes {
            changes.insert(*dot, size(value));
        }
        let meta: HashMap<_, _> =
            contents.meta.iter().map(|(name, value)| (name.clone(), size(value))).collect();
        let floor = contents.whole_floor().map_or(0, size);
        let bytes = changes.sum() + meta.values().sum::<u64>() + floor;
        Self { changes, meta, floor, bytes }
    }

    /// Notes what was committed.
    pub(super) fn note(&mut self, write: &Write) {
        let size = |len: usize| (HEAD_AND_KEY_MAX + len) as u64;
        let mut put = |dot: Dot, len: usize| (size(len), self.changes.insert(dot, size(len)));
        let (added, gone) = match write {
            Write::Replica(StoreOp::Put(change)) => put(change.dot, change.size_bytes()),
            Write::Replica(StoreOp::Forget(dot)) => (0, self.changes.remove(dot)),
            Write::Replica(StoreOp::Seen(..) | StoreOp::Tally(_) | StoreOp::Cut(_))
            | Write::Mended => (0, None),
            Write::Replica(StoreOp::Floor(floor)) => {
                let size = size(floor.encode().len());
                (size, Some(std::mem::replace(&mut self.floor, size)))
            }
            Write::Meta { name, value } => {
                let size = size(value.len());
                (size, self.meta.insert((*name).to_owned(), size))
            }
            Write::MetaDelete { name } => (0, self.meta.remove(*name)),
            Write::ClearReplica => {
                (0, Some(mem::take(&mut self.changes).sum() + mem::take(&mut self.floor)))
            }
        };
        self.bytes = self.bytes + added - gone.unwrap_or(0);
    }

    /// The sum of all sizes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}
