//! A replica's side of an anti-entropy session: what it sends, and how it adopts the peer's version
//! vector. [`crate::sync`] has the frames.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::sync::ProvenVector;
use crate::vector::hex_digest;
use crate::{
    Commit, Dot, Outputs, Replica, SignedChange, SignedHead, StoreOp, VersionVector, Writer,
    is_seen,
};

/// Maximum number of signed heads (proofs of a writer's latest sequence number) verified per sync
/// session. The next session continues with the rest.
const SIGNED_HEADS_PER_SYNC: usize = 512;

impl Replica {
    /// Returns a digest of the durable state as 16 hex digits, for comparison between nodes.
    ///
    /// The version vector alone is not enough. A change that arrives after a gap lies beyond the
    /// vector, and stays there if the missing change is lost with its writer. The vector also
    /// reveals neither withheld changes nor equivocation.
    pub fn digest(&self) -> String {
        let mut after_gap = Vec::new();
        for (writer, log) in &self.log {
            let seen = self.durable.seen(writer);
            // Scan the log backwards: usually no change is newer than the vector entry, and the
            // scan stops immediately.
            let latest = log.keys().rev().take_while(|seq| **seq > seen);
            let dots = latest.map(|seq| Dot { writer: *writer, seq: *seq });
            after_gap.extend(dots.filter(|dot| !self.undurable.contains(dot)));
        }
        after_gap.sort_unstable();
        hex_digest(&(self.stored_watermark.version(), &self.durable, after_gap, self.fingerprint))
    }

    /// Computes one side of an anti-entropy session: the changes missing from a peer with the
    /// vector `since` and the same GC watermark, and the vector that the peer may adopt once it has
    /// them. Both cover durable state only.
    pub fn delta(&self, since: &VersionVector) -> (Vec<SignedChange>, ProvenVector) {
        let mut changes = Vec::new();
        for (writer, log) in &self.log {
            let unseen_seqs = since.seen(writer).saturating_add(1)..;
            changes.extend(log.range(unseen_seqs).map(|(_, change)| change.clone()));
        }
        if !self.undurable.is_empty() {
            changes.retain(|change| !self.undurable.contains(&change.dot));
        }
        // A peer accepts an abridged change (one stripped of overwritten values) only after the
        // newer changes that overwrote those values. So abridged changes are sent last, newest
        // first. The other changes have the key `None`, which sorts before them.
        changes
            .sort_by_cached_key(|change| change.is_abridged().then_some(Reverse(change.stamp())));
        let new_heads = self.signed_heads.values().filter(|head| !since.covers(&head.dot));
        let heads = new_heads.map(|head| SignedHead::clone(head)).collect();
        (changes, ProvenVector { vector: self.durable.clone(), tallies: heads })
    }

    /// Adopts the peer's version vector at the end of an anti-entropy session. Any change that the
    /// vector covers but the peer did not send counts as superseded. A vector entry is accepted
    /// only if the writer's own signatures prove it.
    pub fn absorb(&mut self, seen: &ProvenVector) -> Outputs {
        let mut outputs = Outputs::default();
        // The signed heads come first, because they prove the vector's entries.
        self.absorb_signed_heads(&seen.tallies, &mut outputs.commit);
        for (&writer, &seq) in seen.vector.iter() {
            let is_new = seq > self.vector.seen(&writer) && !self.watermark.has_closed(&writer);
            if is_new && !self.is_flooded_by(&writer.node) && self.has_written(&Dot { writer, seq })
            {
                self.stored_seen.raise(writer, seq);
                outputs.commit.ops.push(StoreOp::Seen(writer, seq));
                self.advance_vector(writer, seq);
                outputs.commit.advances.push((writer, self.vector.seen(&writer)));
                outputs.notify.extend(self.release_completed_commits(writer));
            }
        }
        self.resolve_references();
        // Advancing the vector can make more superseded changes evictable, so enforce the quota
        // again.
        self.evict_over_quota(&mut outputs.commit);
        outputs
    }

    /// Stores the signed heads that prove something new. Stops at the first forged one.
    fn absorb_signed_heads(&mut self, heads: &[SignedHead], commit: &mut Commit) {
        let needed = heads.iter().filter(|head| self.needs_proof(&head.dot));
        for head in Vec::from_iter(needed.take(SIGNED_HEADS_PER_SYNC)) {
            // An earlier head of this list may have proved it.
            if self.has_written(&head.dot) {
                continue;
            }
            if !head.is_signed(self.datacenter) {
                break;
            }
            let head = Arc::new(head.clone());
            commit.ops.push(StoreOp::Tally(head.clone()));
            self.record_signed_head(head);
        }
    }

    pub(crate) fn record_signed_head(&mut self, head: Arc<SignedHead>) {
        let writer = head.dot.writer;
        let known_seq = self.signed_heads.get(&writer).map_or(0, |head| head.dot.seq);
        if known_seq < head.dot.seq && !self.watermark.has_closed(&writer) {
            self.signed_heads.insert(writer, head);
        }
    }

    /// Returns whether a peer claims to have seen changes that no signature proves. Call it after
    /// the peer's vector was [absorbed](Self::absorb). Returns `false` if the peer sent more signed
    /// heads than one session verifies, because the rest may hold the proof.
    pub fn is_unproven(&self, seen: &ProvenVector) -> bool {
        seen.tallies.len() <= SIGNED_HEADS_PER_SYNC
            && seen.vector.iter().any(|(&writer, &seq)| self.needs_proof(&Dot { writer, seq }))
    }

    /// Returns whether nothing here proves that `dot` was written. Flooding writers are ignored.
    fn needs_proof(&self, dot: &Dot) -> bool {
        !self.has_written(dot) && !self.is_flooded_by(&dot.writer.node)
    }

    /// Returns whether the writer's own signatures prove that it has written up to `dot`.
    fn has_written(&self, dot: &Dot) -> bool {
        is_seen(&self.vector, &self.watermark, dot)
            || self.last_logged_seq(&dot.writer).is_some_and(|last| last >= dot.seq)
            || self.signed_heads.get(&dot.writer).is_some_and(|head| head.dot.seq >= dot.seq)
    }

    pub(crate) fn last_logged_seq(&self, writer: &Writer) -> Option<u64> {
        self.log.get(writer)?.keys().next_back().copied()
    }
}
