//! The dependencies that the daemon creates and passes to the node.

use std::sync::Arc;

use peerage_host::clock::Clock;
use peerage_host::links::NetworkLook;
use peerage_mesh::Mesh;
use peerage_store::Store;
use peerage_types::address::Address;
use peerage_types::identity::Keypair;
use tokio::sync::{mpsc, watch};

use super::{KeyPlace, OwnName};
use crate::admission::past::Past;
use crate::membership::vitals::host::Look;
use crate::membership::{Inbound, Membership};

/// The dependencies of a node.
pub struct NodeParts {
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
    pub look: Look,
    /// Maximum size of the active view.
    pub connections: usize,
    /// Reads the state of the host's network.
    pub network: NetworkLook,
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
    pub past: watch::Sender<Option<Arc<Past>>>,
    /// Receives the cause of a permanent disk failure.
    pub broken: mpsc::Sender<Arc<str>>,
    /// Where the key is stored. `None` if it is only in memory.
    pub key_place: Option<KeyPlace>,
}
