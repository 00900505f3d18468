//! Apply status: whether a settings document has taken effect on each node.

use std::time::Duration;

use peerage_access_proto::{Privilege, Requirement, Resource};
use peerage_monitor_proto::{metrics, notify};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{JsonResponse, Listed, Method, Operation, Recording, Restricted};

/// Queries each node for whether it has a document and whether it has applied it. A member that
/// does not respond within two seconds is listed as such.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ListEffects")]
pub struct ListApplyStatus {
    /// The document, such as `storage/nas1`.
    pub path: String,
}

impl Operation for ListApplyStatus {
    type Answer = Listed<NodeApplyStatus>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "effects/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }
}

/// The apply status of a document on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Effect")]
pub struct NodeApplyStatus {
    /// The name of the node.
    pub name: String,
    /// The node's full id.
    pub id: String,
    /// Whether the node responded. If not, the remaining fields are unknown.
    pub answered: bool,
    /// The stamp (version identifier) of the document's latest change on the node, including a
    /// removal; `None` if the node knows of no change.
    pub stamp: Option<String>,
    /// The consumers of the document on the node; empty if there are none.
    pub uses: Vec<Use>,
    /// The `by` of each use that the node is applying or has queued, so that waiting is enough.
    #[serde(default)]
    pub pending: Option<Vec<String>>,
}

impl Restricted for NodeApplyStatus {
    fn requirement(&self) -> Option<Requirement<'_>> {
        None
    }
}

/// A feature that applies a document on a node, such as a template, a hook or a storage mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Use {
    /// What applies the document: `mirror` (the copy of the settings in local files), or the path
    /// of a hook, template, storage or target. With `warning`, `at` has a warning about a document
    /// that does take effect. Newer versions can add values.
    pub by: String,
    /// Where the document is applied: a file (for the mirror, without its format extension), or the
    /// command that is notified.
    pub at: String,
    /// The stamp of the applied version of the document; `None` if none is applied.
    pub stamp: Option<String>,
    /// The reason why the node has not applied its current version of the document.
    pub why: Option<String>,
}

impl Use {
    /// The reason of a use that the node has yet to apply.
    pub const QUEUED: &str = "it is about to be done";
    /// The reason of a use that the node is applying.
    pub const RUNNING: &str = "it is being done";

    /// The `by` of an entry that is no use, but has a warning in `at`.
    pub const WARNING: &str = "warning";

    /// Returns whether the node will apply the document without anyone's help.
    pub fn is_pending(&self) -> bool {
        matches!(self.why.as_deref(), Some(Self::QUEUED | Self::RUNNING))
    }
}

impl NodeApplyStatus {
    /// Returns whether every consumer has applied the node's current version.
    pub fn is_in_force(&self) -> bool {
        self.uses.iter().all(|consumer| consumer.why.is_none() && consumer.stamp == self.stamp)
    }
}

/// Sends a test notification, or the metrics, from this node to a target now. Fails with the reason
/// if the target does not accept it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TestTarget {
    /// The target: a document below `notify/` or `metrics/`.
    #[schemars(example = "notify/ops")]
    pub path: String,
}

impl TestTarget {
    /// Timeout for sending to a notification or metrics target. It is shorter than the delay after
    /// which another node takes over sending notifications.
    pub const TIMEOUT: Duration = Duration::from_secs(20);

    /// Returns whether a document with this path and type is a target.
    pub fn is_target(path: &str, of_type: Option<&Value>) -> bool {
        let is_below =
            [metrics::SECTION, notify::SECTION].iter().any(|section| path.starts_with(section));
        is_below && of_type.is_some_and(|name| name != "matcher")
    }
}

impl Operation for TestTarget {
    type Answer = JsonResponse<Tested>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "test/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const TASK: Recording = Recording::As("settings.test");

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }

    fn timeout(&self) -> Duration {
        2 * Self::TIMEOUT
    }
}

/// A test that was sent without an error. UDP targets do not confirm receipt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tested {
    /// The target.
    pub path: String,
    /// The name of the node that sent the test.
    pub node: String,
}
