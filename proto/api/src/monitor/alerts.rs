//! The alerts of a node.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
pub use peerage_monitor_proto::resources::alerts::{Alert, AlertKind, AlertLevel, AlertState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording, WRITE_TIMEOUT};

/// Lists a node's alerts about its disks, file systems, storages, memory and CPU.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListAlerts {
    /// The name or ID of the node.
    pub node: String,
}

impl Operation for ListAlerts {
    type Answer = JsonResponse<Vec<Alert>>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}/alerts";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }

    fn timeout(&self) -> Duration {
        WRITE_TIMEOUT
    }
}

/// Acknowledges an alert until it gets worse, and returns the node's alerts. One whose subject can no
/// longer be observed is dismissed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcknowledgeAlert {
    /// The name or ID of the node.
    pub node: String,
    /// The alert's ID, or its name if only one alert has that.
    pub alert: String,
    /// Whether to withdraw the acknowledgement instead.
    #[serde(default)]
    pub undo: bool,
}

impl Operation for AcknowledgeAlert {
    type Answer = JsonResponse<Vec<Alert>>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "hosts/{node}/alerts";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("node.acknowledge");

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}
