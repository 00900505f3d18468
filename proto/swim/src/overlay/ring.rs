//! The ring of members, ordered by node ID and wrapping around at the end.

use std::collections::BTreeSet;
use std::sync::Arc;

use peerage_types::id::NodeId;

/// A member's zero-based position on a [`Ring`]. It changes when the roster changes.
pub type RingIndex = usize;

/// A direction on a ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// Towards higher ids.
    After,
    /// Towards lower ids.
    Before,
}

/// The sorted IDs of all members. Clones share the data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ring {
    ids: Arc<[NodeId]>,
    /// A lookup index. The ID space is divided into as many equal buckets as there are members;
    /// this holds the first ring index of each bucket, and the end of the last.
    buckets: Arc<[u32]>,
}

impl FromIterator<NodeId> for Ring {
    fn from_iter<I: IntoIterator<Item = NodeId>>(members: I) -> Self {
        let ids: Arc<[NodeId]> = BTreeSet::from_iter(members).into_iter().collect();
        let first_of =
            |bucket| ids.partition_point(|id| bucket_of_id(id, ids.len()) < bucket) as u32;
        Self { buckets: (0..=ids.len().max(1)).map(first_of).collect(), ids }
    }
}

impl Ring {
    /// Returns the IDs in ring order.
    pub fn ids(&self) -> &[NodeId] {
        &self.ids
    }

    /// Returns a member's ring index. IDs are public keys and thus evenly distributed, so this
    /// takes constant time.
    pub fn index_of(&self, node: &NodeId) -> Option<RingIndex> {
        let bucket = bucket_of_id(node, self.ids.len());
        let first = self.buckets[bucket] as usize;
        let end = self.buckets[bucket + 1] as usize;
        self.ids[first..end].binary_search(node).ok().map(|offset| first + offset)
    }

    /// Returns the ring with `node` added if necessary, and that node's index.
    pub fn with_node(self, node: NodeId) -> (Self, RingIndex) {
        match self.index_of(&node) {
            Some(index) => (self, index),
            None => self.ids.iter().copied().chain([node]).collect::<Self>().with_node(node),
        }
    }

    /// Iterates over all indexes except `from` in one direction, nearest first.
    pub fn around(&self, from: RingIndex, side: Side) -> impl Iterator<Item = RingIndex> + use<> {
        let len = self.ids.len();
        (1..len).map(move |steps| match side {
            Side::After => (from + steps) % len,
            Side::Before => (from + len - steps) % len,
        })
    }

    /// Returns the number of steps from one index to another in the given direction.
    pub fn distance(&self, from: RingIndex, to: RingIndex, side: Side) -> usize {
        let (from, to) = if side == Side::After { (from, to) } else { (to, from) };
        if to >= from { to - from } else { to + self.ids.len() - from }
    }
}

/// Returns the first 64 bits of an ID.
pub(crate) fn leading_bits(node: &NodeId) -> u64 {
    let (start, _) = node.as_bytes().split_first_chunk().expect("an id has 32 bytes");
    u64::from_be_bytes(*start)
}

/// The SplitMix64 finalizer, which maps similar numbers to unrelated ones (Steele, Lea, Flood:
/// "Fast Splittable Pseudorandom Number Generators", 2014). It is not a cryptographic hash.
pub(crate) fn mix64(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// Scales the first 64 bits of an ID to `0..bucket_count`, which keeps the order of the IDs.
fn bucket_of_id(node: &NodeId, bucket_count: usize) -> usize {
    ((u128::from(leading_bits(node)) * bucket_count as u128) >> 64) as usize
}
