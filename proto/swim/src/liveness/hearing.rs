//! Inbound message handling: validates datagrams, applies their member updates, and responds.

use peerage_types::allowance::Bucket;
use peerage_types::id::NodeId;
use peerage_types::time::Now;

use super::codec::{BEAT, Beat, Datagram, GOODBYE, Message};
use super::doubt::REFUSED_PROBE;
use super::identity::{Claim, Incarnation, Life};
use super::judging::Cause;
use super::table::Note;
use super::{Evidence, Liveness, Outputs, Refused, State, pace};
use crate::overlay::Seat;

impl Liveness {
    /// Handles a datagram from the authenticated peer `from`.
    ///
    /// # Errors
    /// [`Refused`] if the datagram is rejected, which changes nothing. No input causes a panic.
    pub fn heard(&mut self, now: Now, from: NodeId, datagram: &[u8]) -> Result<Outputs, Refused> {
        if self.wake(now) {
            match datagram.first() {
                Some(&GOODBYE) => self.hear_goodbye(from, datagram)?,
                Some(&BEAT) => {
                    let beat = Beat::parse(from, datagram).map_err(|_| Refused::Malformed)?;
                    self.require_member(&beat.life)?;
                    if self.hear_sender(beat.life, beat.incarnation, None) {
                        self.hear_beat(&beat);
                    }
                }
                _ => self.hear(from, Datagram::parse(datagram).map_err(|_| Refused::Malformed)?)?,
            }
        }
        Ok(self.settle())
    }

    fn require_member(&self, life: &Life) -> Result<(), Refused> {
        self.table
            .seat(&life.node)
            .filter(|_| life.is_credible(self.wall_ms))
            .map(drop)
            .ok_or(Refused::Stranger)
    }

    fn hear(&mut self, from: NodeId, datagram: Datagram) -> Result<(), Refused> {
        let Datagram { src, incarnation, dst, message, claims } = datagram;
        if src.node != from || dst.node != self.life.node {
            return Err(Refused::Misattributed);
        }
        self.require_member(&src)?;
        if let Message::PingReq(about, _)
        | Message::IndirectPing(about, _)
        | Message::IndirectAck(about, _)
        | Message::ForwardedAck(about, _) = &message
        {
            self.table.seat(&about.node).ok_or(Refused::Stranger)?;
        }

        self.outlive(&dst);
        if message == Message::TurnUndead && dst == self.life {
            self.renew();
        }
        if !self.hear_sender(src, incarnation, Some(&message)) {
            return Ok(());
        }
        if message == Message::Feed {
            self.contradict(from, &claims);
        }
        for claim in claims {
            self.hear_claim(from, claim, message == Message::Feed);
        }
        // The peer does not know our current generation, and may be about to declare us down. Any
        // response corrects that.
        let answers_peer = matches!(message, Message::Ping(_) | Message::Announce(_));
        if dst != self.life && !answers_peer && message != Message::Feed {
            self.send(from, Message::Feed, Vec::new());
        }
        self.answer(src, message);
        Ok(())
    }

    /// Records that a member sent a message, and returns whether to process it. A generation that
    /// is down or outdated is only informed of that.
    fn hear_sender(
        &mut self,
        life: Life,
        incarnation: Incarnation,
        said: Option<&Message>,
    ) -> bool {
        let (node, now) = (life.node, self.now);
        // A peer that considered us down announces itself or says so. A newly started peer also
        // announces itself, but has a new generation.
        let missed_us = matches!(said, Some(Message::Announce(_) | Message::TurnUndead));
        let missed_us = missed_us && self.claim(&node).is_some_and(|it| !it.state.is_active());
        let note = self.note(node);
        (note.heard, note.through, note.tried) = (Some(now), None, None);
        note.missed_us |= missed_us;
        self.apply(Claim { life, incarnation, state: State::Alive }, Cause::Told(node));
        match self.claim(&node) {
            // The response is addressed to the later generation, which makes a rolled-back node
            // advance past it.
            Some(known) if known.life > life && said == Some(&Message::Feed) => {}
            Some(known) if known.life > life => self.send(node, Message::Feed, Vec::new()),
            Some(known) if !known.state.is_active() => {
                self.send(node, Message::TurnUndead, Vec::new());
            }
            _ => {
                self.end_wait(node);
                return true;
            }
        }
        false
    }

    /// Informs a peer which of the members that it considers alive are down here. Its own ring
    /// predecessor may not know of them.
    fn contradict(&mut self, peer: NodeId, claims: &[Claim]) {
        let is_down = |claim: &Claim| {
            let known = self.claim(&claim.life.node).filter(|_| claim.state.is_active());
            known.filter(|known| known.life >= claim.life && !known.state.is_active())
        };
        let down: Vec<Claim> = claims.iter().filter_map(is_down).collect();
        if !down.is_empty() {
            self.send(peer, Message::Feed, down);
        }
    }

    /// Returns whether to forward a message from `from` to `to`. This is rate-limited unless `to`
    /// is in the active view, because it may need a handshake.
    fn forwards(&mut self, from: NodeId, to: NodeId) -> bool {
        let now = self.now;
        self.overlay.kept().has(&to) || {
            let left = self.note(from).forwards.get_or_insert(Bucket::full(pace::FORWARDS, now));
            left.refill(pace::FORWARDS, now);
            left.take()
        }
    }

    fn answer(&mut self, src: Life, message: Message) {
        if let Message::PingReq(target, REFUSED_PROBE) = &message {
            self.note(target.node).refused_peer = Some(self.now);
        }
        if let Message::PingReq(to, _) | Message::IndirectAck(to, _) = &message
            && !self.forwards(src.node, to.node)
        {
            return;
        }
        let mut send = |to: Life, message| self.send(to.node, message, Vec::new());
        match message {
            Message::Ping(number) => send(src, Message::Ack(number)),
            Message::PingReq(target, number) => send(target, Message::IndirectPing(src, number)),
            Message::IndirectPing(origin, number) => {
                send(src, Message::IndirectAck(origin, number));
            }
            Message::IndirectAck(origin, number) => {
                send(origin, Message::ForwardedAck(src, number));
            }
            Message::Ack(_) => self.answered(src.node),
            Message::ForwardedAck(target, _) => {
                let now = self.now;
                let note = self.note(target.node);
                if note.heard.is_none_or(|heard| heard + pace::PROBE_TIMEOUT < now) {
                    note.through = Some(src.node);
                }
                note.tried = None;
                self.answered(target.node);
            }
            Message::Announce(wanted) => self.feed(src.node, wanted),
            Message::Feed | Message::Gossip | Message::TurnUndead => {}
        }
    }

    /// Applies a member update from the peer `from`. `is_old` means that it is a table entry and
    /// not recent gossip.
    ///
    /// A down report is accepted only once the member has been suspect for about the suspicion
    /// timeout, because the accuser gossips the suspicion first and the member needs time to refute
    /// it. This node verifies an earlier report itself. So no single member can get a responsive
    /// member declared down.
    fn hear_claim(&mut self, from: NodeId, claim: Claim, is_old: bool) {
        let (node, cause) = (claim.life.node, Cause::Told(from));
        if node == self.life.node {
            return self.object(claim);
        }
        if !claim.life.is_credible(self.wall_ms) {
            return;
        }
        let Some(seat) = self.table.seat(&node) else { return self.keep_early(from, claim) };
        if claim.state.is_active() {
            self.apply(claim, cause);
            return;
        }
        let is_active = self.table.state(seat).is_active();
        if is_old || claim.state == State::Left {
            if is_active {
                self.challenge(claim.life);
            }
        } else if !is_active || self.had_time_to_object(from, seat, &claim) {
            self.apply(claim, cause);
        } else {
            self.apply(claim.but(State::Suspect), cause);
            if self.table.claim(seat) == Some(claim.but(State::Suspect)) {
                self.hear_early_verdict(from, node);
            }
        }
    }

    /// Remembers that a node is alive although it is not in the roster, since its admission may be
    /// in transit. A later update can cancel this.
    fn keep_early(&mut self, from: NodeId, claim: Claim) {
        let is_of_node = |known: &Claim| known.life.node == claim.life.node;
        self.early.retain(|(heard, _, known)| {
            self.now < *heard + pace::EARLY_KEPT && !(is_of_node(known) && claim.overrides(known))
        });
        if claim.state == State::Alive && !self.early.iter().any(|(.., known)| is_of_node(known)) {
            self.early.truncate(pace::EARLY_MAX - 1);
            self.early.push_front((self.now, from, claim));
        }
    }

    /// Applies the buffered updates about members that have since joined the roster.
    pub(super) fn hear_early_claims(&mut self) {
        for (heard, from, claim) in std::mem::take(&mut self.early) {
            if self.table.seat(&claim.life.node).is_none() {
                self.early.push_back((heard, from, claim));
            } else if self.now < heard + pace::EARLY_KEPT && self.table.seat(&from).is_some() {
                self.apply(claim, Cause::Told(from));
            }
        }
    }

    /// Returns whether the member has been suspect long enough to have refuted this down report
    /// from `from`.
    ///
    /// The time is short if its port refuses this node too and no indirect response has come. It is
    /// also short for a second peer's report, unless the member has just responded to this node.
    fn had_time_to_object(&self, from: NodeId, seat: Seat, verdict: &Claim) -> bool {
        let node = verdict.life.node;
        let is_second = |note: &Note| {
            note.condemned_by.is_some_and(|first| first != from) && self.now >= note.trusted_until
        };
        let objection = match self.notes.get(&node) {
            Some(note) if note.doubt == Some(Evidence::Refused) => pace::OBJECTION,
            Some(note) if is_second(note) => self.time_to_answer(pace::OBJECTION, &node),
            _ => pace::objection_by_news(self.table.len()),
        };
        self.table.claim(seat) == Some(verdict.but(State::Suspect))
            && self.now >= self.table.since(seat) + objection
    }
}
