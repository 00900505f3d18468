//! A symmetric anti-entropy session. Each side sends its version vector, then the changes that the
//! other lacks, then the vector that the other reaches by storing them. If the GC watermarks
//! differ, the sides first exchange their latest GC certificates. If they still differ, the side
//! with the lower watermark resyncs.

use std::cmp::Ordering;

use peerage_crdt::gc::watermark::GcVersion;
use peerage_crdt::sync::{ProvenVector, SyncSummary};
use peerage_crdt::{GcCertificate, ReplicaSnapshot, SignedChange};
use peerage_types::id::NodeId;
use peerage_types::time::Now;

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
    next_receive_index: usize,
    /// The sequence number of the next part to send.
    next_send_index: usize,
    /// The GC watermark that this side last announced.
    watermark: GcVersion,
    /// Whether the peer's latest GC certificates have arrived. The next field is true from then
    /// until this side has applied them and sent a new summary.
    has_certificates: bool,
    is_reopening: bool,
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
            next_receive_index: 0,
            next_send_index: 0,
            watermark: GcVersion::default(),
            has_certificates: false,
            is_reopening: false,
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

    pub(super) fn reopen_session(&mut self, session: u64, effects: &mut Vec<Effect>) {
        let Some(stream) = self.sessions.get_mut(&session).filter(|stream| !stream.ended) else {
            return;
        };
        stream.is_reopening = false;
        let peer_summary = stream.peer_summary.take();
        self.send_summary(session, effects);
        if let Some(peer_summary) = peer_summary {
            self.handle_summary(session, &peer_summary, effects);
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
        if !is_its || stream.ended || index < stream.next_receive_index {
            return;
        }
        if index > stream.next_receive_index
            && self.bug != Some(InjectedBug::AcceptsTruncatedSessions)
        {
            stream.ended = true;
            return;
        }
        stream.next_receive_index = index + 1;
        match part {
            Part::Open(have) => {
                if answers {
                    self.send_summary(session, effects);
                }
                match self.sessions.get_mut(&session).filter(|stream| stream.is_reopening) {
                    Some(stream) => stream.peer_summary = Some(have),
                    None => self.handle_summary(session, &have, effects),
                }
            }
            Part::GcCertificates(certificates) => self.apply_certificates(session, &certificates),
            Part::Changes(changes) => match &mut stream.snapshot {
                Some(snapshot) => snapshot.changes.extend(changes),
                None => {
                    self.merge_changes(changes, now);
                    self.pipeline.reply_after_commit(DeferredAction::Merged { session });
                }
            },
            Part::Watermark(floor) => {
                if let Some(snapshot) = &mut stream.snapshot {
                    snapshot.floor = floor;
                }
            }
            Part::End(proven_vector) => {
                stream.ended = true;
                match stream.snapshot.take() {
                    Some(snapshot) => {
                        let ProvenVector { vector, tallies } = proven_vector;
                        self.resync_from_snapshot(
                            session,
                            ReplicaSnapshot { vector, tallies, ..snapshot },
                            now,
                        );
                    }
                    None => self.pipeline.reply_after_commit(DeferredAction::Absorb {
                        session,
                        seen: proven_vector,
                    }),
                }
            }
        }
    }

    /// Continues the session after receiving the peer's summary.
    fn handle_summary(
        &mut self,
        session: u64,
        peer_summary: &SyncSummary,
        effects: &mut Vec<Effect>,
    ) {
        let mark = self.replica().stored_gc_watermark().version();
        let Some(stream) = self.sessions.get_mut(&session) else { return };
        let order = match self.bug {
            Some(InjectedBug::IgnoresWatermarks) => Ordering::Equal,
            _ => stream.watermark.cmp(&peer_summary.floor),
        };
        if order != Ordering::Equal && !stream.has_certificates {
            let certificates = self.replica().stored_gc_watermark().recent_rounds().to_vec();
            return self.send_part(session, Part::GcCertificates(certificates), effects);
        }
        if stream.watermark != mark && self.bug != Some(InjectedBug::IgnoresWatermarks) {
            // A GC round completed meanwhile. Leave the sync to the next session.
            stream.ended = true;
            return;
        }
        match order {
            Ordering::Equal => {
                let (changes, proven_vector) = self.replica().delta(&peer_summary.vector);
                self.send_changes_and_end(session, &changes, proven_vector, effects);
            }
            Ordering::Less => {
                stream.snapshot = Some(ReplicaSnapshot::default());
                self.send_part(session, Part::End(ProvenVector::default()), effects);
            }
            Ordering::Greater => {
                let ReplicaSnapshot { changes, vector, tallies, floor } = self.replica().snapshot();
                self.send_part(session, Part::Watermark(floor), effects);
                self.send_changes_and_end(
                    session,
                    &changes,
                    ProvenVector { vector, tallies },
                    effects,
                );
            }
        }
    }

    /// Applies the peer's latest GC certificates as far as possible, then reopens the session.
    fn apply_certificates(&mut self, session: u64, certificates: &[GcCertificate]) {
        if let Some(stream) = self.sessions.get_mut(&session) {
            (stream.has_certificates, stream.is_reopening) = (true, true);
        }
        for cut in certificates {
            self.pipeline.apply_gc(cut);
        }
        self.pipeline.reply_after_commit(DeferredAction::Reopen { session });
    }

    fn resync_from_snapshot(&mut self, session: u64, snapshot: ReplicaSnapshot, now: Now) {
        assert!(
            snapshot.is_complete(),
            "no host of a simulated world leaves out a value that shows"
        );
        if self.bug == Some(InjectedBug::ResyncsByMerging) {
            self.pipeline.merge(snapshot.changes, false, now);
            let proven_vector = ProvenVector { vector: snapshot.vector, tallies: snapshot.tallies };
            return self
                .pipeline
                .reply_after_commit(DeferredAction::Absorb { session, seen: proven_vector });
        }
        self.pipeline.request_resync(snapshot, now, DeferredAction::Resynced { session });
    }

    /// Marks a sync session as ended, so that its remaining messages are ignored.
    pub(super) fn end_session(&mut self, session: u64) {
        if let Some(stream) = self.sessions.get_mut(&session) {
            stream.ended = true;
        }
    }

    fn send_changes_and_end(
        &mut self,
        session: u64,
        changes: &[SignedChange],
        proven_vector: ProvenVector,
        effects: &mut Vec<Effect>,
    ) {
        let parts = changes.chunks(CHANGES_PER_PART).map(|chunk| Part::Changes(chunk.to_vec()));
        for part in parts.chain([Part::End(proven_vector)]) {
            self.send_part(session, part, effects);
        }
    }

    fn send_part(&mut self, session: u64, part: Part, effects: &mut Vec<Effect>) {
        if let Some(stream) = self.sessions.get_mut(&session) {
            let (from_run, to_run, index) = (self.run, stream.peer_run, stream.next_send_index);
            stream.next_send_index += 1;
            let peer = stream.peer;
            let body = Body::Part { session, from_run, to_run, index, part };
            self.send_message(peer, body, effects);
        }
    }
}
