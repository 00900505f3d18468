//! The dependencies that the daemon creates and passes to the node.

use std::sync::Arc;

use peerage_host::clock::Clock;
use peerage_host::links::NetworkStateFn;
use peerage_mesh::Mesh;
use peerage_store::Store;
use peerage_types::address::Address;
use peerage_types::identity::Keypair;
use tokio::sync::{mpsc, watch};

use super::{KeyLocation, OwnName};
use crate::admission::last_membership::LastMembership;
use crate::membership::node_meta::host::HostSampler;
use crate::membership::{Inbound, Membership};

/// The dependencies of a node.
pub struct NodeDeps {
    /// The node's key pair.
    pub key: Keypair,
    /// The boot number, which increases each time the agent starts.
    pub boot: u64,
    /// The node's default name.
    pub name: OwnName,
    /// A watch channel of the node's addresses, best first.
    pub addresses: watch::Receiver<Vec<Address>>,
    /// The version of the agent.
    pub version: String,
    /// The clock.
    pub clock: Clock,
    /// Samples the host's metrics.
    pub look: HostSampler,
    /// Maximum number of peers to which the node keeps a connection (the size of its active view).
    pub connections: usize,
    /// Reads the state of the host's network.
    pub network: NetworkStateFn,
    /// The disk.
    pub store: Store,
    /// The mesh.
    pub mesh: Mesh,
    /// The queues of incoming mesh traffic.
    pub inbound: Inbound,
    /// Publishes the current membership to the code that authorizes incoming peers.
    pub membership: watch::Sender<Option<Arc<Membership>>>,
    /// Signals to the code that authorizes incoming peers that the node is joining a cluster.
    pub entering: watch::Sender<bool>,
    /// Publishes how the last membership ended to the code that authorizes incoming peers.
    pub past: watch::Sender<Option<Arc<LastMembership>>>,
    /// Receives the cause of a permanent disk failure.
    pub broken: mpsc::Sender<Arc<str>>,
    /// Where the key is stored. `None` if it is only in memory.
    pub key_place: Option<KeyLocation>,
}
