//! A symmetric anti-entropy session. Each side sends its version vector, then the changes that the
//! other lacks, then the vector that the other reaches by storing them. If the GC watermarks
//! differ, the sides first exchange their latest GC certificates. If they still differ, the side
//! with the lower watermark resyncs.

use std::cmp::Ordering;

use peerage_proto::id::NodeId;
use peerage_proto::replica::floor::FloorMark;
use peerage_proto::replica::sync::{Have, Seen};
use peerage_proto::replica::{Agreed, Holdings, SignedChange};
use peerage_proto::time::Now;

use super::{Effect, Process, Then};
use crate::sim::flaw::Flaw;
use crate::sim::network::{Body, Part};

/// Maximum number of changes in one part of a session.
const CHANGES_PER_PART: usize = 4;

/// The state of one session. It is kept after the session's end, so that a late part opens no new
/// session.
#[derive(Debug)]
pub(super) struct Stream {
    peer: NodeId,
    /// The run number of the peer's process; `None` until it responds.
    peer_run: Option<u64>,
    /// The sequence number of the next expected part.
    next: usize,
    /// The sequence number of the next part to send.
    sent: usize,
    /// The GC watermark that this side last announced.
    floor: FloorMark,
    /// Whether the peer's latest GC certificates have arrived. `reopens` is set until this side has
    /// announced its resulting state.
    leveled: bool,
    reopens: bool,
    /// The peer's summary, if it arrived before this side reopened.
    theirs: Option<Have>,
    /// The snapshot being received during a resync.
    taken: Option<Holdings>,
    ended: bool,
}

/// Identifies the session and the position of a part.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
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
        self.begin(peer, session, &mut effects);
        effects
    }

    pub(super) fn begin(&mut self, peer: NodeId, session: u64, effects: &mut Vec<Effect>) {
        self.enter(session, peer, None);
        self.open(session, effects);
    }

    fn enter(&mut self, session: u64, peer: NodeId, peer_run: Option<u64>) {
        let stream = Stream {
            peer,
            peer_run,
            next: 0,
            sent: 0,
            floor: FloorMark::default(),
            leveled: false,
            reopens: false,
            theirs: None,
            taken: None,
            ended: false,
        };
        self.sessions.insert(session, stream);
    }

    /// Sends the summary of this node's state.
    fn open(&mut self, session: u64, effects: &mut Vec<Effect>) {
        let replica = self.replica();
        let (vector, floor) = (replica.durable_vector().clone(), replica.stored_floor().mark());
        let contents = replica.contents();
        if let Some(stream) = self.sessions.get_mut(&session) {
            stream.floor = floor;
        }
        self.send_part(session, Part::Open(Have { vector, floor, contents, salt: 1 }), effects);
    }

    pub(super) fn reopen(&mut self, session: u64, effects: &mut Vec<Effect>) {
        let Some(stream) = self.sessions.get_mut(&session).filter(|stream| !stream.ended) else {
            return;
        };
        stream.reopens = false;
        let theirs = stream.theirs.take();
        self.open(session, effects);
        if let Some(theirs) = theirs {
            self.meet_peer(session, &theirs, effects);
        }
    }

    pub(super) fn take_part(
        &mut self,
        place: Place,
        part: Part,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        let Place { from, session, from_run, to_run, index } = place;
        let answers = to_run.is_none() && index == 0 && !self.sessions.contains_key(&session);
        if answers {
            self.enter(session, from, Some(from_run));
        }
        let Some(stream) = self.sessions.get_mut(&session) else { return };
        let is_its = stream.peer == from
            && *stream.peer_run.get_or_insert(from_run) == from_run
            && to_run.is_none_or(|run| run == self.run);
        if !is_its || stream.ended || index < stream.next {
            return;
        }
        if index > stream.next && self.flaw != Some(Flaw::AbsorbsCutSessions) {
            stream.ended = true;
            return;
        }
        stream.next = index + 1;
        match part {
            Part::Open(have) => {
                if answers {
                    self.open(session, effects);
                }
                match self.sessions.get_mut(&session).filter(|stream| stream.reopens) {
                    Some(stream) => stream.theirs = Some(have),
                    None => self.meet_peer(session, &have, effects),
                }
            }
            Part::Cuts(cuts) => self.level(session, &cuts),
            Part::Changes(changes) => match &mut stream.taken {
                Some(holdings) => holdings.changes.extend(changes),
                None => {
                    self.merge(changes, now);
                    self.desk.answer_after_commit(Then::Merged { session });
                }
            },
            Part::Floor(floor) => {
                if let Some(holdings) = &mut stream.taken {
                    holdings.floor = floor;
                }
            }
            Part::End(seen) => {
                stream.ended = true;
                match stream.taken.take() {
                    Some(holdings) => {
                        let Seen { vector, tallies } = seen;
                        self.take_over(session, Holdings { vector, tallies, ..holdings }, now);
                    }
                    None => self.desk.answer_after_commit(Then::Absorb { session, seen }),
                }
            }
        }
    }

    /// Continues the session after receiving the peer's summary.
    fn meet_peer(&mut self, session: u64, theirs: &Have, effects: &mut Vec<Effect>) {
        let mark = self.replica().stored_floor().mark();
        let Some(stream) = self.sessions.get_mut(&session) else { return };
        let order = match self.flaw {
            Some(Flaw::IgnoresFloors) => Ordering::Equal,
            _ => stream.floor.cmp(&theirs.floor),
        };
        if order != Ordering::Equal && !stream.leveled {
            let cuts = self.replica().stored_floor().latest().to_vec();
            return self.send_part(session, Part::Cuts(cuts), effects);
        }
        if stream.floor != mark && self.flaw != Some(Flaw::IgnoresFloors) {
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
                stream.taken = Some(Holdings::default());
                self.send_part(session, Part::End(Seen::default()), effects);
            }
            Ordering::Greater => {
                let Holdings { changes, vector, tallies, floor } = self.replica().holdings();
                self.send_part(session, Part::Floor(floor), effects);
                self.send_all(session, &changes, Seen { vector, tallies }, effects);
            }
        }
    }

    /// Applies the peer's latest GC certificates as far as possible, then reopens the session.
    fn level(&mut self, session: u64, cuts: &[Agreed]) {
        if let Some(stream) = self.sessions.get_mut(&session) {
            (stream.leveled, stream.reopens) = (true, true);
        }
        for cut in cuts {
            self.desk.add(cut);
        }
        self.desk.answer_after_commit(Then::Reopen { session });
    }

    fn take_over(&mut self, session: u64, holdings: Holdings, now: Now) {
        assert!(holdings.is_whole(), "no host of a simulated world leaves out a value that shows");
        if self.flaw == Some(Flaw::ReturnsByMerging) {
            self.desk.merge(holdings.changes, false, now);
            let seen = Seen { vector: holdings.vector, tallies: holdings.tallies };
            return self.desk.answer_after_commit(Then::Absorb { session, seen });
        }
        self.desk.take_over(holdings, now, Then::Returned { session });
    }

    /// Ends a session whose changes were lost locally.
    pub(super) fn end_session(&mut self, session: u64) {
        if let Some(stream) = self.sessions.get_mut(&session) {
            stream.ended = true;
        }
    }

    fn send_all(
        &mut self,
        session: u64,
        changes: &[SignedChange],
        seen: Seen,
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
