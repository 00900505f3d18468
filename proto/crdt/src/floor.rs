//! The garbage-collection watermark: changes that every member has stored. Tombstones and causal
//! metadata below it can be dropped.
//!
//! Without it a replica grows forever: each agent start adds a writer to the version vector, each
//! write references the whole history of its fields, and tombstones must be kept. So the members
//! periodically agree on a causally stable cut (Baquero, Almeida and Shoker, "Making
//! Operation-Based CRDTs Operation-Based", 2014, without its clocks). One member sends a [`Cut`],
//! and each member that has all of it on disk signs an acknowledgement ([`Replica::agree`]). Once
//! all have signed, each applies the round to its [`Floor`] ([`Replica::add`]):
//!
//! - An inactive writer is *closed*: apart from its changes, only an 8-byte hash of it remains.
//! - Writes stop referencing what a change below the watermark has superseded (`Document::settle`).
//! - Tombstones are dropped, together with the changes that they superseded.
//!
//! Rounds commute, because what all members have acknowledged stays true. Two concurrent proposals
//! may therefore both succeed, in either order. A watermark is identified by the XOR of its rounds'
//! hashes, which is order-independent.
//!
//! Two replicas exchange changes only while they have the same watermark. A member that missed the
//! end of a round is sent the round and applies it. A node can lack changes below the watermark if
//! its disk was rolled back or damaged, or if it was admitted by a member that did not have them
//! yet. It then *resyncs* ([`Replica::returned`]): it atomically adopts a member's full snapshot,
//! and adds the changes that only it has.
//!
//! [`Replica::agree`]: super::Replica::agree
//! [`Replica::add`]: super::Replica::add
//! [`Replica::returned`]: super::Replica::returned

use std::collections::BTreeSet;

use peerage_types::codec::{self, DecodeError};
use peerage_types::id::NodeId;
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_bytes::ByteArray;

use super::vector::{Dot, Vector, Writer, hash};

/// Number of recent GC rounds that a watermark keeps for members that missed one.
pub const LATEST_MAX: usize = 3;

/// Maximum number of writers closed in one GC round.
pub const CLOSED_MAX: usize = 1024;

/// Maximum number of tombstones dropped in one GC round.
pub const MARKERS_MAX: usize = 1024;

/// Maximum size of an encoded GC certificate, with the signatures of a thousand members. A
/// watermark's recent rounds fit in one sync frame.
pub const AGREED_BYTES_MAX: usize = 500 * 1024;

/// Maximum number of open writers in the vector of one GC proposal.
pub(super) const NAMED_MAX: usize = 3500;

/// Maximum size of an encoded watermark. It fits about 400,000 closed writers, which is eight years
/// of weekly restarts of 1,000 nodes.
pub const FLOOR_BYTES_MAX: usize = 4_000_000;

/// Maximum total number of closed writers in a watermark.
const CLOSED_IN_ALL_MAX: usize = 300_000;

/// The version of a GC watermark: its number of rounds and its ID.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FloorMark {
    /// Number of GC rounds applied.
    #[serde(rename = "n")]
    pub cuts: u64,
    /// The XOR of the rounds' hashes.
    #[serde(rename = "x")]
    pub id: u64,
}

/// An inactive writer to be closed, with the sequence numbers of its changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closing {
    /// The writer.
    #[serde(rename = "w")]
    pub writer: Writer,
    /// The sequence number up to which all of its changes were seen.
    #[serde(rename = "q")]
    pub seen: u64,
    /// The sequence numbers of its changes after a gap. The changes in the gap were lost with the
    /// writer.
    #[serde(rename = "b", default, skip_serializing_if = "Vec::is_empty")]
    pub beyond: Vec<u64>,
}

/// A proposal for one GC round: a causally stable cut.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The ID of the watermark that the proposal builds on.
    #[serde(rename = "a")]
    pub after: u64,
    /// The changes of open writers that every member has on disk.
    #[serde(rename = "v")]
    pub vector: Vector,
    /// The writers to close.
    #[serde(rename = "c", default)]
    pub closes: Vec<Closing>,
    /// The tombstones to drop. Each only deletes a field or a document, and nothing supersedes it.
    #[serde(rename = "f", default)]
    pub forgets: Vec<Dot>,
    /// The members that must acknowledge, as a [`Membership::mark`](super::Membership::mark).
    #[serde(rename = "m")]
    pub members: u64,
}

impl Cut {
    /// Returns the hash that this round contributes to the watermark ID.
    pub fn id(&self) -> u64 {
        u64::from_be_bytes(hash(self))
    }

    fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }
}

/// A member's signed acknowledgement of a GC proposal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Consent(pub(super) ByteArray<SIGNATURE_LEN>);

impl Consent {
    pub(super) fn sign(cut: &Cut, key: &Keypair) -> Self {
        Self(ByteArray::new(key.sign(Domain::Cut, &cut.encode())))
    }

    /// Returns whether this is a valid signature of `member` for the proposal.
    pub fn is_of(&self, member: &NodeId, cut: &Cut) -> bool {
        member.verify(Domain::Cut, &cut.encode(), &self.0).is_ok()
    }
}

/// A GC proposal together with the members' acknowledgements.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreed {
    /// The proposal.
    #[serde(rename = "c")]
    pub cut: Cut,
    /// The members, each with its signature.
    #[serde(rename = "s")]
    pub consents: Vec<(NodeId, Consent)>,
}

impl Agreed {
    /// Returns whether all required members have signed. In addition, this node must be a signer
    /// or, if it was admitted later, all other members that it knows must be signers.
    pub fn is_by_all<'a>(&self, me: &NodeId, others: impl IntoIterator<Item = &'a NodeId>) -> bool {
        let signers: BTreeSet<NodeId> = self.consents.iter().map(|(node, _)| *node).collect();
        let is_known =
            signers.contains(me) || others.into_iter().all(|other| signers.contains(other));
        let bytes = self.cut.encode();
        is_known
            && u64::from_be_bytes(hash(&signers)) == self.cut.members
            && self
                .consents
                .iter()
                .all(|(node, consent)| node.verify(Domain::Cut, &bytes, &consent.0).is_ok())
    }

    /// Encodes the certificate.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a certificate.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, AGREED_BYTES_MAX)
    }
}

/// The GC watermark: the combined result of all GC rounds so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    #[serde(rename = "m")]
    mark: FloorMark,
    /// The changes of open writers that every member has.
    #[serde(rename = "v")]
    vector: Vector,
    /// The closed writers, each as its [`Writer::mark`].
    #[serde(rename = "c")]
    closed: BTreeSet<u64>,
    /// The most recent rounds, oldest first. Invariant: at most [`LATEST_MAX`], because
    /// [`rests_on`](Self::rests_on) tries every subset.
    #[serde(rename = "l", deserialize_with = "latest")]
    latest: Vec<Agreed>,
}

impl Floor {
    /// Returns the version of this watermark.
    pub fn mark(&self) -> FloorMark {
        self.mark
    }

    /// Returns whether every member has this change or knows that it is superseded.
    pub fn covers(&self, dot: &Dot) -> bool {
        self.vector.covers(dot) || self.has_closed(&dot.writer)
    }

    /// Returns whether a writer is closed.
    pub fn has_closed(&self, writer: &Writer) -> bool {
        !self.closed.is_empty() && self.closed.contains(&writer.mark())
    }

    /// Returns the number of closed writers.
    pub fn closed(&self) -> usize {
        self.closed.len()
    }

    /// Returns how many writers the next round may close.
    pub(super) fn room(&self) -> usize {
        CLOSED_IN_ALL_MAX.saturating_sub(self.closed.len()).min(CLOSED_MAX)
    }

    /// Returns the most recent GC rounds, oldest first.
    pub fn latest(&self) -> &[Agreed] {
        &self.latest
    }

    /// Returns whether this round is among the most recent ones.
    pub(super) fn has(&self, cut: &Cut) -> bool {
        self.latest.iter().any(|latest| latest.cut == *cut)
    }

    /// Returns whether `id` identifies this watermark, possibly without some of its recent rounds.
    pub fn rests_on(&self, id: u64) -> bool {
        if self.mark.id == id {
            return true;
        }
        let latest: Vec<u64> = self.latest.iter().map(|latest| latest.cut.id()).collect();
        let without = |some: u32| {
            let those = latest.iter().enumerate().filter(|(at, _)| some >> at & 1 == 1);
            those.fold(self.mark.id, |id, (_, cut)| id ^ cut)
        };
        (0..1 << latest.len()).any(|some| without(some) == id)
    }

    /// Returns a copy with one more GC round applied.
    #[must_use]
    pub fn with(&self, agreed: &Agreed) -> Self {
        let mut floor = self.clone();
        floor.add(agreed);
        floor
    }

    /// Applies a GC round.
    pub fn add(&mut self, agreed: &Agreed) {
        let cut = &agreed.cut;
        self.mark = FloorMark { cuts: self.mark.cuts + 1, id: self.mark.id ^ cut.id() };
        self.closed.extend(cut.closes.iter().map(|closing| closing.writer.mark()));
        for (writer, seq) in cut.vector.iter() {
            self.vector.raise(*writer, *seq);
        }
        let closed = &self.closed;
        self.vector.retain(|writer, _| !closed.contains(&writer.mark()));
        self.latest.push(agreed.clone());
        let surplus = self.latest.len().saturating_sub(LATEST_MAX);
        self.latest.drain(..surplus);
    }

    /// Encodes the watermark.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a watermark.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, FLOOR_BYTES_MAX)
    }
}

/// Deserializes the recent rounds and enforces their limit, since they may come from a peer or a
/// file.
fn latest<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Agreed>, D::Error> {
    let latest = Vec::<Agreed>::deserialize(from)?;
    match latest.len() {
        0..=LATEST_MAX => Ok(latest),
        found => Err(D::Error::custom(format!("{found} recent GC rounds; the maximum is {LATEST_MAX}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(n: u64) -> Writer {
        Writer { node: NodeId([1; 32]), incarnation: n }
    }

    fn cut(after: u64, closes: u64, open: u64) -> Agreed {
        let closing = Closing { writer: writer(closes), seen: 3, beyond: vec![5] };
        let vector = Vector::from(vec![(writer(open), 2)]);
        let cut = Cut { after, vector, closes: vec![closing], forgets: Vec::new(), members: 0 };
        Agreed { cut, consents: Vec::new() }
    }

    #[test]
    fn a_floor_is_the_same_whatever_the_order_of_its_cuts() {
        let (one, other) = (cut(0, 1, 2), cut(0, 2, 3));
        let floor = Floor::default();
        let (both, turned) = (floor.with(&one).with(&other), floor.with(&other).with(&one));
        assert_eq!(both.mark(), turned.mark());
        assert_eq!((&both.vector, &both.closed), (&turned.vector, &turned.closed));
        let dot = |n, seq| Dot { writer: writer(n), seq };
        assert!(both.covers(&dot(1, 9)) && both.covers(&dot(2, 9)) && both.covers(&dot(3, 2)));
        assert!(!both.covers(&dot(3, 3)) && !both.covers(&dot(4, 1)));
        assert_eq!(Floor::decode(&both.encode()).unwrap(), both);
        assert_eq!(Agreed::decode(&one.encode()).unwrap(), one);
    }

    /// With 32 recent rounds, the subset search would take minutes.
    #[test]
    fn a_floor_with_more_latest_cuts_than_it_keeps_is_refused() {
        let mut floor = Floor { latest: vec![cut(0, 1, 2); LATEST_MAX], ..Floor::default() };
        assert_eq!(Floor::decode(&floor.encode()).unwrap(), floor);
        floor.latest.push(cut(0, 1, 2));
        assert!(Floor::decode(&floor.encode()).is_err());
    }

    #[test]
    fn a_floor_rests_on_what_it_was_before_any_of_its_latest_cuts() {
        let cuts: Vec<Agreed> = (0..6).map(|n| cut(n, n + 10, 1)).collect();
        let floors = cuts.iter().scan(Floor::default(), |floor, cut| {
            *floor = floor.with(cut);
            Some(floor.clone())
        });
        let floors: Vec<Floor> = floors.collect();
        let last = &floors[5];
        assert!((2..6).all(|at| last.rests_on(floors[at].mark().id)));
        assert!(last.rests_on(floors[2].with(&cuts[4]).mark().id));
        assert!(!last.rests_on(floors[1].mark().id) && !last.rests_on(0) && !last.rests_on(7));
    }
}
