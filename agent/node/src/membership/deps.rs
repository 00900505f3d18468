//! The dependencies of a membership, and its initial hello and metadata.

use std::sync::Arc;

use peerage_cluster::wire::{Hello, WIRE_VERSION};
use peerage_crdt::{Replica, SignedChange};
use peerage_host::clock::Clock;
use peerage_host::links::NetworkStateFn;
use peerage_mesh::Mesh;
use peerage_monitor_proto::node_meta::NodeMeta;
use peerage_types::address::Address;
use peerage_types::features::Features;
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use serde_bytes::ByteBuf;
use tokio::sync::{mpsc, watch};

use super::end::MembershipEnd;
use super::inbound::Inbound;
use super::node_meta::host::HostSampler;
use crate::feed::{Feed, FeedEvent};
use crate::notices::Notices;

pub(crate) struct MembershipDeps<D> {
    pub key: Keypair,
    /// The number of this run of the agent. It increases with each start.
    pub boot: u64,
    /// An id that distinguishes this agent process from one on another host that has the same key.
    pub instance: u64,
    /// The machine fingerprint, if known.
    pub machine: Option<Vec<u8>>,
    /// The version of the agent.
    pub version: String,
    /// This node's addresses, best first.
    pub addresses: watch::Receiver<Vec<Address>>,
    /// Maximum number of members that this node keeps connections to.
    pub connections: usize,
    pub clock: Clock,
    pub host_sampler: HostSampler,
    pub network: NetworkStateFn,
    /// The replica, as loaded from `disk`.
    pub replica: Replica,
    pub disk: Arc<D>,
    pub mesh: Mesh,
    pub inbound: Inbound,
    /// The feed for settings changes.
    pub changes: Feed<SignedChange>,
    pub events: Feed<FeedEvent>,
    pub notices: Notices,
    /// The channel on which the membership reports that this node is no longer a member or that its
    /// disk has failed.
    pub ended: mpsc::Sender<MembershipEnd>,
}

impl<D> MembershipDeps<D> {
    pub(super) fn initial_node_meta(&self) -> NodeMeta {
        NodeMeta {
            features: Some(Features::current()),
            version: Some(self.version.clone()),
            boot: Some(self.boot),
            started_ms: Some(agent_start_time_ms(self.clock.now())),
            addresses: self.addresses.borrow().iter().map(Address::to_string).collect(),
            ..NodeMeta::default()
        }
    }

    /// Returns the initial hello, without the fields that depend on the roster.
    pub(super) fn initial_hello(&self) -> Hello {
        Hello {
            wire_version: WIRE_VERSION,
            datacenter: self.replica.datacenter(),
            name: String::new(),
            boot: self.boot,
            wall_ms: 0,
            addresses: self.addresses.borrow().clone(),
            proof: Vec::new(),
            supersedes: None,
            carries: true,
            instance: Some(self.instance),
            machine: self.machine.clone().map(ByteBuf::from),
            only_looks: false,
            beside: None,
            word: None,
            digest: None,
            version: Some(self.version.clone()),
        }
    }
}

/// Returns the agent's start time according to the current wall clock, saturating at zero.
fn agent_start_time_ms(now: Now) -> u64 {
    now.wall_ms.saturating_sub(now.mono.as_millis() as u64)
}
