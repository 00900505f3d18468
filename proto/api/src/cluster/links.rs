//! Links: the addresses of this node, and the addresses at which it reaches other members.

use std::num::NonZeroU32;
use std::str::FromStr;

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::members::MemberState;
use crate::{
    JsonResponse, Listed, Method, Operation, Recording, Restricted, Span, deserialize_flag,
    deserialize_positive_count,
};

/// Returns this node's links, and the link in use with each member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetLinks {}

impl Operation for GetLinks {
    type Answer = JsonResponse<Links>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "links";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }
}

/// This node's links, and the link in use with each member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Links {
    /// The source of this node's links: `set` (`peerage links set`), `config`, `interfaces`,
    /// `listen` (its single listen address), or a value from a newer version.
    pub source: String,
    /// If `source` is `config`: the file, environment variable or flag that defines the links.
    pub layer: Option<String>,
    /// If `source` is `set`: the file, environment variable or flag whose links are overridden.
    pub overruled: Option<String>,
    /// When these links are reverted unless they are confirmed, as RFC 3339; `None` if they are
    /// permanent.
    #[serde(default)]
    pub tried_until: Option<String>,
    /// This node's links, most preferred first.
    pub links: Vec<OwnLink>,
    /// The other members, sorted by name; empty while this node is standalone.
    pub peers: Vec<PeerLinks>,
}

/// An address at which this node is reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OwnLink {
    /// `ADDRESS:PORT` or `NAME:PORT`.
    pub address: String,
    /// The position of this address in the order in which other nodes try the links; 1 is first.
    pub rank: u32,
    /// The link's priority; 1 is the highest.
    pub priority: u64,
    /// The operator's name for the link.
    pub name: Option<String>,
    /// The interface that has the address; `None` behind NAT or for a DNS name.
    pub interface: Option<String>,
    /// How many of the connected members dialled this address.
    pub peers_in: u32,
}

/// The addresses of a member, and the connection to it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PeerLinks {
    /// The member's name.
    pub name: String,
    /// The member's full id.
    pub id: String,
    /// The member's state, as seen by this node.
    pub state: MemberState,
    /// The address in use; `None` if there is no connection.
    pub address: Option<String>,
    /// Whether this node opened the connection; `false` if the member did.
    pub dialled: Option<bool>,
    /// `direct`, the name of the relaying member, or `-`.
    pub path: String,
    /// The round-trip time, in milliseconds.
    pub rtt_ms: Option<f64>,
    /// All addresses and names that the member advertises, most preferred first.
    pub addresses: Vec<String>,
    /// Other addresses at which the member was seen when it was admitted. They are tried after
    /// `addresses`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seen_at: Vec<String>,
}

/// Returns the links of one member, which may be this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetNodeLinks {
    /// The member's name, id or id prefix.
    pub node: String,
}

impl Operation for GetNodeLinks {
    type Answer = JsonResponse<PeerLinks>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "links/{node}";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// Replaces all links of this node. They persist across restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetLinks {
    /// At least one link, at most 16. Links with the same priority are tried in this order.
    pub links: Vec<RequestedLink>,
    /// The trial period; `None` for a permanent change. Unless the links are confirmed in time, the
    /// node restores its previous links, even if it has become unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub try_for: Option<Span>,
}

impl Operation for SetLinks {
    type Answer = JsonResponse<Links>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "links";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("links.set");

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }
}

/// Confirms links that were set with a trial period, making them permanent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmLinks {}

impl Operation for ConfirmLinks {
    type Answer = JsonResponse<Links>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "links";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("links.confirm");

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }
}

/// A link in a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LinkWish")]
pub struct RequestedLink {
    /// An IP address or DNS name, with an optional `:PORT`. The default is the port that the agent
    /// listens on.
    pub address: String,
    /// The priority, from 1 (the highest, and the default) to 255.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u64>,
    /// The operator's name for the link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// The priority of a [`RequestedLink`] is not a number.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected ADDRESS[:PORT][@PRIORITY], such as 10.0.1.5@2, not {text:?}")]
pub struct LinkPriorityError {
    text: String,
}

/// Parses `ADDRESS[:PORT][@PRIORITY]`. The agent validates the address.
impl FromStr for RequestedLink {
    type Err = LinkPriorityError;

    fn from_str(text: &str) -> Result<Self, LinkPriorityError> {
        let Some((address, priority)) = text.rsplit_once('@') else {
            return Ok(Self { address: text.to_owned(), ..Self::default() });
        };
        let number = priority.parse().map_err(|_| LinkPriorityError { text: text.to_owned() })?;
        Ok(Self { address: address.to_owned(), priority: Some(number), name: None })
    }
}

/// Undoes [`SetLinks`]. The links come from the configuration again, or else from the host's
/// interfaces.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResetLinks {}

impl Operation for ResetLinks {
    type Answer = JsonResponse<Links>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "links";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("links.reset");

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }
}

/// Returns the reachability matrix of a set of members, as reported by each of them. A member that
/// does not respond within two seconds has no row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListReach {
    /// Starts with the member after this one, in name order; `None` starts with the first.
    pub after: Option<String>,
    /// The number of members; `None` is 48, which is also the maximum.
    #[serde(deserialize_with = "deserialize_positive_count")]
    pub limit: Option<NonZeroU32>,
    /// Whether to first connect members that have no connection to each other. Otherwise the path
    /// between them is reported as `-`.
    #[serde(deserialize_with = "deserialize_flag")]
    pub measure: bool,
}

impl ListReach {
    /// Maximum number of members queried at once.
    pub const MEMBERS_MAX: usize = 48;
}

impl Operation for ListReach {
    type Answer = Listed<Reach>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "reachability";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// One row of the reachability matrix: how one member reaches each of the others.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Reach {
    /// The member's name.
    pub name: String,
    /// The member's full id.
    pub id: String,
    /// The paths to the other members, in list order.
    pub to: Vec<Reached>,
}

impl Restricted for Reach {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::NodeAudit.on(Resource::Node(&self.id)))
    }
}

/// How one member reaches another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Reached {
    /// The other member's full id.
    pub id: String,
    /// The other member's state, as seen by the reporting member.
    pub state: MemberState,
    /// `direct`, `via NAME`, or `-` if there is no connection.
    pub path: String,
    /// The round-trip time, in milliseconds.
    pub rtt_ms: Option<f64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_parses_address_and_priority() {
        let read =
            |text: &str| text.parse::<RequestedLink>().map(|link| (link.address, link.priority));
        assert_eq!(read("10.0.1.5"), Ok(("10.0.1.5".into(), None)));
        assert_eq!(read("10.0.1.5:99@2"), Ok(("10.0.1.5:99".into(), Some(2))));
        assert_eq!(read("[2001:db8::5]:99@255"), Ok(("[2001:db8::5]:99".into(), Some(255))));
        for invalid in ["10.0.1.5@", "10.0.1.5@best", "10.0.1.5@-1"] {
            assert!(read(invalid).unwrap_err().to_string().contains("@PRIORITY"), "{invalid}");
        }
    }
}
