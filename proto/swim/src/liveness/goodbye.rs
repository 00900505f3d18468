//! Graceful leave: a node announces that its agent is stopping, and others forward the message. The
//! message is signed, because a forged one would make every member stop monitoring the node.
//!
//! The node sends the message to its whole active view. Each receiver forwards it once to a few
//! others, to cover the members that the node did not reach.

use peerage_types::allowance::{Allowance, Bucket};
use peerage_types::id::NodeId;
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use peerage_types::time::Now;

use super::codec::{GOODBYE, put_life, take_life};
use super::identity::{Claim, Life};
use super::judging::Cause;
use super::timers::Timers;
use super::{Liveness, Outputs, Refused, State, Why};

/// Number of members that a leave message is forwarded to. One is always the ring successor, so a
/// member misses it only if datagrams are lost.
const PASSED_TO: usize = 6;

/// Per-peer rate limit for leave messages, each of which costs a signature check. The burst allows
/// for all members stopping at once.
const GOODBYES: Allowance = Allowance { per_second: 10.0, burst: 100.0 };

/// A signed announcement that one generation of a node has stopped.
pub(super) struct Goodbye {
    life: Life,
    signature: [u8; SIGNATURE_LEN],
}

impl Goodbye {
    pub(super) fn sign(life: Life, key: &Keypair) -> Self {
        Self { life, signature: key.sign(Domain::Goodbye, &encoded(&life)) }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [&[GOODBYE][..], &encoded(&self.life), &self.signature].concat()
    }

    /// Parses a leave message. Returns `None` for any other datagram.
    fn parse(datagram: &[u8]) -> Option<Self> {
        let (&GOODBYE, rest) = datagram.split_first()? else { return None };
        let (mut life, signature) = rest.split_last_chunk()?;
        let read = take_life(&mut life).ok()?;
        life.is_empty().then_some(Self { life: read, signature: *signature })
    }

    fn is_signed(&self) -> bool {
        self.life.node.verify(Domain::Goodbye, &encoded(&self.life), &self.signature).is_ok()
    }
}

fn encoded(life: &Life) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_life(life, &mut bytes);
    bytes
}

impl Liveness {
    /// Sends a leave message, signed with this node's `key`, to the active view. Afterwards the
    /// detector sends nothing and sets no timers.
    pub fn goodbye(&mut self, now: Now, key: &Keypair) -> Outputs {
        if self.wake(now) {
            let word = Goodbye::sign(self.life, key).encode();
            let kept = self.overlay.kept().members.iter().filter(|node| self.is_active(node));
            self.outputs.send = kept.map(|node| (*node, word.clone())).collect();
        }
        self.gone = true;
        self.timers = Timers::default();
        std::mem::take(&mut self.outputs)
    }

    /// Reports that the authenticated peer `node` closed its connection because it is leaving.
    /// Other members accept only the signed leave message, which is sent separately.
    pub fn left(&mut self, now: Now, node: NodeId) -> Outputs {
        if self.wake(now)
            && let Some(seat) = self.table.seat(&node)
        {
            match self.table.claim(seat) {
                Some(claim) => _ = self.apply(claim.but(State::Left), Cause::Told(node)),
                None => self.mark_unmet(seat, State::Left, Why::Goodbye),
            }
        }
        self.settle()
    }

    /// Handles a leave message from `from`, which may be its own or forwarded.
    pub(super) fn hear_goodbye(&mut self, from: NodeId, datagram: &[u8]) -> Result<(), Refused> {
        let goodbye = Goodbye::parse(datagram).ok_or(Refused::Malformed)?;
        let life = goodbye.life;
        let seat = self.table.seat(&life.node).filter(|_| life.is_credible(self.wall_ms));
        let seat = seat.filter(|_| self.table.seat(&from).is_some()).ok_or(Refused::Stranger)?;
        let known = self.table.claim(seat).map(|claim| claim.life);
        let passed_on = self.notes.get(&life.node).and_then(|note| note.goodbye);
        if known > Some(life) || passed_on >= Some(life) {
            return Ok(());
        }
        let now = self.now;
        let allowed = self.note(from).goodbyes.get_or_insert(Bucket::full(GOODBYES, now));
        allowed.refill(GOODBYES, now);
        if !allowed.take() || !goodbye.is_signed() {
            return Err(Refused::Unsigned);
        }
        self.apply(Claim { life, incarnation: 0, state: State::Left }, Cause::Told(from));
        self.note(life.node).goodbye = Some(life);
        self.overlay.settle();
        let others = self.overlay.kept().relays(PASSED_TO + 1, &mut self.rng).into_iter();
        let told = others.filter(|node| *node != from).take(PASSED_TO);
        self.outputs.send.extend(told.map(|node| (node, datagram.to_vec())));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_on_the_wire_stay_as_they_are() {
        let key = Keypair::from_seed([1; 32]);
        let life = Life { node: key.node_id(), boot: 7, renewal: 1 };
        let said = [&life.node.as_bytes()[..], &[0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1]].concat();
        let signature = key.sign(Domain::Goodbye, &said);
        let goodbye = Goodbye::sign(life, &key).encode();
        assert_eq!(goodbye, [&[2][..], &said, &signature].concat());
        assert!(Goodbye::parse(&goodbye).is_some_and(|goodbye| goodbye.is_signed()));
    }
}
