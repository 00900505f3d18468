//! The network interfaces of hosts, and the guests that are attached to them.

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{JsonResponse, Listed, Method, Operation, Restricted};

/// Lists the network interfaces that a node's host has now. The ports of guests are only counted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListInterfaces {
    /// The name or ID of the node.
    pub node: String,
}

impl Operation for ListInterfaces {
    type Answer = JsonResponse<Vec<Interface>>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "interfaces/{node}";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// A network interface of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HostInterface")]
pub struct Interface {
    /// Its name.
    pub name: String,
    /// Its type as `ip link` names it, such as `bridge`. Null for a network card.
    pub kind: Option<String>,
    /// Its link state.
    pub state: LinkState,
    /// Its MTU, in bytes.
    pub mtu: u32,
    /// Its MAC address.
    pub mac: Option<String>,
    /// Its IP addresses, with their prefixes.
    pub addresses: Vec<String>,
    /// The bridge or bond of which it is a port.
    pub master: Option<String>,
    /// The number of guests' ports on a bridge.
    pub guest_ports: u32,
    /// Whether peerage created it.
    pub managed: bool,
}

/// The link state of an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "InterfaceState")]
pub enum LinkState {
    /// It can carry traffic.
    Up,
    /// It is enabled, but has no link. A bridge has none without an active port.
    NoCarrier,
    /// It is disabled.
    Down,
}

/// Lists the guests that would lose their network if a document were removed with all that is in it.
/// A node without such guests is listed only if it does not respond within two seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListAttachedGuests {
    /// The zone, vnet or bridge, such as `network/backend`.
    pub path: String,
}

impl Operation for ListAttachedGuests {
    type Answer = Listed<AttachedGuests>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "attached-guests/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }
}

/// The guests of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AttachedGuests {
    /// The name of the node.
    pub node: String,
    /// The number of guests' ports. Null if the node did not respond.
    pub ports: Option<u32>,
    /// The names of the guests that the caller may see. A port whose guest is unknown has its own name.
    pub guests: Vec<String>,
}

impl Restricted for AttachedGuests {
    fn requirement(&self) -> Option<Requirement<'_>> {
        None
    }
}
