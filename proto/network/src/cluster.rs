//! What the planner knows about the members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use peerage_cluster::roster::Member;
use sha2::{Digest, Sha256};

use super::claims::Claims;
use super::encryption_records::Encryption;
use super::forward_records::PortForward;
use super::storage_servers::Service;

/// A member of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    /// Its node ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The names under which a zone's `peers` has listed it. They outlast a rename.
    pub listed_as: Vec<String>,
    /// Its addresses, best first.
    pub addresses: Vec<IpAddr>,
    /// The address at which the mesh reaches it directly, if it is a peer.
    pub mesh_path: Option<IpAddr>,
    /// Whether it is known to be offline.
    pub is_offline: bool,
}

impl Host {
    /// Describes a member, without what the mesh knows about it.
    pub fn from_member(member: &Member) -> Self {
        let addresses = member.all_addresses();
        Self {
            id: member.id.to_string(),
            name: member.name.clone(),
            addresses: addresses.iter().filter_map(|address| Some(address.ip()?.ip())).collect(),
            ..Self::default()
        }
    }

    /// Returns whether `nodes` has its ID or name. `None` means all nodes.
    pub fn is_among(&self, nodes: Option<&[impl AsRef<str>]>) -> bool {
        let Some(nodes) = nodes else { return true };
        nodes.iter().any(|node| node.as_ref() == self.id || node.as_ref() == self.name)
    }

    /// Returns the address for which its tunnels answer probes. It is in 169.254.64.0/18, which has
    /// none of the well-known link-local services.
    pub(super) fn link_local(&self) -> Ipv4Addr {
        let [high, low, ..]: [u8; 32] = Sha256::digest(&self.id).into();
        Ipv4Addr::new(169, 254, 64 + high % 64, low)
    }

    /// Returns the address that the node with this ID has inside WireGuard.
    pub(super) fn inner_address(id: &str) -> Ipv6Addr {
        let [.., a, b, c, d, e, f, g, h]: [u8; 32] = Sha256::digest(id).into();
        [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a, b, c, d, e, f, g, h].into()
    }
}

/// The members, as one node sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    /// This node.
    pub me: Host,
    /// The other members.
    pub others: Vec<Host>,
    /// The addresses of this host's interfaces.
    pub own_addresses: BTreeSet<IpAddr>,
    /// The text from which the MAC addresses of this node's bridges are derived.
    pub mac_seed: String,
    /// The address that each tunnel uses for each peer, by vnet and node ID.
    pub endpoints: BTreeMap<String, BTreeMap<String, IpAddr>>,
    /// The DHCP addresses that each member has claimed, by node ID.
    pub claims: BTreeMap<String, Claims>,
    /// The servers of the storages.
    pub storage_servers: BTreeSet<Service>,
    /// The encrypted zones, and the members' keys.
    pub encryption: Encryption,
    /// The port forwards of all members.
    pub forwards: Vec<PortForward>,
}

impl Cluster {
    /// Returns all members.
    pub fn hosts(&self) -> impl Iterator<Item = &Host> + Clone {
        [&self.me].into_iter().chain(&self.others)
    }
}
