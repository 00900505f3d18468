//! Floors: what every member holds, so that nobody has to name or keep it for the others any more.
//!
//! Without floors a replica grows for ever: each start of an agent adds a writer to the vector, each
//! write names all that was ever seen of its fields, and what says that a document is gone must stay.
//! So the members agree on *cuts* from time to time (causal stability: Baquero, Almeida and Shoker,
//! "Making Operation-Based CRDTs Operation-Based", 2014, without its clocks). One member proposes a
//! [`Cut`]. Each member that holds all of it on disk agrees, by its signature ([`Replica::agree`]). When
//! all have agreed, each adds the cut to its [`Floor`] ([`Replica::add`]):
//!
//! - A writer that writes no more is *closed*: eight bytes are left of it, beside its changes.
//! - A write no longer names what a change below the floor had superseded (`Document::settle`).
//! - A change that only says that something is gone is forgotten, with what it had superseded.
//!
//! A cut holds whatever else is agreed before it or after it: each part of it is true for good once
//! all members have said it. So two cuts that are proposed at once may both come about, in either
//! order. A floor is known by the exclusive or of its cuts' hashes, which no order changes.
//!
//! Two replicas exchange changes only while they stand on one floor. A member that missed the end of
//! an agreement is told the cut, and adds it. A node that does not hold what a floor rests on has a
//! disk that was rolled back or damaged, or was let in by a member that did not hold it yet. It
//! *returns* ([`Replica::returned`]): it takes over all that a member holds, at once, and adds the
//! changes that only it has.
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

/// How many of the latest cuts a floor keeps, for members that missed one of them.
pub const LATEST_MAX: usize = 3;

/// How many writers one cut closes at most.
pub const CLOSED_MAX: usize = 1024;

/// How many changes one cut forgets at most.
pub const MARKERS_MAX: usize = 1024;

/// How large an encoded cut may be, with the signatures of a thousand members. One frame of a session
/// holds the latest cuts of a floor.
pub const AGREED_BYTES_MAX: usize = 500 * 1024;

/// How many writers that go on one cut names at most.
pub(super) const NAMED_MAX: usize = 3500;

/// How large an encoded floor may be. It has room for some 400,000 closed writers: 1,000 nodes that
/// are restarted once a week take eight years to fill it.
pub const FLOOR_BYTES_MAX: usize = 4_000_000;

/// Up to which size of the floor writers are closed.
const CLOSED_IN_ALL_MAX: usize = 300_000;

/// Tells floors apart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FloorMark {
    /// How many cuts it was made of.
    #[serde(rename = "n")]
    pub cuts: u64,
    /// The exclusive or of their hashes.
    #[serde(rename = "x")]
    pub id: u64,
}

/// A writer that writes no more, with the numbers of its changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closing {
    /// The writer.
    #[serde(rename = "w")]
    pub writer: Writer,
    /// Up to which number its changes were seen.
    #[serde(rename = "q")]
    pub seen: u64,
    /// The numbers of its changes behind a gap. The changes in the gap were lost with their writer.
    #[serde(rename = "b", default, skip_serializing_if = "Vec::is_empty")]
    pub beyond: Vec<u64>,
}

/// What the members agree on at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The floor on which it rests, by its id.
    #[serde(rename = "a")]
    pub after: u64,
    /// What every member holds on disk of the writers that go on.
    #[serde(rename = "v")]
    pub vector: Vector,
    /// The writers that are closed.
    #[serde(rename = "c", default)]
    pub closes: Vec<Closing>,
    /// The changes that are forgotten although nothing supersedes them. Each says only that a field
    /// or a document is gone.
    #[serde(rename = "f", default)]
    pub forgets: Vec<Dot>,
    /// Who has to agree, by [`Membership::mark`](super::Membership::mark).
    #[serde(rename = "m")]
    pub members: u64,
}

impl Cut {
    /// What the cut adds to the id of a floor.
    pub fn id(&self) -> u64 {
        u64::from_be_bytes(hash(self))
    }

    fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }
}

/// The signature of a member that agrees to a cut.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Consent(pub(super) ByteArray<SIGNATURE_LEN>);

impl Consent {
    pub(super) fn sign(cut: &Cut, key: &Keypair) -> Self {
        Self(ByteArray::new(key.sign(Domain::Cut, &cut.encode())))
    }

    /// Whether this member agreed to this cut.
    pub fn is_of(&self, member: &NodeId, cut: &Cut) -> bool {
        member.verify(Domain::Cut, &cut.encode(), &self.0).is_ok()
    }
}

/// A cut, and the members that agreed to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreed {
    /// The cut.
    #[serde(rename = "c")]
    pub cut: Cut,
    /// The members, each with its signature.
    #[serde(rename = "s")]
    pub consents: Vec<(NodeId, Consent)>,
}

impl Agreed {
    /// Whether all who had to agree did so. This node must be one of them or, where it was let in since,
    /// must know no other member that is none of them.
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

    /// Its binary form.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads a cut with its signatures.
    ///
    /// # Errors
    /// [`DecodeError`], for bytes of any content.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, AGREED_BYTES_MAX)
    }
}

/// All that the members have agreed on so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    #[serde(rename = "m")]
    mark: FloorMark,
    /// What every member holds of the writers that are not closed.
    #[serde(rename = "v")]
    vector: Vector,
    /// The closed writers, by [`Writer::mark`].
    #[serde(rename = "c")]
    closed: BTreeSet<u64>,
    /// The latest cuts, the last one last. Invariant: at most [`LATEST_MAX`], for
    /// [`rests_on`](Self::rests_on) tries every choice of them.
    #[serde(rename = "l", deserialize_with = "latest")]
    latest: Vec<Agreed>,
}

impl Floor {
    /// Which floor it is.
    pub fn mark(&self) -> FloorMark {
        self.mark
    }

    /// Whether every member holds a change, or knows that it is superseded.
    pub fn covers(&self, dot: &Dot) -> bool {
        self.vector.covers(dot) || self.has_closed(&dot.writer)
    }

    /// Whether a writer is closed.
    pub fn has_closed(&self, writer: &Writer) -> bool {
        !self.closed.is_empty() && self.closed.contains(&writer.mark())
    }

    /// How many writers are closed.
    pub fn closed(&self) -> usize {
        self.closed.len()
    }

    /// How many more writers one cut may close.
    pub(super) fn room(&self) -> usize {
        CLOSED_IN_ALL_MAX.saturating_sub(self.closed.len()).min(CLOSED_MAX)
    }

    /// The latest cuts, the last one last.
    pub fn latest(&self) -> &[Agreed] {
        &self.latest
    }

    /// Whether a cut was added lately.
    pub(super) fn has(&self, cut: &Cut) -> bool {
        self.latest.iter().any(|latest| latest.cut == *cut)
    }

    /// Whether this is the floor of that id, or would be without some of its latest cuts.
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

    /// The floor with one more cut.
    #[must_use]
    pub fn with(&self, agreed: &Agreed) -> Self {
        let mut floor = self.clone();
        floor.add(agreed);
        floor
    }

    /// Adds a cut.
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

    /// Its binary form.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads a floor.
    ///
    /// # Errors
    /// [`DecodeError`], for bytes of any content.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, FLOOR_BYTES_MAX)
    }
}

/// Reads the latest cuts of a floor, which may come from another node or out of a file.
fn latest<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Agreed>, D::Error> {
    let latest = Vec::<Agreed>::deserialize(from)?;
    match latest.len() {
        0..=LATEST_MAX => Ok(latest),
        found => Err(D::Error::custom(format!("{found} latest cuts; {LATEST_MAX} is the most"))),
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

    /// With 32 latest cuts, the search for what a floor rests on would take minutes.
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
