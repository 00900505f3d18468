//! What a node is made of: the handles that the daemon makes before the node, and gives to it.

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

/// What a node is made of.
pub struct NodeParts {
    /// Its key.
    pub key: Keypair,
    /// The number of this start of the agent.
    pub boot: u64,
    /// The name that it takes where nobody says otherwise.
    pub name: OwnName,
    /// Where it is reached, now and later, the best first.
    pub addresses: watch::Receiver<Vec<Address>>,
    /// The version of the agent.
    pub version: String,
    /// The time.
    pub clock: Clock,
    /// How the host is looked at.
    pub look: Look,
    /// With how many members this node keeps connections at most.
    pub connections: usize,
    /// How its network is looked at.
    pub network: NetworkLook,
    /// The disk.
    pub store: Store,
    /// The mesh.
    pub mesh: Mesh,
    /// What arrives over the mesh.
    pub inbound: Inbound,
    /// Where the membership is shown to the mesh's gate.
    pub membership: watch::Sender<Option<Arc<Membership>>>,
    /// Set while the node becomes a member, for the mesh's gate.
    pub entering: watch::Sender<bool>,
    /// Where the mesh's gate finds how the last membership ended.
    pub past: watch::Sender<Option<Arc<Past>>>,
    /// Receives the cause when the disk fails for good.
    pub broken: mpsc::Sender<Arc<str>>,
    /// Where the key is kept; none where it is only in memory.
    pub key_place: Option<KeyPlace>,
}
