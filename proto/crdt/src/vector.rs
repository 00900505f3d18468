//! Version vectors (Parker et al., 1983): for each writer, the sequence number up to which its
//! changes were seen.
//!
//! A writer is a node *and* an incarnation, which is chosen at random on a process's first write. A
//! host whose disk is rolled back writes under a new incarnation, so it never reuses a sequence
//! number that others have already seen.

use std::cell::RefCell;
use std::fmt;

use peerage_types::codec;
use peerage_types::hash::sha256;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};

use super::intern::InternCache;
use super::small_map::{Iter, SmallMap};

/// The highest accepted sequence number. At a million changes per second it takes two thousand
/// years to reach, and `SEQ_MAX + 1` does not overflow.
pub(super) const SEQ_MAX: u64 = 1 << 56;

/// One process that writes on behalf of a node. It numbers its changes from 1, without gaps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Writer {
    /// The node whose key signs the changes.
    #[serde(rename = "n")]
    pub node: NodeId,
    /// A random ID for each process that writes. See [`Writer::tagged_incarnation`].
    #[serde(rename = "i")]
    pub incarnation: u64,
}

thread_local! {
    /// Cache of writer fingerprints, because one merge needs the same hash several times.
    static FINGERPRINTS: RefCell<InternCache<(Writer, u64)>> = const { RefCell::new(InternCache::new()) };
}

/// Mask for the low 20 bits of a writer's incarnation. Since version 0.2 these bits hold
/// [`VERSION_TAG`].
const VERSION_MASK: u64 = 0xf_ffff;
const VERSION_TAG: u64 = 0xa_9d02;

impl Writer {
    /// Returns a writer incarnation made of 44 bits of `random` and a 20-bit version tag, as in a
    /// UUID. The tag shows that a change was written by version 0.2 or later, while keeping the
    /// format readable by version 0.1.
    pub const fn tagged_incarnation(random: u64) -> u64 {
        random & !VERSION_MASK | VERSION_TAG
    }

    /// Returns whether this writer runs version 0.1, judging by the missing version tag in its
    /// incarnation. One in 2^20 such writers has the tag by chance and is misjudged.
    pub const fn is_legacy(&self) -> bool {
        self.incarnation & VERSION_MASK != VERSION_TAG
    }

    /// Returns a 64-bit hash of this writer, which the GC watermark stores in place of the full ID.
    /// It is infeasible to construct another writer with the same hash.
    pub(super) fn fingerprint(&self) -> u64 {
        let (_, fingerprint) = FINGERPRINTS.with_borrow_mut(|cache| {
            cache.get_or_insert(
                |(cached, _)| cached == self,
                || (*self, u64::from_be_bytes(short_hash(self))),
            )
        });
        fingerprint
    }
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}~{:04x}", self.node.short(), self.incarnation >> 48)
    }
}

/// The unique ID of a change: its writer and sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The writer of the change.
    #[serde(rename = "w")]
    pub writer: Writer,
    /// The sequence number within that writer, starting at 1.
    #[serde(rename = "q")]
    pub seq: u64,
}

impl Dot {
    /// Returns whether seeing this change implies having seen `other`: both have the same writer,
    /// and `other` is not later.
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.writer == other.writer && self.seq >= other.seq
    }
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{}", self.writer, self.seq)
    }
}

/// A version vector: for each writer, the sequence number up to which all of its changes were seen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(Writer, u64)>", into = "Vec<(Writer, u64)>")]
pub struct VersionVector(SmallMap<Writer, u64>);

impl VersionVector {
    /// Returns the sequence number up to which all of a writer's changes were seen, or 0 for an
    /// unknown writer.
    pub fn seen(&self, writer: &Writer) -> u64 {
        self.0.get(writer).copied().unwrap_or(0)
    }

    /// Returns whether the change was seen, or is known to be superseded by one that was.
    pub fn covers(&self, dot: &Dot) -> bool {
        dot.seq <= self.seen(&dot.writer)
    }

    /// Returns whether this vector covers everything that `other` covers.
    pub fn dominates(&self, other: &Self) -> bool {
        other.0.iter().all(|(writer, seq)| self.seen(writer) >= *seq)
    }

    /// Raises a writer's entry to `seq` if it is lower. Returns whether the entry changed.
    pub fn raise(&mut self, writer: Writer, seq: u64) -> bool {
        if seq <= self.seen(&writer) {
            return false;
        }
        self.0.insert(writer, seq);
        true
    }

    /// Keeps only the entries for which `keep` returns `true`.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&Writer, u64) -> bool) {
        self.0.retain(|writer, seq| keep(writer, *seq));
    }

    /// Returns whether the vector has no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of writers.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Iterates over the entries, ordered by writer.
    pub fn iter(&self) -> Iter<'_, Writer, u64> {
        self.0.iter()
    }

    /// Returns a hash of the vector as 16 hex digits, for comparison between nodes.
    pub fn digest(&self) -> String {
        hex_digest(self)
    }
}

/// Returns [`short_hash`] of a value as 16 hex digits.
pub(super) fn hex_digest<T: Serialize>(value: &T) -> String {
    data_encoding::HEXLOWER.encode(&short_hash(value))
}

/// Returns the first eight bytes of the SHA-256 of a value's encoding.
pub(super) fn short_hash<T: Serialize>(value: &T) -> [u8; 8] {
    *sha256(&[&codec::encode(value)]).first_chunk().expect("a SHA-256 has 32 bytes")
}

impl From<Vec<(Writer, u64)>> for VersionVector {
    /// Keeps the highest number for a duplicate writer, and drops zeros and numbers above
    /// `SEQ_MAX`.
    fn from(entries: Vec<(Writer, u64)>) -> Self {
        let mut vector = Self::default();
        for (writer, seq) in entries.into_iter().filter(|(_, seq)| *seq <= SEQ_MAX) {
            vector.raise(writer, seq);
        }
        vector
    }
}

impl From<VersionVector> for Vec<(Writer, u64)> {
    fn from(vector: VersionVector) -> Self {
        vector.iter().map(|(writer, seq)| (*writer, *seq)).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn test_writer(n: u8) -> Writer {
        Writer { node: NodeId([n; 32]), incarnation: u64::from(n) }
    }

    fn arbitrary_vectors() -> impl Strategy<Value = VersionVector> {
        prop::collection::vec((0u8..6, 0u64..9), 0..9).prop_map(|entries| {
            VersionVector::from(
                entries.into_iter().map(|(n, seq)| (test_writer(n), seq)).collect::<Vec<_>>(),
            )
        })
    }

    fn join_vectors(a: &VersionVector, b: &VersionVector) -> VersionVector {
        let mut out = a.clone();
        for (writer, seq) in b.iter() {
            out.raise(*writer, *seq);
        }
        out
    }

    proptest! {
        #[test]
        fn join_is_a_least_upper_bound(a in arbitrary_vectors(), b in arbitrary_vectors(), c in arbitrary_vectors()) {
            prop_assert_eq!(join_vectors(&a, &b), join_vectors(&b, &a));
            prop_assert_eq!(join_vectors(&join_vectors(&a, &b), &c), join_vectors(&a, &join_vectors(&b, &c)));
            prop_assert_eq!(join_vectors(&a, &a), a.clone());
            prop_assert!(join_vectors(&a, &b).dominates(&a) && join_vectors(&a, &b).dominates(&b));
            prop_assert_eq!(a.dominates(&b) && b.dominates(&a), a == b);
            prop_assert_eq!(a == b, a.digest() == b.digest());
        }

        #[test]
        fn vector_round_trips(a in arbitrary_vectors()) {
            let bytes = codec::encode(&a);
            prop_assert_eq!(codec::decode::<VersionVector>(&bytes, bytes.len()).unwrap(), a);
        }
    }
}
