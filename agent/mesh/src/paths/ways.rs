//! The ways to a node: its addresses, best first, and the detours through others.

use std::net::SocketAddr;
use std::sync::Arc;

use peerage_cluster::mesh::Path;
use peerage_types::address::{Address, HostName};
use peerage_types::links::canonical;

use super::detour::Detour;

/// A way on which a node can be dialled.
#[derive(Debug, Clone)]
pub(crate) enum Way {
    /// At this address, with the name that led to it if there is one.
    Direct(SocketAddr, Option<HostName>),
    /// At the addresses to which this name leads, which are not known yet.
    Named(HostName, u16),
    /// Through another member.
    Detour(Arc<Detour>),
}

impl Way {
    /// The ways to these addresses, in their order.
    pub(crate) fn to_each(addresses: &[Address]) -> Vec<Self> {
        addresses.iter().cloned().map(Self::from).collect()
    }

    /// The path of a connection that is made on this way; `None` for a name, since it is not known
    /// yet where it leads.
    pub(crate) fn path(&self) -> Option<Path> {
        match self {
            Self::Direct(address, _) => Some(Path::Direct(canonical(*address))),
            Self::Named(..) => None,
            Self::Detour(detour) => Some(Path::Through(detour.through)),
        }
    }

    /// The way as it is shown to an operator; `None` for a detour, whose address is made up and
    /// tells an operator nothing.
    pub(crate) fn shown(&self) -> Option<String> {
        match self {
            Self::Direct(address, None) => Some(canonical(*address).to_string()),
            Self::Direct(address, Some(name)) => Some(format!("{} of {name}", canonical(*address))),
            Self::Named(host, port) => Some(format!("{host}:{port}")),
            Self::Detour(_) => None,
        }
    }
}

impl From<Address> for Way {
    fn from(address: Address) -> Self {
        match address {
            Address::Ip(address) => Self::Direct(address, None),
            Address::Name { host, port } => Self::Named(host, port),
        }
    }
}
