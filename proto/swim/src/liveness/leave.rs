//! Graceful leave: a node announces that its agent is stopping, and others forward the message. The
//! message is signed, because a forged one would make every member stop monitoring the node.
//!
//! The node sends the message to its whole active view. Each receiver forwards it once to a few
//! others, to cover the members that the node did not reach.

use peerage_types::id::NodeId;
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use peerage_types::time::Now;
use peerage_types::token_bucket::{RateLimit, TokenBucket};

use super::codec::{LEAVE, put_generation, take_generation};
use super::identity::{Generation, MemberUpdate};
use super::timers::Timers;
use super::transition::Cause;
use super::{Liveness, LivenessError, Outputs, State, StateReason};

/// Number of members that a leave message is forwarded to. One is always the ring successor, so a
/// member misses it only if datagrams are lost.
const FORWARD_FANOUT: usize = 6;

/// Per-peer rate limit for leave messages, each of which costs a signature check. The burst allows
/// for all members stopping at once.
const LEAVE_RATE_LIMIT: RateLimit = RateLimit { per_second: 10.0, burst: 100.0 };

/// A node's signed announcement that its agent is stopping.
pub(super) struct LeaveMessage {
    generation: Generation,
    signature: [u8; SIGNATURE_LEN],
}

impl LeaveMessage {
    pub(super) fn sign(life: Generation, key: &Keypair) -> Self {
        Self { generation: life, signature: key.sign(Domain::Goodbye, &encode_generation(&life)) }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [&[LEAVE][..], &encode_generation(&self.generation), &self.signature].concat()
    }

    /// Parses a leave message. Returns `None` for any other datagram.
    fn parse(datagram: &[u8]) -> Option<Self> {
        let (&LEAVE, rest) = datagram.split_first()? else { return None };
        let (mut life, signature) = rest.split_last_chunk()?;
        let read = take_generation(&mut life).ok()?;
        life.is_empty().then_some(Self { generation: read, signature: *signature })
    }

    fn is_signed(&self) -> bool {
        self.generation
            .node
            .verify(Domain::Goodbye, &encode_generation(&self.generation), &self.signature)
            .is_ok()
    }
}

fn encode_generation(life: &Generation) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_generation(life, &mut bytes);
    bytes
}

impl Liveness {
    /// Sends a leave message, signed with this node's `key`, to the active view. Afterwards the
    /// detector sends nothing and sets no timers.
    pub fn leave(&mut self, now: Now, key: &Keypair) -> Outputs {
        if self.begin_input(now) {
            let message = LeaveMessage::sign(self.generation, key).encode();
            let kept =
                self.overlay.active_view().members.iter().filter(|node| self.is_active(node));
            self.outputs.send = kept.map(|node| (*node, message.clone())).collect();
        }
        self.has_left = true;
        self.timers = Timers::default();
        std::mem::take(&mut self.outputs)
    }

    /// Reports that the authenticated peer `node` closed its connection because it is leaving.
    /// Other members accept only the signed leave message, which is sent separately.
    pub fn on_peer_left(&mut self, now: Now, node: NodeId) -> Outputs {
        if self.begin_input(now)
            && let Some(seat) = self.table.index_of(&node)
        {
            match self.table.get(seat) {
                Some(claim) => {
                    _ = self.apply(claim.with_state(State::Left), Cause::ReportedBy(node))
                }
                None => self.set_unseen_state(seat, State::Left, StateReason::Goodbye),
            }
        }
        self.finish_input()
    }

    /// Handles a leave message received from `from`, which is either the leaving node or a member
    /// that forwards the message.
    pub(super) fn handle_leave(
        &mut self,
        from: NodeId,
        datagram: &[u8],
    ) -> Result<(), LivenessError> {
        let leave = LeaveMessage::parse(datagram).ok_or(LivenessError::Malformed)?;
        let life = leave.generation;
        let seat = self.table.index_of(&life.node).filter(|_| life.is_credible(self.wall_ms));
        let seat =
            seat.filter(|_| self.table.index_of(&from).is_some()).ok_or(LivenessError::Stranger)?;
        let known = self.table.get(seat).map(|claim| claim.generation);
        let passed_on = self.details.get(&life.node).and_then(|note| note.forwarded_leave);
        if known > Some(life) || passed_on >= Some(life) {
            return Ok(());
        }
        let now = self.now;
        let allowed = self
            .details_mut(from)
            .leave_limiter
            .get_or_insert(TokenBucket::full(LEAVE_RATE_LIMIT, now));
        allowed.refill(LEAVE_RATE_LIMIT, now);
        if !allowed.take() || !leave.is_signed() {
            return Err(LivenessError::Unsigned);
        }
        self.apply(
            MemberUpdate { generation: life, incarnation: 0, state: State::Left },
            Cause::ReportedBy(from),
        );
        self.details_mut(life.node).forwarded_leave = Some(life);
        self.overlay.refresh();
        let others = self
            .overlay
            .active_view()
            .gossip_targets(FORWARD_FANOUT + 1, &mut self.rng)
            .into_iter();
        let targets = others.filter(|node| *node != from).take(FORWARD_FANOUT);
        self.outputs.send.extend(targets.map(|node| (node, datagram.to_vec())));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wire_format_is_stable() {
        let key = Keypair::from_seed([1; 32]);
        let life = Generation { node: key.node_id(), boot: 7, renewal: 1 };
        let payload = [&life.node.as_bytes()[..], &[0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1]].concat();
        let signature = key.sign(Domain::Goodbye, &payload);
        let leave = LeaveMessage::sign(life, &key).encode();
        assert_eq!(leave, [&[2][..], &payload, &signature].concat());
        assert!(LeaveMessage::parse(&leave).is_some_and(|leave| leave.is_signed()));
    }
}
