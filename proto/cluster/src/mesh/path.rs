//! The network path of a connection: direct, or relayed through another member.

use std::fmt;
use std::net::SocketAddr;

use peerage_types::id::NodeId;

/// How a peer is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    /// The peer is reached directly at this address.
    Direct(SocketAddr),
    /// Relayed by another member, which cannot read the traffic.
    Through(NodeId),
}

impl Path {
    /// Returns the address of a direct path.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Direct(address) => Some(*address),
            Self::Through(_) => None,
        }
    }

    /// Returns the relaying member, if any.
    pub fn relay(&self) -> Option<NodeId> {
        match self {
            Self::Direct(_) => None,
            Self::Through(node) => Some(*node),
        }
    }

    /// Returns whether the path is direct, without a relay.
    pub fn is_direct(&self) -> bool {
        matches!(self, Self::Direct(_))
    }
}

/// Formats the path as its address or relay. The alternate form (`{:#}`) puts `at` before an
/// address, for use within a sentence.
impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Direct(address) if f.alternate() => write!(f, "at {address}"),
            Self::Direct(address) => write!(f, "{address}"),
            Self::Through(node) => write!(f, "through {}", node.short()),
        }
    }
}
