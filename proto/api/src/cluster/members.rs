//! Operations on cluster members. `node` in a request is a name, an id, or a unique id prefix.

use std::fmt;

use peerage_access_proto::{Privilege, Requirement, Resource};
use peerage_inventory::{Maintenance, Summary};
pub use peerage_types::notice::NoticeTopic;
use peerage_types::notice::SharedNotice;
use peerage_types::time::is_in_future;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::target::{Key, Subject};
use crate::{
    JsonResponse, Listed, Method, Operation, Recording, Restricted, WithVmWarnings, default_true,
    deserialize_flag,
};

/// Lists the members, sorted by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListMembers {}

impl Operation for ListMembers {
    type Answer = Listed<Member>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "members";
    const PRIVILEGE: Privilege = Privilege::MemberAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// The state of a member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// The member is responding.
    Alive,
    /// The member is not responding but has not been declared down, or has not been heard from
    /// since this agent started.
    Suspect,
    /// The member has been declared down, or its agent was stopped.
    Down,
    /// The member left the cluster.
    Left,
    /// The member was permanently removed from the cluster.
    Removed,
    /// A state introduced by a newer version, which is passed on unchanged.
    #[serde(untagged)]
    Other(String),
}

impl MemberState {
    /// Returns the serialized name of the state.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
            Self::Removed => "removed",
            Self::Other(word) => word,
        }
    }

    /// Returns whether the member no longer belongs to the cluster.
    pub fn is_gone(&self) -> bool {
        matches!(self, Self::Left | Self::Removed)
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A member, as this node sees it. A field that this node does not know is `None`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Member {
    /// The member's name, with a suffix if two nodes have the same name.
    pub name: String,
    /// The full id.
    pub id: String,
    /// The member's state, as seen by this node.
    pub state: MemberState,
    /// Whether this is the node that served the request.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// The advertised addresses, most preferred first: `ADDRESS:PORT` or `NAME:PORT`.
    pub addresses: Vec<String>,
    /// Other addresses at which this member was reached when it joined. They are tried last. Empty
    /// if it responded at one of `addresses`, or was not seen elsewhere.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seen_at: Vec<String>,
    /// The version of the member's agent.
    pub version: Option<String>,
    /// The round-trip time, in milliseconds.
    pub rtt_ms: Option<f64>,
    /// `direct`, `via NAME` if relayed through another member, `self`, or `-` if there is no
    /// connection.
    pub path: String,
    /// The address at which the member is reached directly.
    #[serde(default)]
    pub link: Option<String>,
    /// How long ago this node last heard from the member, in seconds.
    pub seen_s: Option<f64>,
    /// Why the member is in this state, and what to do.
    pub message: Option<String>,
    /// When the member was admitted, as RFC 3339.
    pub joined: Option<String>,
    /// How many times the member's agent has started.
    pub boot: Option<u64>,
    /// For how long the member's agent has been running, in seconds.
    pub uptime_s: Option<u64>,
    /// The one-minute load average.
    pub load: Option<f64>,
    /// The number of CPUs.
    #[serde(default)]
    pub cpus: Option<u32>,
    /// Total memory, in bytes.
    #[serde(default)]
    pub memory_bytes: Option<u64>,
    /// Memory in use and not readily reclaimable, in bytes.
    #[serde(default)]
    pub memory_used_bytes: Option<u64>,
    /// The age of the member's metadata (load, memory, clock offset), in seconds.
    #[serde(default)]
    pub vitals_age_s: Option<f64>,
    /// The address of the member's web UI.
    #[serde(default)]
    pub web: Option<String>,
    /// The digest of the settings that the member stores.
    pub digest: Option<String>,
    /// The offset of the member's clock from the median of its peers, in milliseconds; positive if
    /// ahead. The member reports this itself.
    #[serde(default)]
    pub clock_ahead_ms: Option<i64>,
    /// For how long large packets from this node to the member have been lost while small ones
    /// arrive (an MTU black hole), in seconds. `None` if no such loss is known.
    #[serde(default)]
    pub stalled_s: Option<f64>,
    /// The notices that the member reports, most severe first.
    #[serde(default)]
    pub notices: Vec<SharedNotice>,
    /// Whether the member is allowed to admit other nodes. False if it joined after its
    /// invitation's use limit was reached, or was admitted by such a member, until an administrator
    /// accepts it.
    #[serde(default = "default_true")]
    pub accepted: bool,
    /// Why the member is not allowed to admit other nodes; `None` if it is allowed to.
    #[serde(default)]
    pub unaccepted: Option<String>,
    /// Who requested the member's removal (`root on pve-1`), while the removal awaits confirmation
    /// by another member.
    #[serde(default)]
    pub unconfirmed: Option<String>,
    /// The member's tags.
    #[serde(default)]
    pub tags: Vec<String>,
    /// The member's maintenance state, if it is in maintenance.
    #[serde(default)]
    pub maintenance: Option<Maintenance>,
    /// The last summary of the member's guests; `None` if it has no VM or container engine, or if
    /// no summary is known.
    #[serde(default)]
    pub guests: Option<Summary>,
    /// The names of the features that the member's version has, such as `migration`.
    #[serde(default)]
    pub features: Option<Vec<String>>,
    /// The topic of each of `notices`, in the same order. It distinguishes notices of one kind.
    #[serde(default)]
    pub notice_topics: Vec<String>,
}

impl Member {
    /// Returns who has shut it down, if it is offline for that reason.
    pub fn shut_down_by(&self) -> Option<&str> {
        let maintenance = self.maintenance.as_ref().filter(|_| self.state != MemberState::Alive)?;
        (maintenance.reason == Maintenance::SHUT_DOWN).then_some(&maintenance.by)
    }

    /// Returns whether it is offline in maintenance, and should have been back by `now_ms`.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        let Some(maintenance) = &self.maintenance else { return false };
        let mut unheard_ms = self.seen_s.map_or(u64::MAX, |seconds| (seconds * 1000.0) as u64);
        // Silence from before the maintenance began does not count.
        if !is_in_future(maintenance.since_ms, now_ms) {
            unheard_ms = unheard_ms.min(now_ms.saturating_sub(maintenance.since_ms));
        }
        self.state != MemberState::Alive && maintenance.is_overdue(unheard_ms)
    }
}

impl Subject for Member {
    fn has(&self, key: Option<Key>, predicate: &dyn Fn(&str) -> bool) -> bool {
        match key {
            Some(Key::Name) => predicate(&self.name),
            Some(Key::Id) => predicate(&self.id),
            Some(Key::Node) => predicate(&self.name) || predicate(&self.id),
            Some(Key::State) => {
                predicate(self.state.as_str())
                    || (self.maintenance.is_some() && predicate("maintenance"))
            }
            Some(Key::Tag) => self.tags.iter().any(|tag| predicate(tag)),
            Some(Key::Version) => self.version.as_deref().is_some_and(predicate),
            Some(_) => false,
            None => {
                predicate(&self.name) || self.addresses.iter().any(|address| predicate(address))
            }
        }
    }
}

impl Restricted for Member {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::MemberAudit.on(Resource::Node(&self.id)))
    }
}

impl Member {
    /// Returns the member's notice of this topic.
    pub fn notice(&self, topic: NoticeTopic) -> Option<&SharedNotice> {
        self.notices.get(self.notice_topics.iter().position(|name| name == topic.as_str())?)
    }
}

/// Renames a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RenameMember {
    /// The member to rename.
    pub node: String,
    /// The member's new name.
    pub name: String,
}

impl Operation for RenameMember {
    type Answer = JsonResponse<WithVmWarnings<Renamed>>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "members/{node}";
    const PRIVILEGE: Privilege = Privilege::MemberModify;
    const TASK: Recording = Recording::As("node.rename");

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// A renamed member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Renamed {
    /// The new name.
    pub name: String,
    /// The full id.
    pub id: String,
    /// The previous name.
    pub was: String,
}

/// Allows a member to admit other nodes although it joined after its invitation's use limit was
/// reached. Does nothing if the member is already allowed to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcceptMember {
    /// The member to accept.
    pub node: String,
}

impl Operation for AcceptMember {
    type Answer = JsonResponse<Accepted>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "members/{node}/accept";
    const PRIVILEGE: Privilege = Privilege::MemberModify;
    const TASK: Recording = Recording::As("node.accept");
    const IS_FORWARDABLE: bool = false;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// A member that is now allowed to admit other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Accepted {
    /// The member's name.
    pub name: String,
    /// The full id.
    pub id: String,
    /// Why the member was not allowed to admit other nodes before; `None` if it already was.
    pub was: Option<String>,
}

/// Permanently removes a member from the cluster. A node that reaches fewer than half of the
/// members, including itself, refuses with [`crate::ErrorCode::NeedsForce`], since it may be
/// partitioned. From a node's fourth removal on, removing a live member also needs confirmation by
/// another node: the request is refused and recorded as pending.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveMember {
    /// The member to remove.
    pub node: String,
    /// Whether to remove the member even if this node reaches too few members.
    #[serde(default, deserialize_with = "deserialize_flag")]
    pub force: bool,
    /// Whether this confirms a removal that another node requested. Refused if there is none.
    #[serde(default, deserialize_with = "deserialize_flag")]
    pub confirm: bool,
}

impl Operation for RemoveMember {
    type Answer = JsonResponse<WithVmWarnings<Removed>>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "members/{node}";
    const PRIVILEGE: Privilege = Privilege::MemberModify;
    const TASK: Recording = Recording::As("node.remove");
    const IS_FORWARDABLE: bool = false;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// A member that was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Removed {
    /// The member's name.
    pub name: String,
    /// The full id.
    pub id: String,
    /// The member's new state, which is always [`MemberState::Removed`].
    pub state: MemberState,
    /// The names of the members that acknowledged the removal. They propagate it to the others.
    pub told: Vec<String>,
}

/// Lists the members, and whether the settings of each are in sync with this node's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListLag {}

impl Operation for ListLag {
    type Answer = Listed<Lag>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "lag";
    const PRIVILEGE: Privilege = Privilege::MemberAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// The replication status of a member, relative to this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Lag {
    /// The member's name.
    pub name: String,
    /// The full id.
    pub id: String,
    /// The settings digest that the member last reported.
    pub digest: Option<String>,
    /// Whether the member's settings digest matches this node's.
    pub in_sync: bool,
    /// How long ago the member reported its digest, in seconds.
    pub age_s: Option<f64>,
    /// Since when the member has been out of sync, by this node's clock, as RFC 3339.
    #[serde(default)]
    pub since: Option<String>,
    /// How many of this node's changes the member lacks; `None` if that cannot be derived from the
    /// two nodes' change counts.
    #[serde(default)]
    pub behind: Option<u64>,
    /// Why the member is out of sync, if known, and what the operator can do.
    #[serde(default)]
    pub message: Option<String>,
}

impl Restricted for Lag {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::MemberAudit.on(Resource::Node(&self.id)))
    }
}

/// Formats the network path of a member that is reached through `relay`.
pub fn relayed_path(relay: impl fmt::Display) -> String {
    format!("via {relay}")
}

/// Returns the relay in a member's network path, if it has one.
pub fn relay_in(path: &str) -> Option<&str> {
    path.strip_prefix(&relayed_path(""))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::MemberState;

    #[test]
    fn member_state_round_trips_including_unknown_values() {
        let known = [
            MemberState::Alive,
            MemberState::Suspect,
            MemberState::Down,
            MemberState::Left,
            MemberState::Removed,
        ];
        for state in known.into_iter().chain([MemberState::Other("draining".into())]) {
            assert_eq!(serde_json::to_value(&state).unwrap(), json!(state.as_str()));
            assert_eq!(
                serde_json::from_value::<MemberState>(json!(state.as_str())).unwrap(),
                state
            );
        }
    }
}
