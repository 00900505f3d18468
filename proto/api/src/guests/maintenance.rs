//! Node maintenance: drain and resume.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use peerage_inventory::{Engine, Maintenance};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording, Span, TaskSpec};

/// Client timeout for draining or resuming all guests of a node. The node finishes the work even if
/// the client times out.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Puts a node into maintenance and stops its guests one at a time. Requires `guest.power` on each
/// guest. The drain continues if the caller disconnects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainNode {
    /// The node to drain.
    pub node: String,
    /// Whether to only report the plan.
    #[serde(default)]
    pub dry_run: bool,
    /// The reason, shown with the node's maintenance state.
    #[serde(default)]
    pub reason: String,
    /// The timeout for each guest, as for a single power action.
    #[serde(default)]
    pub timeout: Option<Span>,
    /// Whether to return the plan immediately instead of waiting for the result.
    #[serde(default)]
    pub detach: bool,
    /// Whether to only mark the node as in maintenance, without stopping guests. The node need not
    /// be reachable.
    #[serde(default)]
    pub mark_only: bool,
    /// Whether to migrate its VMs to the other nodes, and stop only what cannot move. This needs
    /// `guest.migrate` on `/`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub migrate: bool,
}

impl Operation for DrainNode {
    type Answer = JsonResponse<DrainReport>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "members/{node}/drain";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }

    fn timeout(&self) -> Duration {
        DRAIN_TIMEOUT
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        self.mark_only.then(|| TaskSpec::new("node.maintenance"))
    }
}

/// Starts the guests that a drain stopped, in reverse order, and ends the maintenance once all are
/// running. A drain in progress stops after its current guest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResumeNode {
    /// The node to resume.
    pub node: String,
    /// Whether to only report the plan.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether to return the plan immediately instead of waiting for the result.
    #[serde(default)]
    pub detach: bool,
    /// Whether to only end the maintenance, without starting guests. The node need not be
    /// reachable.
    #[serde(default)]
    pub mark_only: bool,
    /// Whether to bring back the VMs that the drain has migrated. This needs `guest.migrate` on `/`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub migrate: bool,
}

impl Operation for ResumeNode {
    type Answer = JsonResponse<DrainReport>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "members/{node}/resume";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }

    fn timeout(&self) -> Duration {
        DRAIN_TIMEOUT
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        self.mark_only.then(|| TaskSpec::new("node.resume"))
    }
}

/// The plan or result of a drain or resume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainReport {
    /// The name of the node.
    pub node: String,
    /// The node's current maintenance state.
    pub maintenance: Option<Maintenance>,
    /// One step per guest, in execution order.
    pub steps: Vec<DrainStep>,
    /// Why the node's guest list may be incomplete. If there is any reason, guests that are not in
    /// `steps` could still be running.
    pub unseen: Vec<String>,
    /// The ID of the task that stops or starts the guests. Null for a dry run, and for `mark_only`.
    #[serde(default)]
    pub task: Option<String>,
    /// In a dry run, the keys of the guests that a drain would migrate, or that a resume can bring back.
    #[serde(default)]
    pub migrated: Vec<String>,
    /// The backup jobs that a drain affects, with their VMs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vm_warnings: Vec<String>,
}

impl DrainReport {
    /// Returns whether no step failed and the node's guest list was complete.
    pub fn is_complete(&self) -> bool {
        self.unseen.is_empty() && self.steps.iter().all(|step| step.outcome != StepOutcome::Failed)
    }
}

/// One guest in a drain or a resume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainStep {
    /// The engine that runs the guest.
    pub engine: Engine,
    /// The guest's key: the name of a container or the id of a VM.
    pub key: String,
    /// The guest's name.
    pub name: String,
    /// The outcome for this guest.
    pub outcome: StepOutcome,
    /// A description of the outcome.
    pub message: String,
}

/// The outcome for one guest in a drain or resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum StepOutcome {
    /// The guest will be stopped or started.
    Planned,
    /// The guest was stopped or started.
    Done,
    /// The guest is skipped.
    Left,
    /// The guest could not be stopped or started.
    #[serde(other)]
    Failed,
}

impl StepOutcome {
    /// Returns the serialized name of the outcome.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Planned => "planned",
            Self::Done => "done",
            Self::Left => "left",
            Self::Failed => "failed",
        }
    }
}
