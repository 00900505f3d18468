//! The port forwards, as the replica stores them.

use std::net::Ipv4Addr;

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use serde::{Deserialize, Serialize};

use super::plan::Transport;

/// The prefix of the records' paths. `NODE/PROTOCOL-PORT` follows.
pub const FORWARD_RECORDS: &str = "@network-forward/";
const FORWARD: &str = "forward";
const TARGET: &str = "target";

/// A port of a node that leads to a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortForward {
    /// The ID of the node.
    #[serde(skip)]
    pub node: String,
    /// The protocol.
    pub protocol: Transport,
    /// The node's port.
    pub port: u16,
    /// The UUID of the guest.
    pub guest: String,
    /// The guest's port.
    pub guest_port: u16,
    /// Where the guest is, if it has an address in a subnet of one of its vnets.
    #[serde(skip)]
    pub target: Option<ForwardTarget>,
}

/// Where the guest of a forward is. Its node writes this, in a field of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardTarget {
    /// The UUID of the guest.
    pub guest: String,
    /// The ID of its node.
    pub node: String,
    /// Its vnet.
    pub vnet: String,
    /// Its address there.
    pub address: Ipv4Addr,
}

impl PortForward {
    /// Returns all forwards.
    pub fn all(replica: &Replica) -> Vec<Self> {
        let forwards = replica.documents(FORWARD_RECORDS).filter_map(|(path, document)| {
            let (node, _) = path.as_str()[FORWARD_RECORDS.len()..].split_once('/')?;
            let forward: Self = system_record::read(document, FORWARD)?;
            let target: Option<ForwardTarget> = system_record::read(document, TARGET);
            let target = target.filter(|target| target.guest == forward.guest);
            Some(Self { node: node.to_owned(), target, ..forward })
        });
        forwards.collect()
    }

    fn path(&self) -> Path {
        let Self { node, protocol, port, .. } = self;
        system_record::path(&format!("{FORWARD_RECORDS}{node}/{protocol}-{port}"))
    }

    /// Returns the edit that stores it, without its target.
    pub fn edit(&self) -> (Path, Edit) {
        system_record::set(self.path(), FORWARD, self)
    }

    /// Returns the edit that stores its target.
    pub fn target_edit(&self, target: Option<&ForwardTarget>) -> (Path, Edit) {
        system_record::set(self.path(), TARGET, &target)
    }

    /// Returns the edit that removes it.
    pub fn removal(&self) -> (Path, Edit) {
        system_record::remove(self.path())
    }
}
