//! Dial candidates for a node: its addresses, best first, and relay paths.

use std::net::SocketAddr;
use std::sync::Arc;

use peerage_cluster::mesh::Path;
use peerage_types::address::{Address, HostName};
use peerage_types::links::canonical;

use super::relay::RelayPath;

#[derive(Debug, Clone)]
pub(crate) enum DialCandidate {
    /// An IP address, with the name that resolved to it, if any.
    Direct(SocketAddr, Option<HostName>),
    /// A name that has not been resolved yet.
    Named(HostName, u16),
    /// A path that is relayed through another member.
    Relay(Arc<RelayPath>),
}

impl DialCandidate {
    /// Converts addresses to candidates, keeping their order.
    pub(crate) fn from_addresses(addresses: &[Address]) -> Vec<Self> {
        addresses.iter().cloned().map(Self::from).collect()
    }

    /// Returns the path that a connection over this candidate would have. `None` for an unresolved
    /// name.
    pub(crate) fn path(&self) -> Option<Path> {
        match self {
            Self::Direct(address, _) => Some(Path::Direct(canonical(*address))),
            Self::Named(..) => None,
            Self::Relay(relay_path) => Some(Path::Through(relay_path.through)),
        }
    }

    /// Formats the candidate's address for error messages. Returns `None` for a relay, whose
    /// address is only an internal placeholder.
    pub(crate) fn display_address(&self) -> Option<String> {
        match self {
            Self::Direct(address, None) => Some(canonical(*address).to_string()),
            Self::Direct(address, Some(name)) => Some(format!("{} of {name}", canonical(*address))),
            Self::Named(host, port) => Some(format!("{host}:{port}")),
            Self::Relay(_) => None,
        }
    }
}

impl From<Address> for DialCandidate {
    fn from(address: Address) -> Self {
        match address {
            Address::Ip(address) => Self::Direct(address, None),
            Address::Name { host, port } => Self::Named(host, port),
        }
    }
}
