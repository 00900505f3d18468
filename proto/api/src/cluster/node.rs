//! Operations on this node: its status, and creating, joining and leaving a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::settings::SettingsUsage;
use crate::{JsonResponse, Method, Named, Operation, Recording, WithVmWarnings, deserialize_flag};

/// Returns the status of this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetStatus {}

impl Operation for GetStatus {
    type Answer = JsonResponse<Status>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "status";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }
}

/// The status of this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The node's cluster; `None` if it is standalone.
    pub datacenter: Option<Named>,
    /// The node itself.
    pub node: Node,
    /// The number of members in each state, including this node.
    pub members: MemberCounts,
    /// A summary of the settings stored on this node.
    pub settings: SettingsSummary,
    /// The version of the agent.
    pub version: String,
    /// For how long the agent has been running, in seconds.
    pub uptime_s: u64,
    /// How many times an agent has started on this node's data.
    pub boot: u64,
    /// The addresses that this node advertises.
    pub addresses: Vec<String>,
    /// The most urgent notice to the operator.
    pub notice: Option<Notice>,
    /// All notices to the operator, the most urgent first.
    #[serde(default)]
    pub notices: Vec<Notice>,
    /// This node's clock offset from its peers; `None` if it has not been measured.
    #[serde(default)]
    pub clock: Option<ClockStatus>,
    /// Mesh traffic since the agent started.
    #[serde(default)]
    pub traffic: Traffic,
    /// The HTTPS endpoint of the web UI and API; `None` for an agent without a web UI.
    #[serde(default)]
    pub web: Option<Web>,
    /// The steps completed so far, while this node is joining a cluster.
    #[serde(default)]
    pub joining: Option<Vec<JoinStep>>,
}

/// A completed step of joining a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinStep {
    /// The step: `reached` (a member named in the token responded), `welcome` (that member accepts
    /// this node's request), `settings` (the settings were received), `admitted`, or a value
    /// from a newer version.
    pub step: String,
    /// Depending on the step: the address or name of the contacted member, or the number of changes
    /// received.
    pub detail: String,
    /// Time since the join started, in milliseconds.
    pub after_ms: u64,
}

/// A node's HTTPS endpoint for the web UI and API.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Web {
    /// The TCP port on the node's addresses; `None` if HTTPS is not served.
    pub port: Option<u16>,
    /// The certificate's SHA-256 fingerprint, as browsers show it.
    pub fingerprint: Option<String>,
    /// When the certificate expires, as RFC 3339.
    pub expires: Option<String>,
    /// Why the web UI is not served, or not with the intended certificate.
    pub message: Option<String>,
}

/// How a node's clock compares with the clocks of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClockStatus {
    /// The offset from the peers' median, in milliseconds; negative if the clock is behind.
    pub ahead_ms: i64,
    /// The number of peers whose clocks were compared with this node's.
    pub peers: u32,
    /// Whether this node refuses writes because of the offset.
    pub refusing: bool,
}

/// Mesh traffic since the agent started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Traffic {
    /// Bytes of UDP payload received.
    pub bytes_in: u64,
    /// Bytes of UDP payload sent.
    pub bytes_out: u64,
    /// Mesh counters by name: handshakes, dials, datagrams and so on. They are diagnostic, and the
    /// names may change between versions.
    pub counters: BTreeMap<String, u64>,
}

/// A node's own identity and state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Node {
    /// The node's name.
    pub name: String,
    /// The full id.
    pub id: String,
    /// `standalone`, `member`, `removed`, `refused` (another live host has the same key), or a
    /// value from a newer version.
    pub state: String,
}

/// The number of members in each state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemberCounts {
    /// Members that are responding.
    pub alive: u32,
    /// Members that are not responding but have not been declared down.
    pub suspect: u32,
    /// Members that have been declared down.
    pub down: u32,
    /// Members that left.
    pub left: u32,
    /// Members that were permanently removed.
    pub removed: u32,
}

/// A summary of the settings stored on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SettingsSummary {
    /// The number of documents.
    pub documents: u64,
    /// The digest of the settings. It is equal on nodes that are in sync.
    pub digest: String,
    /// The total size of the settings, history and internal records, in bytes.
    pub bytes: u64,
    /// The number of unresolved conflicts.
    pub conflicts: u64,
    /// Storage usage by category, and the quota.
    pub room: SettingsUsage,
}

/// A notice to the operator, with what to do about it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Notice {
    /// The kind of condition: `disk`, `clock`, `peers` and so on. The events for its start and end
    /// have the same kind. `None` if the notice is not about an ongoing condition.
    #[serde(default)]
    pub kind: Option<String>,
    /// A description of the condition.
    pub message: String,
    /// What to do about the condition.
    pub hint: Option<String>,
    /// When the condition began, as RFC 3339.
    #[serde(default)]
    pub since: Option<String>,
    /// How often the condition has occurred since it began, if it recurs.
    #[serde(default)]
    pub times: u64,
}

/// Creates a cluster on this node, which must be standalone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Create")]
pub struct CreateDataCenter {
    /// The name of the cluster.
    pub name: String,
    /// Has no effect: the hosts' unprivileged users always start out seeing only the state of the nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub private: bool,
}

impl Operation for CreateDataCenter {
    type Answer = JsonResponse<Created>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "create";
    const PRIVILEGE: Privilege = Privilege::DataCenterModify;
    const TASK: Recording = Recording::As("cluster.create");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// A newly created cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Created {
    /// The new cluster.
    pub datacenter: Named,
    /// This node, its first member.
    pub node: Named,
}

/// Renames the cluster. Existing Join Information shows the old name but stays valid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RenameDataCenter {
    /// The new name.
    pub name: String,
}

impl Operation for RenameDataCenter {
    type Answer = JsonResponse<RenamedDataCenter>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "datacenter";
    const PRIVILEGE: Privilege = Privilege::DataCenterModify;
    const TASK: Recording = Recording::As("cluster.rename");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// A renamed cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RenamedDataCenter {
    /// The cluster, with its new name.
    pub datacenter: Named,
    /// The previous name.
    pub was: String,
}

/// Joins the cluster that a token is for. This node must be standalone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Join {
    /// The Join Information, as `invite` printed it.
    pub token: String,
    /// The name that this node requests; `None` keeps its current name.
    #[serde(default)]
    pub name: Option<String>,
    /// The password, if the token does not contain its secret.
    #[serde(default)]
    pub password: Option<String>,
    /// Whether to take over the name of an offline member, for a reinstalled host. This removes
    /// that member.
    #[serde(default)]
    pub replace: bool,
}

/// Timeout for a join. It is long because the node tries the seed members one after another, and
/// each can be slow.
const JOIN_TIMEOUT: Duration = Duration::from_secs(300);

impl Operation for Join {
    type Answer = JsonResponse<WithVmWarnings<Joined>>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "join";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("cluster.join");

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }

    fn timeout(&self) -> Duration {
        JOIN_TIMEOUT
    }
}

/// Checks whether this node would be admitted to a cluster, without joining it. Nothing changes on
/// either side.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckJoin {
    /// The Join Information, as `invite` printed it.
    pub token: String,
    /// The name that this node requests; `None` keeps its current name.
    #[serde(default)]
    pub name: Option<String>,
    /// The password, if the token does not contain its secret.
    #[serde(default)]
    pub password: Option<String>,
    /// Whether to take over the name of an offline member.
    #[serde(default)]
    pub replace: bool,
    /// The addresses that this node would advertise, each `ADDRESS[:PORT]`; empty uses its current
    /// links.
    #[serde(default)]
    pub addresses: Vec<String>,
}

impl Operation for CheckJoin {
    type Answer = JsonResponse<JoinChecks>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "join/check";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::Never;

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }

    fn timeout(&self) -> Duration {
        JOIN_TIMEOUT
    }
}

/// The result of a join check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinChecks {
    /// Whether all checks pass.
    pub passes: bool,
    /// The seed member that responded to the check, by name if it sent its name.
    pub seed: Option<String>,
    /// The checks, in the order in which a seed runs them. Those after a failed check are skipped.
    pub checks: Vec<JoinCheck>,
}

/// One precondition for admitting a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinCheck {
    /// `seed` (one responds), `proof` (the secret is correct and the versions are compatible),
    /// `clock`, `invitation` (it is valid and has uses left), `name` (it is free), `way_back` (the
    /// seed can connect back to this node), or a value from a newer version.
    pub check: String,
    /// Whether the check passed; `None` if it was skipped.
    pub passes: Option<bool>,
    /// Why the check failed.
    pub message: Option<String>,
    /// What to do about the failure.
    pub hint: Option<String>,
}

/// The result of joining a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Joined {
    /// The cluster.
    pub datacenter: Named,
    /// This node, under the name that it was admitted with.
    pub node: Named,
    /// The name of the member that admitted this node, or its id if the name is not known yet.
    pub seed: String,
    /// How many members there are now, this node included.
    pub members: u32,
    /// Whether this node was already a member. If so, it kept all its data and only reconnected to
    /// the seed.
    #[serde(default)]
    pub already: bool,
    /// In a restored cluster, the name of the former member whose settings this node takes over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub succeeds: Option<String>,
}

/// Reconnects to the seeds in Join Information of this node's own cluster. Use it when two sides of
/// a partition can no longer find each other. The node keeps all its data, and the invitation need
/// not be valid any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Meet {
    /// The Join Information, as `invite` printed it.
    pub token: String,
}

impl Operation for Meet {
    type Answer = JsonResponse<ReconnectOutcome>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "meet";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("cluster.reconnect");

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }

    fn timeout(&self) -> Duration {
        JOIN_TIMEOUT
    }
}

/// The result of a reconnect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Met")]
pub struct ReconnectOutcome {
    /// The cluster.
    pub datacenter: Named,
    /// The seeds that are now connected; at least one.
    pub met: Vec<Named>,
    /// The seeds that are not connected.
    pub missed: Vec<UnreachedSeed>,
}

/// A seed that could not be connected to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Missed")]
pub struct UnreachedSeed {
    /// The seed's name, or its id prefix if the name is unknown.
    pub name: String,
    /// The full id.
    pub id: String,
    /// Why the connection failed.
    pub message: String,
}

/// Leaves the cluster, making the node standalone. If no other member confirms that it has all of
/// this node's changes, the agent refuses with [`crate::ErrorCode::NeedsForce`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Leave {
    /// Whether to leave even if data is lost.
    #[serde(deserialize_with = "deserialize_flag")]
    pub force: bool,
}

impl Operation for Leave {
    type Answer = JsonResponse<WithVmWarnings<Departure>>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "leave";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("cluster.leave");
    const IS_FORWARDABLE: bool = false;
    const QUERY: &'static [&'static str] = &["force"];

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }
}

/// Gives this host a new key, and with it a new node identity that has to join again. A member must
/// leave first. The agent restarts after responding.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResetIdentity {
    /// Must be true, to confirm the reset.
    #[serde(default)]
    pub identity: bool,
}

impl Operation for ResetIdentity {
    type Answer = JsonResponse<IdentityReset>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "reset";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("node.reset");
    const IS_FORWARDABLE: bool = false;

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }
}

/// The result of an identity reset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IdentityReset {
    /// The node's new identity. The node requests this name when it joins a cluster.
    pub node: Named,
    /// The old node's id; `None` if it could not be read from disk.
    pub was: Option<String>,
    /// The directory in which the old node's data is archived; `None` if it had none.
    pub backup: Option<String>,
    /// The file in which the old key is archived; `None` if there was none.
    pub old_key: Option<String>,
}

/// The result of leaving a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Departure {
    /// The cluster that the node left.
    pub datacenter: Named,
    /// The names of the members that acknowledged the departure. They propagate it to the others.
    pub told: Vec<String>,
    /// The directory or file in which the node's data is archived.
    pub backup: String,
    /// What the operator still has to do if no member acknowledged the departure; `None` if one
    /// did, or if there was no other member.
    #[serde(default)]
    pub notice: Option<Notice>,
}
