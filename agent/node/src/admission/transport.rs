//! The network interface that admission depends on.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use peerage_cluster::admission::exchange::{InviteUsageRequest, InviteUsageResponse};
use peerage_types::id::NodeId;
use peerage_types::skew::ClockOff;

/// The mesh operations needed to admit a node.
pub trait AdmissionTransport: Send + Sync + 'static {
    /// Dials a node from a fresh port, as an unrelated host would, and disconnects.
    fn dial_back(
        &self,
        node: NodeId,
        address: SocketAddr,
    ) -> impl Future<Output = io::Result<()>> + Send;

    /// Asks a member how often an invitation has been used. Returns `None` if it does not respond.
    fn ask_uses(
        &self,
        member: NodeId,
        request: InviteUsageRequest,
    ) -> impl Future<Output = Option<InviteUsageResponse>> + Send;

    /// Returns the other members that are believed to be alive.
    fn alive(&self) -> BTreeSet<NodeId>;

    /// Returns this node's clock offset, if its clock is known to be wrong.
    fn clock_off(&self) -> Option<ClockOff>;

    /// Checks whether an agent with this member's key is currently running. Returns a description
    /// of its location, or `None` if none responds.
    fn locate_agent(&self, member: NodeId) -> impl Future<Output = Option<String>> + Send;

    /// Checks whether a member is online, dialling it if its state is not already known.
    fn presence(&self, member: NodeId) -> impl Future<Output = Presence> + Send;
}

/// Whether a member whose name a joining node wants to take over is still online.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Presence {
    /// The member is down and does not respond to a dial.
    Gone,
    /// The member does not respond but could return soon. Holds the reason for thinking so.
    Uncertain(String),
    /// The member is online. Holds a description of how that is known.
    Online(String),
}
