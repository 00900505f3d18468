//! Inbound message handling: validates datagrams, applies their member updates, and responds.

use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::time::Now;

use super::codec::{Datagram, HEARTBEAT, Heartbeat, LEAVE, Message};
use super::identity::{Generation, Incarnation, MemberUpdate};
use super::suspicion::REFUSED_PROBE;
use super::transition::Cause;
use super::{Evidence, Liveness, LivenessError, Outputs, State, config, take_token};
use crate::overlay::RingIndex;

/// An update about a node that is not in the roster yet.
pub(super) struct EarlyUpdate {
    expires_at: Duration,
    from: NodeId,
    update: MemberUpdate,
}

impl Liveness {
    /// Handles a datagram from the authenticated peer `from`. A rejected datagram changes nothing,
    /// and no input causes a panic.
    pub fn on_datagram(
        &mut self,
        now: Now,
        from: NodeId,
        datagram: &[u8],
    ) -> Result<Outputs, LivenessError> {
        if self.begin_input(now) {
            match datagram.first() {
                Some(&LEAVE) => self.handle_leave(from, datagram)?,
                Some(&HEARTBEAT) => {
                    let heartbeat =
                        Heartbeat::parse(from, datagram).map_err(|_| LivenessError::Malformed)?;
                    self.require_member(&heartbeat.generation)?;
                    if self.accept_sender(heartbeat.generation, heartbeat.incarnation, None) {
                        self.handle_heartbeat(&heartbeat);
                    }
                }
                _ => {
                    let parsed = Datagram::parse(datagram).map_err(|_| LivenessError::Malformed)?;
                    self.handle_message(from, parsed)?;
                }
            }
        }
        Ok(self.finish_input())
    }

    /// Returns the ring index of another member, if `generation` is plausible.
    pub(super) fn require_member(
        &self,
        generation: &Generation,
    ) -> Result<RingIndex, LivenessError> {
        match self.table.index_of(&generation.node) {
            Some(index) if generation.is_plausible(self.wall_ms) => Ok(index),
            _ => Err(LivenessError::Stranger),
        }
    }

    fn handle_message(&mut self, from: NodeId, datagram: Datagram) -> Result<(), LivenessError> {
        let Datagram { src, incarnation, dst, message, updates } = datagram;
        if src.node != from || dst.node != self.generation.node {
            return Err(LivenessError::Misattributed);
        }
        self.require_member(&src)?;
        if let Message::PingReq(about, _)
        | Message::IndirectPing(about, _)
        | Message::IndirectAck(about, _)
        | Message::ForwardedAck(about, _) = &message
        {
            self.table.index_of(&about.node).ok_or(LivenessError::Stranger)?;
        }

        self.advance_generation_past(&dst);
        if message == Message::TurnUndead && dst == self.generation {
            self.renew_generation();
        }
        if !self.accept_sender(src, incarnation, Some(&message)) {
            return Ok(());
        }
        let is_from_table = message == Message::Feed;
        if is_from_table {
            self.send_corrections(from, &updates);
        }
        for update in updates {
            self.handle_update(from, update, is_from_table);
        }
        // The peer addressed an outdated generation of this node, and might be about to declare it
        // down. Any response carries the current generation, so send an empty one if no other is
        // due. A `Feed` gets no response, to avoid a loop.
        let answers_peer = matches!(message, Message::Ping(_) | Message::Announce(_));
        if dst != self.generation && !answers_peer && !is_from_table {
            self.send_message(from, Message::Feed, Vec::new());
        }
        self.respond_to_message(src, message);
        Ok(())
    }

    /// Records that a member sent a message, and returns whether to process the message. If the
    /// sender's generation is outdated or marked down here, notifies the sender and returns
    /// `false`. `message` is `None` for a heartbeat.
    fn accept_sender(
        &mut self,
        generation: Generation,
        incarnation: Incarnation,
        message: Option<&Message>,
    ) -> bool {
        let node = generation.node;
        let now = self.now;
        // Note whether the peer had considered this node down, which these two messages indicate. A
        // restarted peer also sends `Announce`, but is recognized by its new generation.
        let considered_us_down =
            matches!(message, Some(Message::Announce(_) | Message::TurnUndead))
                && self.known_update(&node).is_some_and(|update| !update.state.is_active());
        let details = self.details_mut(node);
        details.last_heard = Some(now);
        details.relayed_by = None;
        details.attempts = None;
        details.considered_us_down |= considered_us_down;

        let update = MemberUpdate { generation, incarnation, state: State::Alive };
        self.apply_update(update, Cause::ReportedBy(node));
        match self.known_update(&node) {
            // The sender uses an older generation than the one known here, for example after a disk
            // rollback. A response addressed to the newer generation makes it advance past that. A
            // `Feed` gets no response, to avoid a loop.
            Some(known) if known.generation > generation && message == Some(&Message::Feed) => {}
            Some(known) if known.generation > generation => {
                self.send_message(node, Message::Feed, Vec::new())
            }
            Some(known) if !known.state.is_active() => {
                self.send_message(node, Message::TurnUndead, Vec::new());
            }
            _ => {
                self.on_sign_of_life(node);
                return true;
            }
        }
        false
    }

    /// Sends `peer` the members that it lists as alive but that are down according to this node.
    /// The peer normally repairs its table from its ring predecessor, which might have missed the
    /// same updates.
    fn send_corrections(&mut self, peer: NodeId, updates: &[MemberUpdate]) {
        let mut down = Vec::new();
        for update in updates {
            if update.state.is_active()
                && let Some(known) = self.known_update(&update.generation.node)
                && known.generation >= update.generation
                && !known.state.is_active()
            {
                down.push(known);
            }
        }
        if !down.is_empty() {
            self.send_message(peer, Message::Feed, down);
        }
    }

    /// Returns whether to forward a message from `from` to `to`. This is rate-limited unless `to`
    /// is in the active view, because it may need a handshake.
    fn allow_forwarding(&mut self, from: NodeId, to: NodeId) -> bool {
        let now = self.now;
        self.overlay.active_view().contains(&to)
            || take_token(
                &mut self.details_mut(from).forward_limiter,
                config::FORWARD_RATE_LIMIT,
                now,
            )
    }

    fn respond_to_message(&mut self, src: Generation, message: Message) {
        if let Message::PingReq(target, REFUSED_PROBE) = &message {
            self.details_mut(target.node).refusal_reported = Some(self.now);
        }
        if let Message::PingReq(to, _) | Message::IndirectAck(to, _) = &message
            && !self.allow_forwarding(src.node, to.node)
        {
            return;
        }

        match message {
            Message::Ping(number) => self.send_message(src.node, Message::Ack(number), Vec::new()),
            Message::PingReq(target, number) => {
                self.send_message(target.node, Message::IndirectPing(src, number), Vec::new());
            }
            Message::IndirectPing(origin, number) => {
                self.send_message(src.node, Message::IndirectAck(origin, number), Vec::new());
            }
            Message::IndirectAck(origin, number) => {
                self.send_message(origin.node, Message::ForwardedAck(src, number), Vec::new());
            }
            Message::Ack(_) => self.on_probe_ack(src.node),
            Message::ForwardedAck(target, _) => {
                let now = self.now;
                let details = self.details_mut(target.node);
                let is_direct_path_silent = details
                    .last_heard
                    .is_none_or(|heard_at| heard_at + config::PROBE_TIMEOUT < now);
                if is_direct_path_silent {
                    details.relayed_by = Some(src.node);
                }
                details.attempts = None;
                self.on_probe_ack(target.node);
            }
            Message::Announce(request) => self.send_member_states(src.node, request),
            Message::Feed | Message::Gossip | Message::TurnUndead => {}
        }
    }

    /// Applies a member update from the peer `from`. `is_from_table` means that the update comes from the
    /// peer's table and not from recent gossip.
    ///
    /// A report that a member is down is accepted only once the member has been suspect for about
    /// the suspicion timeout, so that it has had time to refute. If the report comes sooner, this
    /// node probes the member itself. So no single peer can get a responsive member declared down.
    fn handle_update(&mut self, from: NodeId, update: MemberUpdate, is_from_table: bool) {
        let node = update.generation.node;
        let cause = Cause::ReportedBy(from);
        if node == self.generation.node {
            return self.handle_update_about_self(update);
        }
        if !update.generation.is_plausible(self.wall_ms) {
            return;
        }
        let Some(index) = self.table.index_of(&node) else {
            return self.buffer_early_update(from, update);
        };
        if update.state.is_active() {
            self.apply_update(update, cause);
            return;
        }
        let is_active = self.table.state(index).is_active();
        if is_from_table || update.state == State::Left {
            if is_active {
                self.challenge_member(update.generation);
            }
        } else if !is_active || self.had_time_to_refute(from, index, &update) {
            self.apply_update(update, cause);
        } else {
            self.apply_update(update.with_state(State::Suspect), cause);
            if self.table.current_update(index) == Some(update.with_state(State::Suspect)) {
                self.on_unverified_down_report(from, node);
            }
        }
    }

    /// Buffers an update that a node is alive although it is not in the roster yet, because its
    /// admission might still be in transit. A later update about the node replaces or removes the
    /// buffered one.
    fn buffer_early_update(&mut self, from: NodeId, update: MemberUpdate) {
        let node = update.generation.node;
        self.early_updates.retain(|early| {
            let is_overridden =
                early.update.generation.node == node && update.overrides(&early.update);
            self.now < early.expires_at && !is_overridden
        });
        let is_buffered =
            self.early_updates.iter().any(|early| early.update.generation.node == node);
        if update.state == State::Alive && !is_buffered {
            let expires_at = self.now + config::EARLY_TTL;
            self.early_updates.truncate(config::EARLY_MAX - 1);
            self.early_updates.push_front(EarlyUpdate { expires_at, from, update });
        }
    }

    /// Applies the buffered updates about members that have since joined the roster.
    pub(super) fn apply_early_updates(&mut self) {
        for early in std::mem::take(&mut self.early_updates) {
            if self.table.index_of(&early.update.generation.node).is_none() {
                self.early_updates.push_back(early);
            } else if self.now < early.expires_at && self.table.index_of(&early.from).is_some() {
                self.apply_update(early.update, Cause::ReportedBy(early.from));
            }
        }
    }

    /// Returns whether a member that `from` reports as down has been suspect long enough to have
    /// refuted the suspicion.
    ///
    /// The required time is short if there is corroboration: the member's port refused this node
    /// too, or a different peer has already reported it as down and it has not responded recently.
    fn had_time_to_refute(
        &self,
        from: NodeId,
        index: RingIndex,
        down_report: &MemberUpdate,
    ) -> bool {
        let node = down_report.generation.node;
        let refutation_time = match self.details.get(&node) {
            Some(details) if details.evidence == Some(Evidence::Refused) => config::REFUTATION_MIN,
            Some(details)
                if details.first_down_reporter.is_some_and(|first| first != from)
                    && self.now >= details.trusted_until =>
            {
                self.response_timeout(config::REFUTATION_MIN, &node)
            }
            _ => config::gossip_refutation_time(self.table.len()),
        };
        self.table.current_update(index) == Some(down_report.with_state(State::Suspect))
            && self.now >= self.table.state_since(index) + refutation_time
    }
}
