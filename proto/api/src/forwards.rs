//! The API operations that publish a guest's port on a node.

use std::net::Ipv4Addr;
use std::num::NonZeroU16;

use peerage_access_proto::{Privilege, Requirement, Resource};
pub use peerage_network::Transport;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::firewall::FirewallChange;
use crate::{JsonResponse, Listed, Method, Operation, Recording, Restricted};

/// Lists the port forwards of all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListPortForwards {}

impl Operation for ListPortForwards {
    type Answer = Listed<ListedForward>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "forwards";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A port of a node that leads to a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PortForward")]
pub struct ListedForward {
    /// The node's name.
    pub node: String,
    /// The node's ID.
    pub node_id: String,
    /// The protocol.
    pub protocol: Transport,
    /// The node's port.
    pub port: u16,
    /// The guest's name. It is empty if the caller may not see the guest.
    pub guest: String,
    /// The guest's port.
    pub guest_port: u16,
    /// The guest's address, if it has one on a vnet, and the caller may see the guest.
    pub address: Option<Ipv4Addr>,
    /// What the node's kernel has.
    pub state: ForwardState,
    /// Why it is not active.
    pub problem: Option<String>,
}

impl Restricted for ListedForward {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::NodeAudit.on(Resource::Node(&self.node_id)))
    }
}

/// Whether a port forward is in effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ForwardState {
    /// The node translates the port.
    Active,
    /// It has yet to, or the guest has no address.
    Pending,
    /// It cannot.
    Failed,
    /// The node does not answer.
    Unknown,
}

impl ForwardState {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Pending => "pending",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        }
    }
}

/// Publishes a guest's port on all IPv4 addresses of a node. It also needs `guest.modify` on the guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddPortForward {
    /// The name or ID of the node.
    pub node: String,
    /// The protocol.
    pub protocol: Transport,
    /// The node's port.
    pub port: NonZeroU16,
    /// The guest, as `[NODE/]NAME` or its UUID.
    pub guest: String,
    /// The guest's port.
    pub guest_port: NonZeroU16,
}

impl Operation for AddPortForward {
    type Answer = JsonResponse<FirewallChange>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "forwards/{node}";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("node.add-forward");

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// Removes a port forward. Its open connections go on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemovePortForward {
    /// The name or ID of the node.
    pub node: String,
    /// The protocol.
    pub protocol: Transport,
    /// The node's port.
    #[serde(deserialize_with = "deserialize_port")]
    pub port: u16,
}

fn deserialize_port<'de, D: serde::Deserializer<'de>>(input: D) -> Result<u16, D::Error> {
    crate::deserializers::parse_text_or_number(input, "a port")
}

impl Operation for RemovePortForward {
    type Answer = JsonResponse<FirewallChange>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "forwards/{node}/{protocol}/{port}";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("node.remove-forward");

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// Parses a protocol with a port, such as `tcp/8080`.
///
/// # Errors
/// It is something else.
pub fn parse_node_port(text: &str) -> Result<(Transport, NonZeroU16), String> {
    let (protocol, port) = text.trim().split_once('/').unwrap_or_default();
    match (protocol.to_ascii_lowercase().as_str(), port.parse()) {
        ("tcp", Ok(port)) => Ok((Transport::Tcp, port)),
        ("udp", Ok(port)) => Ok((Transport::Udp, port)),
        _ => Err(format!("{text:.80?} is not tcp/PORT or udp/PORT, with a port from 1 to 65535")),
    }
}
