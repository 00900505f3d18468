//! What two replicas say to each other: pushes of what is new, and sessions that repair the rest.
//!
//! A session is symmetric. Each side sends the vector of what it has on disk ([`SyncFrame::Have`])
//! and the changes that the other side lacks. It ends with the vector that the other side has once
//! it has merged those changes ([`SyncFrame::Done`]). At last it sends the vector of what it has on
//! disk after it merged the other's changes ([`SyncFrame::Kept`]).
//!
//! Where the two stand on different floors ([`super::floor`]), each first sends its latest cuts
//! ([`SyncFrame::Cuts`]) and adds those of the other that it can. Where that does not bring them onto
//! one floor, the side with the lower [`FloorMark`] *returns*: it is sent all that the other holds
//! ([`SyncFrame::Floor`] tells what the members agreed on), and sends nothing itself. What only it
//! has goes the other way in the next session.
//!
//! Where both have seen the same and yet hold something else ([`Have::compares_with`]), some member left
//! out changes that it should have sent, or a writer gave one number to two changes. Then each tells a
//! number for each part of the documents ([`SyncFrame::Parts`]), and all changes of the parts that
//! differ.
//!
//! Pushes are not acknowledged
//! unless their writer waits for receipts; sessions bring the changes of lost pushes (Demers et
//! al., "Epidemic Algorithms for Replicated Database Maintenance", 1987: direct mail and
//! anti-entropy).

#[cfg(test)]
mod golden;

use std::mem;

use peerage_swim::overlay::Kept;
use peerage_types::codec::{self, DecodeError};
use peerage_types::id::NodeId;
use rand::Rng;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::change::{CHANGE_BYTES_MAX, ChangeError, Checked, SignedChange, Tally};
use super::cuts::Objection;
use super::floor::{Agreed, Consent, Cut, Floor, FloorMark};
use super::vector::{Dot, Vector, Writer};

/// How large an encoded frame may be: one change of the largest size, and what wraps it.
pub const FRAME_BYTES_MAX: usize = CHANGE_BYTES_MAX + 4096;

/// How many bytes of changes one frame carries, unless a single change is larger.
const CHUNK_BYTES: usize = 256 * 1024;

/// How many changes go into one frame. Its receiver merges them without a pause, and syncs its disk once.
const CHUNK_CHANGES: usize = 256;

/// To how many of its kept members a node pushes a change, where it does not keep all. Each of them
/// passes the change on. One is the next member on the ring, so only a lost frame misses a member.
pub const FANOUT: usize = 5;

/// From how many missing changes on a node is far behind.
const MANY: u64 = 1000;

/// By how many changes two nodes may differ, so that these leave most parts the same.
const NEAR_MAX: u64 = super::PARTS as u64 / 8;

/// One frame of an anti-entropy session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncFrame {
    /// The first frame of each side, and once more after the cuts: what it has on disk.
    #[serde(rename = "have")]
    Have(Have),
    /// A part of how far the sender has seen the writers, where these are too many for one frame: the
    /// next frame says the rest.
    #[serde(rename = "part")]
    Part(Seen),
    /// The latest cuts of the sender's floor.
    #[serde(rename = "cuts")]
    Cuts(Vec<Agreed>),
    /// A number for the changes in each part of the documents ([`Replica::parts`]).
    ///
    /// [`Replica::parts`]: super::Replica::parts
    #[serde(rename = "parts")]
    Parts(Vec<u64>),
    /// Changes that the other lacks.
    #[serde(rename = "changes")]
    Changes(Vec<ByteBuf>),
    /// A part of the encoded floor on which the sender stands, for a side that returns.
    #[serde(rename = "floor")]
    Floor(ByteBuf),
    /// The sender has no more changes. A receiver that has merged them knows everything up to there.
    #[serde(rename = "done")]
    Done(Seen),
    /// The sender has all of the receiver's changes on disk; the vector is what it has on disk now.
    #[serde(rename = "kept")]
    Kept(Vector),
}

/// How many writers one frame names at most, and of how many forgotten changes it tells what is left.
const WRITERS_EACH: usize = 8192;
const TALLIES_EACH: usize = 1024;

/// In how many parts a node may tell how far it has seen the writers: enough for a million of them.
pub const PARTS_MAX: usize = 128;

impl SyncFrame {
    /// What the frame says of writers.
    fn seen(&mut self) -> Option<(&mut Vector, Option<&mut Vec<Tally>>)> {
        match self {
            Self::Have(have) => Some((&mut have.vector, None)),
            Self::Done(seen) | Self::Part(seen) => {
                Some((&mut seen.vector, Some(&mut seen.tallies)))
            }
            Self::Kept(vector) => Some((vector, None)),
            Self::Cuts(_) | Self::Parts(_) | Self::Changes(_) | Self::Floor(_) => None,
        }
    }

    /// The frames by which this one is sent.
    pub fn split(mut self) -> Vec<Self> {
        let mut parts = Vec::new();
        if let Some((vector, mut tallies)) = self.seen() {
            loop {
                let more = tallies.as_ref().map_or(0, |tallies| tallies.len());
                if vector.len() <= WRITERS_EACH && more <= TALLIES_EACH {
                    break;
                }
                let mut entries: Vec<(Writer, u64)> = mem::take(vector).into();
                let rest = entries.split_off(entries.len().min(WRITERS_EACH));
                *vector = Vector::from(rest);
                let some = tallies.as_mut().map(|t| t.drain(..more.min(TALLIES_EACH)).collect());
                let tallies = some.unwrap_or_default();
                parts.push(Self::Part(Seen { vector: Vector::from(entries), tallies }));
            }
        }
        parts.push(self);
        parts
    }

    /// The frame with what the parts before it said.
    pub fn with(mut self, parts: Vec<Seen>) -> Self {
        if let (false, Some((vector, mut tallies))) = (parts.is_empty(), self.seen()) {
            let mut entries: Vec<(Writer, u64)> = Vec::new();
            for part in parts {
                entries.extend(Vec::from(part.vector));
                tallies.iter_mut().for_each(|tallies| tallies.extend(part.tallies.iter().cloned()));
            }
            entries.extend(Vec::from(mem::take(vector)));
            *vector = Vector::from(entries);
        }
        self
    }
}

/// How far a node has seen each writer, and what shows it where no change does that it keeps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// For each writer that is not closed, up to which number.
    #[serde(rename = "v")]
    pub vector: Vector,
    /// What is left of latest changes that were forgotten.
    #[serde(rename = "t", default, skip_serializing_if = "Vec::is_empty")]
    pub tallies: Vec<Tally>,
}

impl Seen {
    /// Whether it is no longer than a part may be.
    pub fn is_one_part(&self) -> bool {
        self.vector.len() <= WRITERS_EACH && self.tallies.len() <= TALLIES_EACH
    }
}

/// What one side of a session has on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Have {
    /// How far it has seen each writer that is not closed.
    #[serde(rename = "v")]
    pub vector: Vector,
    /// The floor on which it stands.
    #[serde(rename = "f")]
    pub floor: FloorMark,
    /// A number for all changes that are not wholly superseded ([`Replica::contents`]).
    ///
    /// [`Replica::contents`]: super::Replica::contents
    #[serde(rename = "c")]
    pub contents: u64,
    /// Drawn at random for this session.
    #[serde(rename = "s", default)]
    pub salt: u64,
}

impl Have {
    /// Whether the two sides compare what they hold, part by part. They do where both have seen the
    /// same and hold something else; and else about every eighth time. So no member can keep others from
    /// it by writing all the time, nor by two changes under one number for which [`Have::contents`] is
    /// the same.
    pub fn compares_with(&self, other: &Self) -> bool {
        let (is_same, differs) = (self.vector == other.vector, self.contents != other.contents);
        is_same && differs || self.salt_with(other).is_multiple_of(8)
    }

    /// Whether this side lacks [many](MANY) changes that the other side has seen.
    pub fn is_far_behind(&self, other: &Self) -> bool {
        self.lacking(other) >= MANY
    }

    /// How many changes this side lacks that the other side has seen.
    fn lacking(&self, other: &Self) -> u64 {
        let lacking =
            other.vector.iter().map(|(writer, seq)| seq.saturating_sub(self.vector.seen(writer)));
        lacking.fold(0, u64::saturating_add)
    }

    /// Whether this side sends the changes of the parts that differ. Each change that is still on its way makes
    /// a part differ. With hundreds of them it would send most of the store, so it seldom does then. It cannot be
    /// never: a member can keep two others apart for good.
    pub fn repairs_parts(&self, other: &Self) -> bool {
        let is_near = self.lacking(other).max(other.lacking(self)) <= NEAR_MAX;
        is_near || self.salt_with(other).is_multiple_of(64)
    }

    /// The salt of the numbers that the two sides compare ([`Replica::parts`]). Nobody else knows it.
    ///
    /// [`Replica::parts`]: super::Replica::parts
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
        /// Whether a node that sees one of them for the first time passes it on.
        #[serde(rename = "r", default)]
        relay: bool,
        /// Whether their writer waits for receipts.
        #[serde(rename = "a", default)]
        receipt: bool,
        /// The id of the floor on which the sender stands.
        #[serde(rename = "f", default)]
        floor: u64,
    },
    /// These changes of yours are on my disk.
    #[serde(rename = "receipt")]
    Receipt(Vec<Dot>),
}

/// What a member asks the others about a cut.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CutQuestion {
    /// Do you agree to it?
    #[serde(rename = "agree")]
    Agree(Cut),
    /// All members have agreed to it: add it.
    #[serde(rename = "add")]
    Add(Agreed),
    /// Do you stand on the floor of that id, or on one that rests on it?
    #[serde(rename = "stand")]
    Stand(u64),
}

/// The answer to a [`CutQuestion`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CutAnswer {
    /// Yes, or done.
    #[serde(rename = "yes")]
    Yes,
    /// This member agrees to the cut, with its signature.
    #[serde(rename = "agreed")]
    Agreed(Consent),
    /// No. For [`CutQuestion::Add`] this means that the member has to return.
    #[serde(rename = "no")]
    No(Objection),
}

macro_rules! frame {
    ($name:ty $(, $with_changes:pat => $changes:ident)?) => {
        impl $name {
            /// The binary form.
            pub fn encode(&self) -> Vec<u8> {
                $(if let $with_changes = self {
                    return with_changes(self, $changes);
                })?
                codec::encode(self)
            }

            /// Reads the binary form.
            ///
            /// # Errors
            /// [`DecodeError`], for bytes of any content.
            pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
                codec::decode(bytes, FRAME_BYTES_MAX)
            }
        }
    };
}

frame!(SyncFrame, Self::Changes(changes) => changes);
frame!(PushFrame, Self::Changes { changes, .. } => changes);
frame!(CutQuestion);
frame!(CutAnswer);

/// Encodes a frame that carries these changes, into a buffer that need not grow.
fn with_changes(frame: &impl Serialize, changes: &[ByteBuf]) -> Vec<u8> {
    // What stands before each change, and around all of them.
    let (each, around) = (5, 64);
    let size: usize = changes.iter().map(|change| each + change.len()).sum();
    let mut bytes = Vec::with_capacity(around + size);
    codec::append(&mut bytes, frame);
    bytes
}

/// Splits an encoded floor into parts that each fit into one frame.
pub fn floor_parts(floor: &Floor) -> Vec<ByteBuf> {
    let bytes = floor.encode();
    bytes.chunks(FRAME_BYTES_MAX / 2).map(|part| ByteBuf::from(part.to_vec())).collect()
}

/// Splits changes into lists that each fit into one frame, in their order.
pub fn chunks(changes: &[SignedChange]) -> impl Iterator<Item = Vec<ByteBuf>> {
    let mut rest = changes;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = rest.iter().take(CHUNK_CHANGES).position(|change| {
            bytes += change.size_bytes();
            bytes > CHUNK_BYTES
        });
        let (chunk, later) =
            rest.split_at(fits.unwrap_or(rest.len()).clamp(1, CHUNK_CHANGES).min(rest.len()));
        rest = later;
        let chunk: Vec<_> = chunk.iter().map(|c| ByteBuf::from(c.encoded())).collect();
        (!chunk.is_empty()).then_some(chunk)
    })
}

/// Reads and verifies the changes of a frame. All or none.
///
/// # Errors
/// [`ChangeError`]: the sender is broken or lies, and nothing of the frame is taken.
pub fn verified(changes: Vec<ByteBuf>) -> Result<Vec<SignedChange>, ChangeError> {
    verified_after(&changes, &mut Checked::default())
}

/// As [`verified`], where other frames were checked before: they may have had the same signatures.
///
/// # Errors
/// As [`verified`].
pub fn verified_after(
    changes: &[ByteBuf],
    checked: &mut Checked,
) -> Result<Vec<SignedChange>, ChangeError> {
    changes.iter().map(|bytes| SignedChange::verify_next(bytes, checked)).collect()
}

/// The members to which a node pushes a change, and whether they are to pass it on.
pub fn targets(others: &[NodeId], kept: &Kept, rng: &mut impl Rng) -> (Vec<NodeId>, bool) {
    match (kept.is_partial, kept.next) {
        (false, _) => (others.to_vec(), false),
        (true, Some(_)) => (kept.relays(FANOUT, rng), true),
        (true, None) => (kept.members.sample(rng, FANOUT).copied().collect(), true),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use serde_bytes::ByteArray;

    use super::*;

    #[test]
    fn parts_are_seldom_repaired_while_many_changes_are_on_their_way() {
        let have = |seq| {
            let vector = vec![(Writer { node: NodeId([9; 32]), incarnation: 1 }, seq)].into();
            Have { vector, floor: FloorMark::default(), contents: 0, salt: 0 }
        };
        let (behind, near, busy, far) = (have(10), have(10 + NEAR_MAX), have(300), have(10 + MANY));
        assert!(behind.is_far_behind(&far) && !far.is_far_behind(&behind));
        let repairs = |ours: &Have, theirs: &Have| {
            let drawn = (0..640).map(|salt| Have { salt, ..ours.clone() });
            drawn.filter(|ours| ours.compares_with(theirs) && ours.repairs_parts(theirs)).count()
        };
        assert_eq!([repairs(&behind, &near), repairs(&near, &behind)], [80, 80]);
        assert_eq!([repairs(&behind, &busy), repairs(&busy, &behind)], [10, 10]);
        assert_eq!([repairs(&behind, &far), repairs(&far, &behind)], [10, 10]);
    }

    fn bytes() -> impl Strategy<Value = Vec<ByteBuf>> {
        let one = prop::collection::vec(any::<u8>(), 0..40).prop_map(ByteBuf::from);
        prop::collection::vec(one, 0..5)
    }

    proptest! {
        #[test]
        fn frames_read_back(changes in bytes(), relay: bool, receipt: bool, seq: u64) {
            let writer = Writer { node: NodeId([1; 32]), incarnation: 7 };
            let vector = Vector::from(vec![(writer, seq)]);
            let have = Have { vector: vector.clone(), floor: FloorMark { cuts: 1, id: seq }, contents: seq, salt: seq };
            let cut = Cut { after: seq, vector: vector.clone(), closes: vec![], forgets: vec![], members: seq };
            let consent = Consent(ByteArray::new([7; 64]));
            let consents = vec![(writer.node, consent.clone())];
            let agreed = Agreed { cut: cut.clone(), consents };
            let sync = [
                SyncFrame::Have(have),
                SyncFrame::Cuts(vec![agreed.clone()]),
                SyncFrame::Parts(vec![seq]),
                SyncFrame::Changes(changes.clone()),
                SyncFrame::Floor(ByteBuf::from(vec![1, 2])),
                SyncFrame::Done(Seen { vector: vector.clone(), tallies: vec![] }),
                SyncFrame::Kept(vector),
            ];
            for frame in sync {
                prop_assert_eq!(SyncFrame::decode(&frame.encode()).unwrap(), frame);
            }
            let push = [
                PushFrame::Changes { changes, relay, receipt, floor: seq },
                PushFrame::Receipt(vec![Dot { writer, seq }]),
            ];
            let asked = [CutQuestion::Agree(cut.clone()), CutQuestion::Add(agreed), CutQuestion::Stand(seq)];
            for question in asked {
                prop_assert_eq!(CutQuestion::decode(&question.encode()).unwrap(), question);
            }
            for answer in [CutAnswer::Yes, CutAnswer::Agreed(consent), CutAnswer::No(Objection::Writes(writer))] {
                prop_assert_eq!(CutAnswer::decode(&answer.encode()).unwrap(), answer);
            }
            for frame in push {
                prop_assert_eq!(PushFrame::decode(&frame.encode()).unwrap(), frame);
            }
        }

        #[test]
        fn who_has_seen_many_writers_says_so_in_parts(writers in 1u64..40_000) {
            let writer = |n| Writer { node: NodeId([1; 32]), incarnation: n };
            let vector = Vector::from((0..writers).map(|n| (writer(n), n + 1)).collect::<Vec<_>>());
            let frame = SyncFrame::Kept(vector.clone());
            let mut parts = Vec::new();
            for part in frame.clone().split() {
                let bytes = part.encode();
                prop_assert!(bytes.len() < FRAME_BYTES_MAX);
                match SyncFrame::decode(&bytes).unwrap() {
                    SyncFrame::Part(part) => parts.push(part),
                    last => prop_assert_eq!(&last.with(mem::take(&mut parts)), &frame),
                }
            }
        }

        #[test]
        fn arbitrary_bytes_do_no_harm(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            let _ = SyncFrame::decode(&bytes);
            let _ = PushFrame::decode(&bytes);
            let _ = CutQuestion::decode(&bytes);
            let _ = CutAnswer::decode(&bytes);
        }

        #[test]
        fn few_are_told_directly_and_of_many_a_few(count in 0u8..200, seed: u64) {
            let others: Vec<_> = (0..count).map(|n| NodeId([n; 32])).collect();
            let (members, is_partial) = (others[..others.len().min(16)].to_vec(), count > 48);
            let kept = Kept { is_partial, next: members.first().copied(), alive: members.clone(), members };
            let (told, relay) = targets(&others, &kept, &mut StdRng::seed_from_u64(seed));
            prop_assert_eq!(relay, is_partial);
            prop_assert!(!relay || told.iter().all(|node| kept.has(node)) && told.first() == others.first());
            prop_assert_eq!(told.len(), if relay { FANOUT } else { others.len() });
            let distinct: std::collections::BTreeSet<_> = told.iter().collect();
            prop_assert_eq!(distinct.len(), told.len());
        }
    }
}
