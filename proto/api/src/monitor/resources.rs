//! The resources of nodes, and their history.

use std::collections::BTreeMap;

use peerage_access_proto::{Privilege, Requirement, Resource};
use peerage_inventory::Engine;
pub use peerage_monitor_proto::resources::FileSystem;
pub use peerage_monitor_proto::resources::disks::{Disk, DiskReport, Health, Pool};
pub use peerage_monitor_proto::resources::history::Range;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cluster::members::MemberState;
use crate::{JsonResponse, Listed, Method, Operation, Restricted, deserialize_flag};

/// Lists the resource usage of each node, as it was last gossiped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListUsage {
    /// Whether to ask the nodes for current values and all their file systems. A node that does not
    /// respond within a second keeps its gossiped values.
    #[serde(deserialize_with = "deserialize_flag")]
    pub live: bool,
}

impl Operation for ListUsage {
    type Answer = Listed<NodeUsage>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "usage";
    const PRIVILEGE: Privilege = Privilege::MemberAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// The resource usage of a node. Without data, `age_s` is null.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeUsage {
    /// The name of the node.
    pub node: String,
    /// Its ID.
    pub id: String,
    /// Its state.
    pub state: MemberState,
    /// Seconds since the values were measured.
    pub age_s: Option<u64>,
    /// Seconds for which the host had been up then.
    pub uptime_s: Option<u64>,
    /// The figures that the host reports, by the names in the monitoring guide. Shares are from 0 to
    /// 1, sizes in bytes, and rates in bytes per second.
    pub figures: BTreeMap<String, f64>,
    /// Its file systems. Gossip carries only the root and the two fullest others.
    pub disks: Vec<FileSystem>,
}

impl Restricted for NodeUsage {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::MemberAudit.on(Resource::Node(&self.id)))
    }
}

/// Shows a node's system, its current usage, and its disks. If the node does not respond, only its
/// last gossiped usage is returned.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetHost {
    /// The name or ID of the node.
    pub node: String,
    /// Whether to check the disks again if the last check is over a minute old.
    #[serde(default, deserialize_with = "deserialize_flag")]
    pub check_disks: bool,
}

impl Operation for GetHost {
    type Answer = JsonResponse<Host>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// The host of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HostDetails")]
pub struct Host {
    /// Its resource usage.
    pub usage: NodeUsage,
    /// Its software and processor. Null if the node did not respond.
    pub system: Option<System>,
    /// Its disks and pools. Null if the node did not respond.
    pub disks: Option<DiskReport>,
}

/// The software and processor of a host. What cannot be read is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct System {
    /// The name and version of the operating system.
    pub os: String,
    /// The release of the kernel.
    pub kernel: String,
    /// The model of the processor.
    pub processor: String,
    /// When the host started (RFC 3339).
    pub booted: Option<String>,
}

/// Averages over a range of time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UsageHistory {
    /// When the first average begins, in seconds since the Unix epoch.
    pub start_s: u64,
    /// The seconds that each average covers.
    pub step_s: u64,
    /// The averages of each figure, oldest first. Null stands for a time without data.
    pub series: BTreeMap<String, Vec<Option<f64>>>,
    /// Whether the node did not respond, so that there is at most the last hour from gossip.
    pub partial: bool,
}

/// Shows the history of the whole cluster, as this node has recorded it from the online nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetClusterHistory {
    /// The range.
    pub range: Range,
}

impl Operation for GetClusterHistory {
    type Answer = JsonResponse<UsageHistory>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "usage/history";
    const PRIVILEGE: Privilege = Privilege::MemberAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Shows the history of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetNodeHistory {
    /// The name or ID of the node.
    pub node: String,
    /// The range.
    #[serde(default)]
    pub range: Range,
}

impl Operation for GetNodeHistory {
    type Answer = JsonResponse<UsageHistory>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}/history";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// Shows the history of a storage on one node: `used` and `total`, in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetStorageHistory {
    /// The name or ID of the node.
    pub node: String,
    /// The path of the storage's document.
    #[schemars(example = "storage/nas1")]
    pub path: String,
    /// The range.
    #[serde(default)]
    pub range: Range,
}

impl Operation for GetStorageHistory {
    type Answer = JsonResponse<UsageHistory>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}/history/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }
}

/// Shows the history of a guest: `cpu`, where 1 is one CPU, and `memory_used` in bytes, as the host
/// sees it. A libvirt VM also has `guest_memory_used` in bytes, as the guest reports it, and
/// `disk_read`, `disk_write`, `net_in` and `net_out` in bytes per second.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetGuestHistory {
    /// The name or ID of its node.
    pub node: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
    /// The range.
    #[serde(default)]
    pub range: Range,
}

impl Operation for GetGuestHistory {
    type Answer = JsonResponse<UsageHistory>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/history";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }
}
