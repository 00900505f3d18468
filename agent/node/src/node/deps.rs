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
    /// Its key.
    pub key: Keypair,
    /// The agent's boot number.
    pub boot: u64,
    /// Its default name.
    pub name: OwnName,
    /// A watch channel of its addresses, best first.
    pub addresses: watch::Receiver<Vec<Address>>,
    /// The version of the agent.
    pub version: String,
    /// The clock.
    pub clock: Clock,
    /// Samples the host's metrics.
    pub look: HostSampler,
    /// Maximum size of the active view.
    pub connections: usize,
    /// Reads the state of the host's network.
    pub network: NetworkStateFn,
    /// The disk.
    pub store: Store,
    /// The mesh.
    pub mesh: Mesh,
    /// The queues of incoming mesh traffic.
    pub inbound: Inbound,
    /// Publishes the membership to the mesh's gate.
    pub membership: watch::Sender<Option<Arc<Membership>>>,
    /// Signals to the mesh's gate that the node is joining.
    pub entering: watch::Sender<bool>,
    /// Publishes the last membership to the mesh's gate.
    pub past: watch::Sender<Option<Arc<LastMembership>>>,
    /// Receives the cause of a permanent disk failure.
    pub broken: mpsc::Sender<Arc<str>>,
    /// Where the key is stored. `None` if it is only in memory.
    pub key_place: Option<KeyLocation>,
}
