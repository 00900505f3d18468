//! Graceful leave: a node announces that its agent is stopping, and others forward the message. The
//! message is signed, because a forged one would make every member stop monitoring the node.
//!
//! The node sends the message to its whole active view. Each receiver forwards it once to a few
//! others, to cover the members that the node did not reach.

use peerage_types::id::NodeId;
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use peerage_types::time::Now;
use peerage_types::token_bucket::RateLimit;

use super::codec::{LEAVE, put_generation, take_generation};
use super::identity::{Generation, MemberUpdate};
use super::timers::Timers;
use super::transition::Cause;
use super::{Liveness, LivenessError, Outputs, State, StateReason, take_token};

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
    pub(super) fn sign(generation: Generation, key: &Keypair) -> Self {
        Self { generation, signature: key.sign(Domain::Goodbye, &encode_generation(&generation)) }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [&[LEAVE][..], &encode_generation(&self.generation), &self.signature].concat()
    }

    /// Parses a leave message. Returns `None` for any other datagram.
    fn parse(datagram: &[u8]) -> Option<Self> {
        let (&LEAVE, rest) = datagram.split_first()? else { return None };
        let (mut payload, signature) = rest.split_last_chunk()?;
        let generation = take_generation(&mut payload).ok()?;
        payload.is_empty().then_some(Self { generation, signature: *signature })
    }

    fn has_valid_signature(&self) -> bool {
        let payload = encode_generation(&self.generation);
        self.generation.node.verify(Domain::Goodbye, &payload, &self.signature).is_ok()
    }
}

fn encode_generation(generation: &Generation) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_generation(generation, &mut bytes);
    bytes
}

impl Liveness {
    /// Sends a leave message, signed with this node's `key`, to the active view. Afterwards the
    /// detector sends nothing and sets no timers.
    pub fn leave(&mut self, now: Now, key: &Keypair) -> Outputs {
        if self.begin_input(now) {
            let message = LeaveMessage::sign(self.generation, key).encode();
            let members = &self.overlay.active_view().members;
            let recipients = members.iter().filter(|node| self.is_alive_or_suspect(node));
            self.outputs.send = recipients.map(|node| (*node, message.clone())).collect();
        }
        self.has_left = true;
        self.timers = Timers::default();
        std::mem::take(&mut self.outputs)
    }

    /// Reports that the authenticated peer `node` closed its connection because it is leaving.
    /// Other members accept only the signed leave message, which is sent separately.
    pub fn on_peer_left(&mut self, now: Now, node: NodeId) -> Outputs {
        if self.begin_input(now)
            && let Some(index) = self.table.index_of(&node)
        {
            match self.table.current_update(index) {
                Some(update) => {
                    self.apply_update(update.with_state(State::Left), Cause::ReportedBy(node))
                }
                None => self.set_unseen_member_state(index, State::Left, StateReason::Goodbye),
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
        let generation = leave.generation;
        let index = self.require_member(&generation)?;
        if self.table.index_of(&from).is_none() {
            return Err(LivenessError::Stranger);
        }
        let known = self.table.current_update(index).map(|update| update.generation);
        let forwarded =
            self.details.get(&generation.node).and_then(|details| details.forwarded_leave);
        let is_stale = known.is_some_and(|known| known > generation);
        let is_duplicate = forwarded.is_some_and(|forwarded| forwarded >= generation);
        if is_stale || is_duplicate {
            return Ok(());
        }

        // The rate limit comes first, because it bounds the signature checks.
        let now = self.now;
        let is_allowed =
            take_token(&mut self.details_mut(from).leave_limiter, LEAVE_RATE_LIMIT, now);
        if !is_allowed || !leave.has_valid_signature() {
            return Err(LivenessError::Unsigned);
        }
        let update = MemberUpdate { generation, incarnation: 0, state: State::Left };
        self.apply_update(update, Cause::ReportedBy(from));

        self.details_mut(generation.node).forwarded_leave = Some(generation);
        self.overlay.refresh();
        // One more than needed, because the sender may be among them.
        let candidates =
            self.overlay.active_view().gossip_targets(FORWARD_FANOUT + 1, &mut self.rng);
        let targets = candidates.into_iter().filter(|node| *node != from).take(FORWARD_FANOUT);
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
        let generation = Generation { node: key.node_id(), boot: 7, renewal: 1 };
        let payload =
            [&generation.node.as_bytes()[..], &[0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1]].concat();
        let signature = key.sign(Domain::Goodbye, &payload);
        let leave = LeaveMessage::sign(generation, &key).encode();
        assert_eq!(leave, [&[2][..], &payload, &signature].concat());
        assert!(LeaveMessage::parse(&leave).is_some_and(|leave| leave.has_valid_signature()));
    }
}
