//! The garbage-collection watermark: changes that every member has stored. Tombstones and causal
//! metadata below it can be dropped.
//!
//! Without it a replica grows forever: each agent start adds a writer to the version vector, each
//! write references the whole history of its fields, and tombstones must be kept. So the members
//! periodically agree on a causally stable cut (Baquero, Almeida and Shoker, "Making
//! Operation-Based CRDTs Operation-Based", 2014, without its clocks). One member sends a
//! [`GcProposal`], and each member that has all of it on disk signs an acknowledgement
//! ([`ack_gc`](crate::Replica::ack_gc)). Once all have signed, each applies the round to its
//! [`GcWatermark`] ([`apply_gc`](crate::Replica::apply_gc)).
//!
//! A round has three effects. Inactive writers are *closed*: apart from their changes, only an
//! 8-byte hash of each remains. Writes stop referencing changes that were superseded below the
//! watermark (`Document::trim_causal_context`). Tombstones are dropped, together with the changes
//! that they superseded.
//!
//! Rounds commute, because what all members have acknowledged stays true. Two concurrent proposals
//! can therefore both succeed, in either order. A watermark is identified by the XOR of its rounds'
//! hashes, which is order-independent.
//!
//! Two replicas exchange changes only while they have the same watermark. A member that missed the
//! end of a round is sent the round and applies it. A node can lack changes below the watermark if
//! its disk was rolled back or damaged, or if it was admitted by a member that did not have them
//! yet. It then *resyncs* ([`resync_from`](crate::Replica::resync_from)): it atomically adopts a
//! member's full snapshot, and adds the changes that only it has.

use std::collections::BTreeSet;

use peerage_types::codec::{self, DecodeError};
use peerage_types::id::NodeId;
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_bytes::ByteArray;

use crate::vector::{Dot, VersionVector, Writer, short_hash};

/// Number of recent GC rounds that a watermark keeps for members that missed one.
pub const RECENT_ROUNDS_MAX: usize = 3;

/// Maximum number of inactive writers that one GC round closes (removes from the version vector).
pub const CLOSED_MAX: usize = 1024;

/// Maximum number of tombstones dropped in one GC round.
pub const TOMBSTONES_MAX: usize = 1024;

/// Maximum size of an encoded GC certificate, with the signatures of a thousand members. A
/// watermark's recent rounds fit in one sync frame.
pub const CERTIFICATE_BYTES_MAX: usize = 500 * 1024;

/// Maximum number of version vector entries in one GC proposal. Each entry is for a writer that
/// stays active.
pub(crate) const OPEN_WRITERS_MAX: usize = 3500;

/// Maximum size of an encoded GC watermark, in bytes. It fits the hashes of about 400,000 retired
/// writers. Each agent restart retires one, so that is eight years of weekly restarts of 1,000
/// nodes.
pub const WATERMARK_BYTES_MAX: usize = 4_000_000;

/// Maximum total number of closed (retired) writers that a GC watermark records.
const CLOSED_TOTAL_MAX: usize = 300_000;

/// The version of a GC watermark: its number of rounds and its ID.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GcVersion {
    /// Number of GC rounds applied.
    #[serde(rename = "n")]
    pub cuts: u64,
    /// The XOR of the rounds' hashes.
    #[serde(rename = "x")]
    pub id: u64,
}

/// An inactive writer that a GC round closes (removes from the version vector), with the sequence
/// numbers of its changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedWriter {
    /// The writer.
    #[serde(rename = "w")]
    pub writer: Writer,
    /// The sequence number up to which all of the writer's changes were received, without gaps.
    #[serde(rename = "q")]
    pub seen: u64,
    /// The sequence numbers of the writer's changes that were received after a gap. The changes in
    /// the gap were lost when the writer stopped.
    #[serde(rename = "b", default, skip_serializing_if = "Vec::is_empty")]
    pub beyond: Vec<u64>,
}

/// A proposal for one GC round: a causally stable cut.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcProposal {
    /// The ID of the watermark that the proposal builds on.
    #[serde(rename = "a")]
    pub after: u64,
    /// For each writer that stays active, the sequence number up to which every member has its
    /// changes on disk.
    #[serde(rename = "v")]
    pub vector: VersionVector,
    /// The inactive writers that this round closes (removes from the version vector).
    #[serde(rename = "c", default)]
    pub closes: Vec<ClosedWriter>,
    /// The dots of the tombstones that this round drops. A tombstone is a change that only deletes
    /// a field or a document.
    #[serde(rename = "f", default)]
    pub forgets: Vec<Dot>,
    /// The members that must acknowledge, as a [`Membership::fingerprint`](crate::Membership::fingerprint).
    #[serde(rename = "m")]
    pub members: u64,
}

impl GcProposal {
    /// Returns the hash that this round contributes to the watermark ID.
    pub fn id(&self) -> u64 {
        u64::from_be_bytes(short_hash(self))
    }

    fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }
}

/// A member's signed acknowledgement of a GC proposal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GcAck(pub(crate) ByteArray<SIGNATURE_LEN>);

impl GcAck {
    pub(crate) fn sign(proposal: &GcProposal, key: &Keypair) -> Self {
        Self(ByteArray::new(key.sign(Domain::Cut, &proposal.encode())))
    }

    /// Returns whether this is a valid signature of `member` for the proposal.
    pub fn is_valid_for(&self, member: &NodeId, proposal: &GcProposal) -> bool {
        member.verify(Domain::Cut, &proposal.encode(), &self.0).is_ok()
    }
}

/// A GC proposal together with the members' acknowledgements.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcCertificate {
    /// The proposal.
    #[serde(rename = "c")]
    pub cut: GcProposal,
    /// The members, each with its signature.
    #[serde(rename = "s")]
    pub consents: Vec<(NodeId, GcAck)>,
}

impl GcCertificate {
    /// Returns whether every member that the proposal requires has signed it. To rule out a made-up
    /// member set, `me` must be among the signers, or else (if `me` was admitted after the round)
    /// all of `others` must be.
    pub fn is_unanimous<'a>(
        &self,
        me: &NodeId,
        others: impl IntoIterator<Item = &'a NodeId>,
    ) -> bool {
        let signers: BTreeSet<NodeId> = self.consents.iter().map(|(node, _)| *node).collect();
        let is_known =
            signers.contains(me) || others.into_iter().all(|other| signers.contains(other));
        let bytes = self.cut.encode();
        is_known
            && u64::from_be_bytes(short_hash(&signers)) == self.cut.members
            && self
                .consents
                .iter()
                .all(|(node, ack)| node.verify(Domain::Cut, &bytes, &ack.0).is_ok())
    }

    /// Encodes the certificate.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a certificate.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, CERTIFICATE_BYTES_MAX)
    }
}

/// The GC watermark: the combined result of all GC rounds so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcWatermark {
    #[serde(rename = "m")]
    version: GcVersion,
    /// For each active writer, the sequence number up to which every member has its changes.
    #[serde(rename = "v")]
    vector: VersionVector,
    /// The [`Writer::fingerprint`] of each closed writer: an inactive writer whose changes every
    /// member has.
    #[serde(rename = "c")]
    closed: BTreeSet<u64>,
    /// The most recent rounds, oldest first. Invariant: at most [`RECENT_ROUNDS_MAX`], because
    /// [`descends_from`](Self::descends_from) tries every subset.
    #[serde(rename = "l", deserialize_with = "deserialize_recent_rounds")]
    latest: Vec<GcCertificate>,
}

impl GcWatermark {
    /// Returns the version of this watermark.
    pub fn version(&self) -> GcVersion {
        self.version
    }

    /// Returns whether every member has this change or knows that it is superseded.
    pub fn covers(&self, dot: &Dot) -> bool {
        self.vector.covers(dot) || self.has_closed(&dot.writer)
    }

    /// Returns whether a GC round has closed `writer`, meaning that it is inactive and every member
    /// has all of its changes.
    pub fn has_closed(&self, writer: &Writer) -> bool {
        !self.closed.is_empty() && self.closed.contains(&writer.fingerprint())
    }

    /// Returns the number of closed writers.
    pub fn closed_count(&self) -> usize {
        self.closed.len()
    }

    /// Returns the maximum number of writers that the next GC round can close without exceeding the
    /// limits.
    pub(crate) fn max_writers_to_close(&self) -> usize {
        CLOSED_TOTAL_MAX.saturating_sub(self.closed.len()).min(CLOSED_MAX)
    }

    /// Returns the most recent GC rounds, oldest first.
    pub fn recent_rounds(&self) -> &[GcCertificate] {
        &self.latest
    }

    /// Returns whether this round is among the most recent ones.
    pub(crate) fn has_recent_round(&self, proposal: &GcProposal) -> bool {
        self.latest.iter().any(|latest| latest.cut == *proposal)
    }

    /// Returns whether `id` identifies this watermark, possibly without some of its recent rounds.
    pub fn descends_from(&self, id: u64) -> bool {
        if self.version.id == id {
            return true;
        }
        let round_ids: Vec<u64> = self.latest.iter().map(|round| round.cut.id()).collect();
        // Each bit of `subset` selects a round to leave out, which XOR removes from the ID.
        (0..1u32 << round_ids.len()).any(|subset| {
            let left_out = round_ids.iter().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1);
            left_out.fold(self.version.id, |id, (_, round_id)| id ^ round_id) == id
        })
    }

    /// Returns a copy with one more GC round applied.
    #[must_use]
    pub fn with_round(&self, certificate: &GcCertificate) -> Self {
        let mut watermark = self.clone();
        watermark.add(certificate);
        watermark
    }

    /// Applies a GC round.
    pub fn add(&mut self, certificate: &GcCertificate) {
        let cut = &certificate.cut;
        self.version = GcVersion { cuts: self.version.cuts + 1, id: self.version.id ^ cut.id() };
        self.closed.extend(cut.closes.iter().map(|closing| closing.writer.fingerprint()));
        for (writer, seq) in cut.vector.iter() {
            self.vector.raise(*writer, *seq);
        }
        self.vector.retain(|writer, _| !self.closed.contains(&writer.fingerprint()));
        self.latest.push(certificate.clone());
        let surplus = self.latest.len().saturating_sub(RECENT_ROUNDS_MAX);
        self.latest.drain(..surplus);
    }

    /// Encodes the watermark.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a watermark.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, WATERMARK_BYTES_MAX)
    }
}

/// Deserializes the recent rounds and enforces their limit, since they may come from a peer or a
/// file.
fn deserialize_recent_rounds<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<GcCertificate>, D::Error> {
    let latest = Vec::<GcCertificate>::deserialize(deserializer)?;
    match latest.len() {
        0..=RECENT_ROUNDS_MAX => Ok(latest),
        found => Err(D::Error::custom(format!(
            "the data lists {found} recent garbage-collection rounds, but the maximum is \
             {RECENT_ROUNDS_MAX}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_writer(incarnation: u64) -> Writer {
        Writer { node: NodeId([1; 32]), incarnation }
    }

    fn test_certificate(after: u64, closes: u64, open: u64) -> GcCertificate {
        let closing = ClosedWriter { writer: test_writer(closes), seen: 3, beyond: vec![5] };
        let vector = VersionVector::from(vec![(test_writer(open), 2)]);
        let cut =
            GcProposal { after, vector, closes: vec![closing], forgets: Vec::new(), members: 0 };
        GcCertificate { cut, consents: Vec::new() }
    }

    #[test]
    fn watermark_is_independent_of_round_order() {
        let one = test_certificate(0, 1, 2);
        let other = test_certificate(0, 2, 3);
        let watermark = GcWatermark::default();
        let both = watermark.with_round(&one).with_round(&other);
        let turned = watermark.with_round(&other).with_round(&one);
        assert_eq!(both.version(), turned.version());
        assert_eq!((&both.vector, &both.closed), (&turned.vector, &turned.closed));
        let dot = |n, seq| Dot { writer: test_writer(n), seq };
        assert!(both.covers(&dot(1, 9)) && both.covers(&dot(2, 9)) && both.covers(&dot(3, 2)));
        assert!(!both.covers(&dot(3, 3)) && !both.covers(&dot(4, 1)));
        assert_eq!(GcWatermark::decode(&both.encode()).unwrap(), both);
        assert_eq!(GcCertificate::decode(&one.encode()).unwrap(), one);
    }

    /// Decoding must limit the number of recent rounds, because `descends_from` tries every subset
    /// of them. With 32 rounds, that would take minutes.
    #[test]
    fn watermark_with_too_many_rounds_is_rejected() {
        let mut watermark = GcWatermark {
            latest: vec![test_certificate(0, 1, 2); RECENT_ROUNDS_MAX],
            ..GcWatermark::default()
        };
        assert_eq!(GcWatermark::decode(&watermark.encode()).unwrap(), watermark);
        watermark.latest.push(test_certificate(0, 1, 2));
        assert!(GcWatermark::decode(&watermark.encode()).is_err());
    }

    #[test]
    fn watermark_descends_only_from_recent_ancestors() {
        let cuts: Vec<GcCertificate> = (0..6).map(|n| test_certificate(n, n + 10, 1)).collect();
        let watermarks = cuts.iter().scan(GcWatermark::default(), |watermark, cut| {
            *watermark = watermark.with_round(cut);
            Some(watermark.clone())
        });
        let watermarks: Vec<GcWatermark> = watermarks.collect();
        let last = &watermarks[5];
        assert!((2..6).all(|at| last.descends_from(watermarks[at].version().id)));
        assert!(last.descends_from(watermarks[2].with_round(&cuts[4]).version().id));
        assert!(
            !last.descends_from(watermarks[1].version().id)
                && !last.descends_from(0)
                && !last.descends_from(7)
        );
    }
}
