//! The pending package updates of the nodes.

use std::time::Duration;

use peerage_access_proto::{Privilege, Requirement, Resource};
pub use peerage_rollout_proto::updates::{
    PackageRemoval, PackageUpdate, REBOOT, SHUTDOWN, list_removals,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Listed, Method, Operation, Restricted, deserialize_flag};

/// How long a node waits for the package lists of all others.
pub const NODES_TIMEOUT: Duration = Duration::from_secs(30);

/// Lists how many updates are pending on each node, and whether it needs a reboot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListUpdates {
    /// Whether to leave the package manager alone, which makes the answer fast. `pending` is then null.
    #[serde(default, deserialize_with = "deserialize_flag")]
    pub skip_packages: bool,
}

impl Operation for ListUpdates {
    type Answer = Listed<NodeUpdates>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "updates";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn timeout(&self) -> Duration {
        2 * NODES_TIMEOUT
    }
}

/// Lists the pending updates of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetUpdates {
    /// The name or ID of the node.
    pub node: String,
    /// Whether to leave out the list of packages.
    #[serde(default, deserialize_with = "deserialize_flag")]
    pub summary: bool,
    /// Whether to leave the package manager alone, which makes the answer fast. `pending` is then null.
    #[serde(default, deserialize_with = "deserialize_flag")]
    pub skip_packages: bool,
}

impl Operation for GetUpdates {
    type Answer = JsonResponse<NodeUpdates>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "updates/{node}";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }

    fn timeout(&self) -> Duration {
        2 * NODES_TIMEOUT
    }
}

/// The updates of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeUpdates {
    /// The node's name.
    pub node: String,
    /// Its ID.
    pub id: String,
    /// The version of its agent.
    pub version: Option<String>,
    /// Its package manager: `apt` or `dnf`.
    pub manager: Option<String>,
    /// The number of packages that an upgrade would install.
    pub pending: Option<u64>,
    /// The age of its package lists, in seconds.
    pub lists_age_s: Option<u64>,
    /// Whether it needs a reboot.
    pub reboot_required: Option<bool>,
    /// The commands that a rollout may run on it. Null if it did not answer.
    pub commands: Option<Vec<String>>,
    /// The packages. Only the answer for one node has them.
    pub packages: Vec<PackageUpdate>,
    /// Why `pending` is unknown.
    pub message: Option<String>,
    /// The packages that an upgrade would remove or replace. Null if that is unknown.
    #[serde(default)]
    pub removals: Option<Vec<PackageRemoval>>,
    /// Whether an upgrade fails rather than remove packages, unless the rollout allows removals.
    #[serde(default)]
    pub blocks_removals: bool,
}

impl Restricted for NodeUpdates {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(ListUpdates::PRIVILEGE.on(Resource::Node(&self.id)))
    }
}
