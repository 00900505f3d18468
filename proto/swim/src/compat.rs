//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use rand::Rng;

use crate::isolation::Connectivity;
use crate::liveness::{Evidence, Liveness, LivenessError, MemberStatus, Outputs, StateReason};
use crate::overlay::{ActiveView, Overlay, Presence, Ring, RingIndex, Side};

#[doc(hidden)]
impl Connectivity {
    #[deprecated = "renamed to `can_suggest_removal`"]
    pub fn tells_who_is_gone(&self) -> bool {
        self.can_suggest_removal()
    }
}

#[doc(hidden)]
impl Liveness {
    #[deprecated = "renamed to `on_heartbeat_acked`"]
    pub fn confirmed(&mut self, now: Now, node: NodeId, rtt: Duration) -> Outputs {
        self.on_heartbeat_acked(now, node, rtt)
    }

    #[deprecated = "renamed to `on_evidence`"]
    pub fn evidence(&mut self, now: Now, node: NodeId, evidence: Evidence) -> Outputs {
        self.on_evidence(now, node, evidence)
    }

    #[deprecated = "renamed to `on_timeout`"]
    pub fn expired(&mut self, now: Now) -> Outputs {
        self.on_timeout(now)
    }

    #[deprecated = "renamed to `leave`"]
    pub fn goodbye(&mut self, now: Now, key: &Keypair) -> Outputs {
        self.leave(now, key)
    }

    #[deprecated = "renamed to `on_datagram`"]
    pub fn heard(
        &mut self,
        now: Now,
        from: NodeId,
        datagram: &[u8],
    ) -> Result<Outputs, LivenessError> {
        self.on_datagram(now, from, datagram)
    }

    #[deprecated = "renamed to `active_view`"]
    pub fn kept(&self) -> &ActiveView {
        self.active_view()
    }

    #[deprecated = "renamed to `on_peer_left`"]
    pub fn left(&mut self, now: Now, node: NodeId) -> Outputs {
        self.on_peer_left(now, node)
    }

    #[deprecated = "renamed to `set_replica_hash`"]
    pub fn mark(&mut self, hash: u32) {
        self.set_replica_hash(hash);
    }

    #[deprecated = "renamed to `set_members`"]
    pub fn members(&mut self, now: Now, ring: Ring) -> Outputs {
        self.set_members(now, ring)
    }

    #[deprecated = "renamed to `on_connected`"]
    pub fn met(&mut self, now: Now, node: NodeId, rtt: Duration) -> Outputs {
        self.on_connected(now, node, rtt)
    }

    #[deprecated = "renamed to `statuses`"]
    pub fn standings(&self) -> impl Iterator<Item = (NodeId, MemberStatus)> {
        self.statuses()
    }
}

#[doc(hidden)]
impl StateReason {
    #[deprecated = "renamed to `describe`"]
    pub fn in_words(&self, display_name: impl Fn(&NodeId) -> String) -> String {
        self.describe(display_name)
    }
}

#[doc(hidden)]
impl ActiveView {
    #[deprecated = "renamed to `contains`"]
    pub fn has(&self, node: &NodeId) -> bool {
        self.contains(node)
    }

    #[deprecated = "renamed to `gossip_targets`"]
    pub fn relays(&self, count: usize, rng: &mut impl Rng) -> Vec<NodeId> {
        self.gossip_targets(count, rng)
    }
}

#[doc(hidden)]
impl Overlay {
    #[deprecated = "renamed to `active_view`"]
    pub fn kept(&self) -> &ActiveView {
        self.active_view()
    }

    #[deprecated = "renamed to `record_rtt`"]
    pub fn measured(&mut self, node: NodeId, rtt: Duration) {
        self.record_rtt(node, rtt);
    }

    #[deprecated = "renamed to `set_members`"]
    pub fn members(&mut self, ring: Ring, presence: impl Fn(RingIndex) -> Presence) {
        self.set_members(ring, presence);
    }

    #[deprecated = "renamed to `refresh`"]
    pub fn settle(&mut self) {
        self.refresh();
    }

    #[deprecated = "renamed to `set_presence`"]
    pub fn stands(&mut self, ring_index: RingIndex, presence: Presence) {
        self.set_presence(ring_index, presence);
    }

    #[deprecated = "renamed to `record_dial_failure`"]
    pub fn unreached(&mut self, node: NodeId) {
        self.record_dial_failure(node);
    }

    #[deprecated = "renamed to `monitored_neighbour`"]
    pub fn watched(&self, side: Side) -> Option<NodeId> {
        self.monitored_neighbour(side)
    }
}

#[doc(hidden)]
impl Ring {
    #[deprecated = "renamed to `index_of`"]
    pub fn seat(&self, node: &NodeId) -> Option<RingIndex> {
        self.index_of(node)
    }

    #[deprecated = "renamed to `distance`"]
    pub fn steps(&self, from: RingIndex, to: RingIndex, side: Side) -> usize {
        self.distance(from, to, side)
    }

    #[deprecated = "renamed to `with_node`"]
    pub fn with(self, node: NodeId) -> (Self, RingIndex) {
        self.with_node(node)
    }
}
