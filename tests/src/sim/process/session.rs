//! A symmetric anti-entropy session. Each side sends its version vector, then the changes that the
//! other lacks, then the vector that the other reaches by storing them. If the GC watermarks
//! differ, the sides first exchange their latest GC certificates. If they still differ, the side
//! with the lower watermark resyncs.

use std::cmp::Ordering;

use peerage_proto::id::NodeId;
use peerage_proto::replica::gc_watermark::GcVersion;
use peerage_proto::replica::sync::{ProvenVector, SyncSummary};
use peerage_proto::replica::{GcCertificate, ReplicaSnapshot, SignedChange};
use peerage_proto::time::Now;

use super::{DeferredAction, Effect, Process};
use crate::sim::injected_bugs::InjectedBug;
use crate::sim::network::{Body, Part};

/// Maximum number of changes in one part of a session.
const CHANGES_PER_PART: usize = 4;

/// The state of one sync session. It is kept after the session ends, so that a delayed message is
/// not mistaken for the start of a new session.
#[derive(Debug)]
pub(super) struct SimSyncSession {
    peer: NodeId,
    /// Identifies the peer's agent process across restarts. `None` until the peer responds.
    peer_run: Option<u64>,
    /// The sequence number of the next expected part.
    next: usize,
    /// The sequence number of the next part to send.
    sent: usize,
    /// The GC watermark that this side last announced.
    watermark: GcVersion,
    /// Whether the peer's latest GC certificates have arrived. The next field is true from then
    /// until this side has applied them and sent a new summary.
    has_certificates: bool,
    reopens: bool,
    /// The peer's second summary, buffered if it arrives before this side has sent its own second
    /// summary.
    peer_summary: Option<SyncSummary>,
    /// The snapshot being received during a resync.
    snapshot: Option<ReplicaSnapshot>,
    ended: bool,
}

/// The header of a sync message, which identifies its session and its position in that session.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartHeader {
    pub(super) from: NodeId,
    pub(super) session: u64,
    pub(super) from_run: u64,
    pub(super) to_run: Option<u64>,
    pub(super) index: usize,
}

impl Process {
    /// Opens an anti-entropy session.
    pub fn open_session(&mut self, peer: NodeId, session: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.start_session(peer, session, &mut effects);
        effects
    }

    pub(super) fn start_session(&mut self, peer: NodeId, session: u64, effects: &mut Vec<Effect>) {
        self.insert_session(session, peer, None);
        self.send_summary(session, effects);
    }

    fn insert_session(&mut self, session: u64, peer: NodeId, peer_run: Option<u64>) {
        let stream = SimSyncSession {
            peer,
            peer_run,
            next: 0,
            sent: 0,
            watermark: GcVersion::default(),
            has_certificates: false,
            reopens: false,
            peer_summary: None,
            snapshot: None,
            ended: false,
        };
        self.sessions.insert(session, stream);
    }

    /// Sends the summary of this node's state.
    fn send_summary(&mut self, session: u64, effects: &mut Vec<Effect>) {
        let replica = self.replica();
        let (vector, floor) =
            (replica.durable_vector().clone(), replica.stored_gc_watermark().version());
        let contents = replica.content_fingerprint();
        if let Some(stream) = self.sessions.get_mut(&session) {
            stream.watermark = floor;
        }
        self.send_part(
            session,
            Part::Open(SyncSummary { vector, floor, contents, salt: 1 }),
            effects,
        );
    }

    pub(super) fn reopen(&mut self, session: u64, effects: &mut Vec<Effect>) {
        let Some(stream) = self.sessions.get_mut(&session).filter(|stream| !stream.ended) else {
            return;
        };
        stream.reopens = false;
        let theirs = stream.peer_summary.take();
        self.send_summary(session, effects);
        if let Some(theirs) = theirs {
            self.handle_summary(session, &theirs, effects);
        }
    }

    pub(super) fn handle_part(
        &mut self,
        header: PartHeader,
        part: Part,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        let PartHeader { from, session, from_run, to_run, index } = header;
        let answers = to_run.is_none() && index == 0 && !self.sessions.contains_key(&session);
        if answers {
            self.insert_session(session, from, Some(from_run));
        }
        let Some(stream) = self.sessions.get_mut(&session) else { return };
        let is_its = stream.peer == from
            && *stream.peer_run.get_or_insert(from_run) == from_run
            && to_run.is_none_or(|run| run == self.run);
        if !is_its || stream.ended || index < stream.next {
            return;
        }
        if index > stream.next && self.bug != Some(InjectedBug::AcceptsTruncatedSessions) {
            stream.ended = true;
            return;
        }
        stream.next = index + 1;
        match part {
            Part::Open(have) => {
                if answers {
                    self.send_summary(session, effects);
                }
                match self.sessions.get_mut(&session).filter(|stream| stream.reopens) {
                    Some(stream) => stream.peer_summary = Some(have),
                    None => self.handle_summary(session, &have, effects),
                }
            }
            Part::GcCertificates(cuts) => self.apply_certificates(session, &cuts),
            Part::Changes(changes) => match &mut stream.snapshot {
                Some(holdings) => holdings.changes.extend(changes),
                None => {
                    self.merge(changes, now);
                    self.pipeline.reply_after_commit(DeferredAction::Merged { session });
                }
            },
            Part::Watermark(floor) => {
                if let Some(holdings) = &mut stream.snapshot {
                    holdings.floor = floor;
                }
            }
            Part::End(seen) => {
                stream.ended = true;
                match stream.snapshot.take() {
                    Some(holdings) => {
                        let ProvenVector { vector, tallies } = seen;
                        self.resync(session, ReplicaSnapshot { vector, tallies, ..holdings }, now);
                    }
                    None => {
                        self.pipeline.reply_after_commit(DeferredAction::Absorb { session, seen })
                    }
                }
            }
        }
    }

    /// Continues the session after receiving the peer's summary.
    fn handle_summary(&mut self, session: u64, theirs: &SyncSummary, effects: &mut Vec<Effect>) {
        let mark = self.replica().stored_gc_watermark().version();
        let Some(stream) = self.sessions.get_mut(&session) else { return };
        let order = match self.bug {
            Some(InjectedBug::IgnoresWatermarks) => Ordering::Equal,
            _ => stream.watermark.cmp(&theirs.floor),
        };
        if order != Ordering::Equal && !stream.has_certificates {
            let cuts = self.replica().stored_gc_watermark().recent_rounds().to_vec();
            return self.send_part(session, Part::GcCertificates(cuts), effects);
        }
        if stream.watermark != mark && self.bug != Some(InjectedBug::IgnoresWatermarks) {
            // A GC round completed meanwhile. Leave the sync to the next session.
            stream.ended = true;
            return;
        }
        match order {
            Ordering::Equal => {
                let (changes, seen) = self.replica().delta(&theirs.vector);
                self.send_all(session, &changes, seen, effects);
            }
            Ordering::Less => {
                stream.snapshot = Some(ReplicaSnapshot::default());
                self.send_part(session, Part::End(ProvenVector::default()), effects);
            }
            Ordering::Greater => {
                let ReplicaSnapshot { changes, vector, tallies, floor } = self.replica().snapshot();
                self.send_part(session, Part::Watermark(floor), effects);
                self.send_all(session, &changes, ProvenVector { vector, tallies }, effects);
            }
        }
    }

    /// Applies the peer's latest GC certificates as far as possible, then reopens the session.
    fn apply_certificates(&mut self, session: u64, cuts: &[GcCertificate]) {
        if let Some(stream) = self.sessions.get_mut(&session) {
            (stream.has_certificates, stream.reopens) = (true, true);
        }
        for cut in cuts {
            self.pipeline.apply_gc(cut);
        }
        self.pipeline.reply_after_commit(DeferredAction::Reopen { session });
    }

    fn resync(&mut self, session: u64, holdings: ReplicaSnapshot, now: Now) {
        assert!(
            holdings.is_complete(),
            "no host of a simulated world leaves out a value that shows"
        );
        if self.bug == Some(InjectedBug::ResyncsByMerging) {
            self.pipeline.merge(holdings.changes, false, now);
            let seen = ProvenVector { vector: holdings.vector, tallies: holdings.tallies };
            return self.pipeline.reply_after_commit(DeferredAction::Absorb { session, seen });
        }
        self.pipeline.request_resync(holdings, now, DeferredAction::Resynced { session });
    }

    /// Marks a sync session as ended, so that its remaining messages are ignored.
    pub(super) fn end_session(&mut self, session: u64) {
        if let Some(stream) = self.sessions.get_mut(&session) {
            stream.ended = true;
        }
    }

    fn send_all(
        &mut self,
        session: u64,
        changes: &[SignedChange],
        seen: ProvenVector,
        effects: &mut Vec<Effect>,
    ) {
        let parts = changes.chunks(CHANGES_PER_PART).map(|chunk| Part::Changes(chunk.to_vec()));
        for part in parts.chain([Part::End(seen)]) {
            self.send_part(session, part, effects);
        }
    }

    fn send_part(&mut self, session: u64, part: Part, effects: &mut Vec<Effect>) {
        if let Some(stream) = self.sessions.get_mut(&session) {
            let (from_run, to_run, index) = (self.run, stream.peer_run, stream.sent);
            stream.sent += 1;
            let peer = stream.peer;
            let body = Body::Part { session, from_run, to_run, index, part };
            self.send(peer, body, effects);
        }
    }
}
