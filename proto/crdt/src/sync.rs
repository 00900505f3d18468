//! The replication protocol: pushes of new changes, and anti-entropy sessions that repair whatever
//! was missed.
//!
//! A session is symmetric. Each side sends its durable version vector ([`SyncFrame::Have`]), then
//! the changes that the peer lacks, then the vector that the peer can adopt after merging them
//! ([`SyncFrame::Done`]). Finally it sends its durable vector after merging the peer's changes
//! ([`SyncFrame::Kept`]).
//!
//! If the GC watermarks differ ([`crate::gc::watermark`]), each side first sends its recent GC
//! rounds ([`SyncFrame::Cuts`]) and applies the peer's as far as it can. If they still differ, the
//! side with the lower [`GcVersion`] *resyncs*: it receives the peer's full snapshot, including the
//! watermark ([`SyncFrame::Floor`]), and sends nothing. Its own extra changes are sent in the next
//! session.
//!
//! If the vectors are equal but the contents differ ([`SyncSummary::should_compare_buckets`]), a
//! member withheld changes or a writer equivocated. Each side then sends a fingerprint for each
//! bucket of documents ([`SyncFrame::Parts`]), followed by all changes in the buckets that differ.
//!
//! Pushes are not acknowledged unless their writer waits for receipts; sessions recover lost pushes
//! (Demers et al., "Epidemic Algorithms for Replicated Database Maintenance", 1987: direct mail and
//! anti-entropy).

#[cfg(test)]
mod golden;

use std::mem;

use peerage_swim::overlay::ActiveView;
use peerage_types::codec::{self, DecodeError};
use peerage_types::id::NodeId;
use rand::Rng;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::change::{CHANGE_BYTES_MAX, ChangeError, SignatureCache, SignedChange, SignedHead};
use super::vector::{Dot, VersionVector, Writer};
use crate::gc::round::GcRejection;
use crate::gc::watermark::{GcAck, GcCertificate, GcProposal, GcVersion, GcWatermark};

/// Maximum size of an encoded frame: the largest possible change plus framing.
pub const FRAME_BYTES_MAX: usize = CHANGE_BYTES_MAX + 4096;

/// Maximum bytes of changes per frame, unless a single change is larger.
const CHUNK_BYTES: usize = 256 * 1024;

/// Maximum number of changes per frame. The receiver merges them without yielding, with one fsync.
const CHUNK_CHANGES: usize = 256;

/// Gossip fanout: the number of connected members that a node pushes a change to when it is not
/// connected to all members. Each of them forwards the change. One is always this node's successor
/// in the ring of members, so a member is missed only if a frame is lost.
pub const FANOUT: usize = 5;

/// Number of missing changes at which a node counts as far behind.
const FAR_BEHIND_CHANGES: u64 = 1000;

/// Maximum number of changes by which two nodes can differ and still count as nearly in sync. Up to
/// this number, most of their hash buckets of documents still match.
const NEAR_MAX: u64 = super::DIFF_BUCKETS as u64 / 8;

/// One frame of an anti-entropy session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncFrame {
    /// The sender's durable state. It is the first frame of each side, and is repeated after GC
    /// rounds are exchanged.
    #[serde(rename = "have")]
    Have(SyncSummary),
    /// A fragment of a version vector that is too large for one frame. The following frames carry
    /// the rest.
    #[serde(rename = "part")]
    Part(ProvenVector),
    /// The recent GC rounds of the sender's watermark.
    #[serde(rename = "cuts")]
    Cuts(Vec<GcCertificate>),
    /// A fingerprint of each hash bucket of documents; see
    /// [`bucket_fingerprints`](super::Replica::bucket_fingerprints).
    #[serde(rename = "parts")]
    Parts(Vec<u64>),
    /// Changes that the receiver lacks.
    #[serde(rename = "changes")]
    Changes(Vec<ByteBuf>),
    /// A fragment of the sender's encoded GC watermark, for a peer that resyncs.
    #[serde(rename = "floor")]
    Floor(ByteBuf),
    /// The sender has sent all its changes. The receiver adopts this version vector after merging
    /// them.
    #[serde(rename = "done")]
    Done(ProvenVector),
    /// The sender has stored all of the receiver's changes. Carries the sender's new durable
    /// vector.
    #[serde(rename = "kept")]
    Kept(VersionVector),
}

/// Maximum number of version vector entries in one frame.
const WRITERS_PER_FRAME: usize = 8192;
const SIGNED_HEADS_PER_FRAME: usize = 1024;

/// Maximum number of fragments of one version vector, enough for a million writers.
pub const FRAGMENTS_MAX: usize = 128;

impl SyncFrame {
    /// Returns the frame's version vector and signed heads, if it has any.
    fn vector_mut(&mut self) -> Option<(&mut VersionVector, Option<&mut Vec<SignedHead>>)> {
        match self {
            Self::Have(have) => Some((&mut have.vector, None)),
            Self::Done(proven) | Self::Part(proven) => {
                Some((&mut proven.vector, Some(&mut proven.tallies)))
            }
            Self::Kept(vector) => Some((vector, None)),
            Self::Cuts(_) | Self::Parts(_) | Self::Changes(_) | Self::Floor(_) => None,
        }
    }

    /// Splits this frame into fragments that fit the per-frame limits.
    pub fn split(mut self) -> Vec<Self> {
        let Some((vector, heads)) = self.vector_mut() else { return vec![self] };
        let mut no_heads = Vec::new();
        let heads = heads.unwrap_or(&mut no_heads);
        let mut frames = Vec::new();
        while vector.len() > WRITERS_PER_FRAME || heads.len() > SIGNED_HEADS_PER_FRAME {
            let mut entries: Vec<(Writer, u64)> = mem::take(vector).into();
            *vector = entries.split_off(entries.len().min(WRITERS_PER_FRAME)).into();
            let tallies = heads.drain(..heads.len().min(SIGNED_HEADS_PER_FRAME)).collect();
            frames.push(Self::Part(ProvenVector { vector: entries.into(), tallies }));
        }
        frames.push(self);
        frames
    }

    /// Reassembles a frame from the fragments that preceded it.
    pub fn with_fragments(mut self, parts: Vec<ProvenVector>) -> Self {
        if !parts.is_empty()
            && let Some((vector, mut heads)) = self.vector_mut()
        {
            let mut entries: Vec<(Writer, u64)> = Vec::new();
            for part in parts {
                entries.extend(Vec::from(part.vector));
                if let Some(heads) = &mut heads {
                    heads.extend(part.tallies);
                }
            }
            entries.extend(Vec::from(mem::take(vector)));
            *vector = VersionVector::from(entries);
        }
        self
    }
}

/// A version vector, together with signatures that prove the entries whose latest change was
/// evicted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvenVector {
    /// The version vector. Writers that the GC watermark fully covers have no entry.
    #[serde(rename = "v")]
    pub vector: VersionVector,
    /// For each writer whose latest change was evicted, the signed hash of that change. It proves
    /// the writer's vector entry.
    #[serde(rename = "t", default, skip_serializing_if = "Vec::is_empty")]
    pub tallies: Vec<SignedHead>,
}

impl ProvenVector {
    /// Returns whether this is within the size limits of one fragment.
    pub fn fits_one_fragment(&self) -> bool {
        self.vector.len() <= WRITERS_PER_FRAME && self.tallies.len() <= SIGNED_HEADS_PER_FRAME
    }
}

/// A summary of one side's durable state, which opens a sync session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncSummary {
    /// The version vector. Writers that the GC watermark fully covers have no entry.
    #[serde(rename = "v")]
    pub vector: VersionVector,
    /// The version of the GC watermark.
    #[serde(rename = "f")]
    pub floor: GcVersion,
    /// A fingerprint of all changes that are not fully superseded; see
    /// [`content_fingerprint`](super::Replica::content_fingerprint).
    #[serde(rename = "c")]
    pub contents: u64,
    /// This side's random contribution to the salt for the session's bucket fingerprints.
    #[serde(rename = "s", default)]
    pub salt: u64,
}

impl SyncSummary {
    /// Returns whether the two sides should compare the fingerprints of their hash buckets of
    /// documents.
    ///
    /// They do if their version vectors are equal but their contents differ, and otherwise in about
    /// one session out of eight. The random comparisons mean that a malicious member cannot avoid
    /// detection by writing constantly, or by forging a collision of [`SyncSummary::contents`].
    pub fn should_compare_buckets(&self, other: &Self) -> bool {
        let has_diverged = self.vector == other.vector && self.contents != other.contents;
        has_diverged || self.salt_with(other).is_multiple_of(8)
    }

    /// Returns whether this side lacks at least `FAR_BEHIND_CHANGES` changes that `other` has seen.
    pub fn is_far_behind(&self, other: &Self) -> bool {
        self.missing_count(other) >= FAR_BEHIND_CHANGES
    }

    /// Returns the number of changes that `other` has seen and this side has not.
    fn missing_count(&self, other: &Self) -> u64 {
        let lacking =
            other.vector.iter().map(|(writer, seq)| seq.saturating_sub(self.vector.seen(writer)));
        lacking.fold(0, u64::saturating_add)
    }

    /// Returns whether this side should send all changes in the hash buckets that differ from the
    /// peer's.
    ///
    /// It always does if the two sides are nearly in sync. Otherwise it does in only one session
    /// out of 64, because each change in transit makes a bucket differ and most of the store would
    /// be sent. Skipping the repair entirely would let a malicious member keep two nodes diverged
    /// forever.
    pub fn should_repair_buckets(&self, other: &Self) -> bool {
        let is_near = self.missing_count(other).max(other.missing_count(self)) <= NEAR_MAX;
        is_near || self.salt_with(other).is_multiple_of(64)
    }

    /// Returns the salt for this session's [bucket
    /// fingerprints](super::Replica::bucket_fingerprints). Only the two sides know it.
    pub fn salt_with(&self, other: &Self) -> u64 {
        self.salt ^ other.salt
    }
}

/// One frame of the push stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushFrame {
    /// New changes.
    #[serde(rename = "changes")]
    Changes {
        /// The changes.
        #[serde(rename = "c")]
        changes: Vec<ByteBuf>,
        /// Whether the receiver should forward the changes that are new to it.
        #[serde(rename = "r", default)]
        relay: bool,
        /// Whether the writer of the changes waits for the receiver to confirm that it has stored
        /// them.
        #[serde(rename = "a", default)]
        receipt: bool,
        /// The ID of the sender's GC watermark.
        #[serde(rename = "f", default)]
        floor: u64,
    },
    /// Confirms that the sender has durably stored the changes with these dots, which the receiver
    /// wrote.
    #[serde(rename = "receipt")]
    Receipt(Vec<Dot>),
}

/// A request from the member that coordinates a GC round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GcRequest {
    /// Asks the member to acknowledge a proposal.
    #[serde(rename = "agree")]
    Agree(GcProposal),
    /// Asks the member to apply a round that all members have acknowledged.
    #[serde(rename = "add")]
    Add(GcCertificate),
    /// Asks whether the member's watermark has this ID or descends from it.
    #[serde(rename = "stand")]
    Stand(u64),
}

/// The response to a [`GcRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GcResponse {
    /// The request succeeded, or the answer is yes.
    #[serde(rename = "yes")]
    Yes,
    /// The member's signed acknowledgement of the proposal.
    #[serde(rename = "agreed")]
    Agreed(GcAck),
    /// A rejection. For [`GcRequest::Add`], it means that the member must resync.
    #[serde(rename = "no")]
    No(GcRejection),
}

/// Implements `encode` and `decode`. The optional pattern matches the variant that carries changes,
/// whose buffer is preallocated.
macro_rules! frame {
    ($name:ty $(, $with_changes:pat => $changes:ident)?) => {
        impl $name {
            /// Encodes the frame.
            pub fn encode(&self) -> Vec<u8> {
                $(if let $with_changes = self {
                    return encode_preallocated(self, $changes);
                })?
                codec::encode(self)
            }

            /// Decodes a frame.
            pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
                codec::decode(bytes, FRAME_BYTES_MAX)
            }
        }
    };
}

frame!(SyncFrame, Self::Changes(changes) => changes);
frame!(PushFrame, Self::Changes { changes, .. } => changes);
frame!(GcRequest);
frame!(GcResponse);

/// Encodes a frame that carries `changes` into a preallocated buffer.
fn encode_preallocated(frame: &impl Serialize, changes: &[ByteBuf]) -> Vec<u8> {
    const OVERHEAD_PER_CHANGE: usize = 5;
    const OVERHEAD_PER_FRAME: usize = 64;
    let size: usize = changes.iter().map(|change| OVERHEAD_PER_CHANGE + change.len()).sum();
    let mut bytes = Vec::with_capacity(OVERHEAD_PER_FRAME + size);
    codec::append(&mut bytes, frame);
    bytes
}

/// Encodes a GC watermark and splits it into fragments that each fit in one frame.
pub fn watermark_fragments(watermark: &GcWatermark) -> Vec<ByteBuf> {
    let bytes = watermark.encode();
    bytes.chunks(FRAME_BYTES_MAX / 2).map(|part| ByteBuf::from(part.to_vec())).collect()
}

/// Encodes changes in order, in groups that each fit in one frame.
pub fn chunks(changes: &[SignedChange]) -> impl Iterator<Item = Vec<ByteBuf>> {
    let mut rest = changes;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = rest.iter().take(CHUNK_CHANGES).take_while(|change| {
            bytes += change.size_bytes();
            bytes <= CHUNK_BYTES
        });
        // An oversized change gets a frame of its own.
        let (chunk, later) = rest.split_at_checked(fitting.count().max(1))?;
        rest = later;
        Some(chunk.iter().map(|change| ByteBuf::from(change.encoded())).collect())
    })
}

/// Decodes and verifies all changes of a frame.
///
/// # Errors
/// [`ChangeError`] if any change is invalid. The sender is faulty or malicious, and the whole frame
/// is discarded.
pub fn verify_changes(changes: Vec<ByteBuf>) -> Result<Vec<SignedChange>, ChangeError> {
    verify_changes_cached(&changes, &mut SignatureCache::default())
}

/// Like [`verify_changes`], with a signature cache that is shared between frames.
pub fn verify_changes_cached(
    changes: &[ByteBuf],
    cache: &mut SignatureCache,
) -> Result<Vec<SignedChange>, ChangeError> {
    changes.iter().map(|bytes| SignedChange::verify_next(bytes, cache)).collect()
}

/// Returns the members to push a change to, and whether they should forward it.
pub fn push_targets(
    others: &[NodeId],
    active_view: &ActiveView,
    rng: &mut impl Rng,
) -> (Vec<NodeId>, bool) {
    let should_forward = active_view.is_partial;
    let targets = if !active_view.is_partial {
        others.to_vec()
    } else if active_view.next.is_some() {
        active_view.gossip_targets(FANOUT, rng)
    } else {
        active_view.members.sample(rng, FANOUT).copied().collect()
    };
    (targets, should_forward)
}

/// Returns the members to forward a change to along its writer's broadcast tree: this node's `children`
/// in that tree, and its ring successor, which repairs a gap in the tree. A random member replaces a
/// successor outside the active view, and several are added if a child is not known to be alive.
pub fn tree_targets(
    children: &[NodeId],
    active_view: &ActiveView,
    rng: &mut impl Rng,
) -> Vec<NodeId> {
    let is_intact = children.iter().all(|child| active_view.alive.binary_search(child).is_ok());
    let others = active_view.gossip_targets(if is_intact { 1 } else { FANOUT }, rng);
    let others = others.into_iter().filter(|node| !children.contains(node));
    children.iter().copied().chain(others).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use serde_bytes::ByteArray;

    use super::*;

    #[test]
    fn bucket_repair_is_rare_with_many_changes_in_transit() {
        let have = |seq| {
            let vector = vec![(Writer { node: NodeId([9; 32]), incarnation: 1 }, seq)].into();
            SyncSummary { vector, floor: GcVersion::default(), contents: 0, salt: 0 }
        };
        let behind = have(10);
        let near = have(10 + NEAR_MAX);
        let busy = have(300);
        let far = have(10 + FAR_BEHIND_CHANGES);
        assert!(behind.is_far_behind(&far) && !far.is_far_behind(&behind));
        let repairs = |ours: &SyncSummary, theirs: &SyncSummary| {
            let drawn = (0..640).map(|salt| SyncSummary { salt, ..ours.clone() });
            drawn
                .filter(|ours| {
                    ours.should_compare_buckets(theirs) && ours.should_repair_buckets(theirs)
                })
                .count()
        };
        assert_eq!([repairs(&behind, &near), repairs(&near, &behind)], [80, 80]);
        assert_eq!([repairs(&behind, &busy), repairs(&busy, &behind)], [10, 10]);
        assert_eq!([repairs(&behind, &far), repairs(&far, &behind)], [10, 10]);
    }

    fn arbitrary_encoded_changes() -> impl Strategy<Value = Vec<ByteBuf>> {
        let one = prop::collection::vec(any::<u8>(), 0..40).prop_map(ByteBuf::from);
        prop::collection::vec(one, 0..5)
    }

    proptest! {
        #[test]
        fn frames_round_trip(changes in arbitrary_encoded_changes(), relay: bool, receipt: bool, seq: u64) {
            let writer = Writer { node: NodeId([1; 32]), incarnation: 7 };
            let vector = VersionVector::from(vec![(writer, seq)]);
            let have = SyncSummary { vector: vector.clone(), floor: GcVersion { cuts: 1, id: seq }, contents: seq, salt: seq };
            let cut = GcProposal { after: seq, vector: vector.clone(), closes: vec![], forgets: vec![], members: seq };
            let ack = GcAck(ByteArray::new([7; 64]));
            let consents = vec![(writer.node, ack.clone())];
            let certificate = GcCertificate { cut: cut.clone(), consents };
            let sync = [
                SyncFrame::Have(have),
                SyncFrame::Cuts(vec![certificate.clone()]),
                SyncFrame::Parts(vec![seq]),
                SyncFrame::Changes(changes.clone()),
                SyncFrame::Floor(ByteBuf::from(vec![1, 2])),
                SyncFrame::Done(ProvenVector { vector: vector.clone(), tallies: vec![] }),
                SyncFrame::Kept(vector),
            ];
            for frame in sync {
                prop_assert_eq!(SyncFrame::decode(&frame.encode()).unwrap(), frame);
            }
            let push = [
                PushFrame::Changes { changes, relay, receipt, floor: seq },
                PushFrame::Receipt(vec![Dot { writer, seq }]),
            ];
            let requests = [GcRequest::Agree(cut.clone()), GcRequest::Add(certificate), GcRequest::Stand(seq)];
            for request in requests {
                prop_assert_eq!(GcRequest::decode(&request.encode()).unwrap(), request);
            }
            for response in [GcResponse::Yes, GcResponse::Agreed(ack), GcResponse::No(GcRejection::Writes(writer))] {
                prop_assert_eq!(GcResponse::decode(&response.encode()).unwrap(), response);
            }
            for frame in push {
                prop_assert_eq!(PushFrame::decode(&frame.encode()).unwrap(), frame);
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            let _ = SyncFrame::decode(&bytes);
            let _ = PushFrame::decode(&bytes);
            let _ = GcRequest::decode(&bytes);
            let _ = GcResponse::decode(&bytes);
        }

        #[test]
        fn push_goes_to_all_or_to_fanout_members(count in 0u8..200, seed: u64) {
            let others: Vec<_> = (0..count).map(|n| NodeId([n; 32])).collect();
            let members = others[..others.len().min(16)].to_vec();
            let is_partial = count > 48;
            let active_view = ActiveView { is_partial, next: members.first().copied(), alive: members.clone(), members };
            let (recipients, relay) = push_targets(&others, &active_view, &mut StdRng::seed_from_u64(seed));
            prop_assert_eq!(relay, is_partial);
            prop_assert!(!relay || recipients.iter().all(|node| active_view.contains(node)) && recipients.first() == others.first());
            prop_assert_eq!(recipients.len(), if relay { FANOUT } else { others.len() });
            let distinct: std::collections::BTreeSet<_> = recipients.iter().collect();
            prop_assert_eq!(distinct.len(), recipients.len());
        }
    }

    #[test]
    fn large_vector_is_fragmented_and_reassembled() {
        let full = WRITERS_PER_FRAME as u64;
        for writers in [1, full - 1, full, full + 1, 2 * full, 4 * full + 7] {
            assert_vector_is_reassembled(writers);
        }
    }

    fn assert_vector_is_reassembled(writers: u64) {
        let writer = |n| Writer { node: NodeId([1; 32]), incarnation: n };
        let vector =
            VersionVector::from((0..writers).map(|n| (writer(n), n + 1)).collect::<Vec<_>>());
        let frame = SyncFrame::Kept(vector.clone());
        let mut parts = Vec::new();
        for part in frame.clone().split() {
            let bytes = part.encode();
            assert!(bytes.len() < FRAME_BYTES_MAX);
            match SyncFrame::decode(&bytes).unwrap() {
                SyncFrame::Part(part) => parts.push(part),
                last => assert_eq!(&last.with_fragments(mem::take(&mut parts)), &frame),
            }
        }
    }

    mod long {
        use super::*;

        proptest! {
            #[test]
            #[ignore = "slow: `tests/run --long` runs it"]
            fn vector_of_any_size_is_reassembled(writers in 1u64..40_000) {
                assert_vector_is_reassembled(writers);
            }
        }
    }
}
