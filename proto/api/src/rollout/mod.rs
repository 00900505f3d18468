//! Rollouts: a command that runs on one node at a time.

pub mod updates;

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
pub use peerage_rollout_proto::{RolloutState, StepPhase};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::updates::NODES_TIMEOUT;
use super::{JsonResponse, Method, Operation, Recording, TaskSpec};

/// Shows the latest rollout, or null if there has been none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetRollout {}

impl Operation for GetRollout {
    type Answer = JsonResponse<Option<RolloutStatus>>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "rollout";
    const PRIVILEGE: Privilege = Privilege::NodeAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Starts a rollout, and returns at once. It also needs `node.rollout` and `node.audit` on each node,
/// and `guest.power` on `/` to drain them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartRollout {
    /// The name of a command in the allowlist of each node, such as `upgrade`.
    pub command: String,
    /// A target that selects the nodes, such as `tag:web`, or their names. All nodes if empty.
    #[serde(default)]
    pub on: String,
    /// Whether each node stops its guests first, and starts them afterwards.
    #[serde(default)]
    pub drain: bool,
    /// Whether a node reboots after the command if it needs to.
    #[serde(default)]
    pub reboot: bool,
    /// Whether each node migrates its VMs to the others, and brings them back afterwards. It implies
    /// `drain` for what cannot move, and needs `guest.migrate` on `/`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub migrate: bool,
    /// Whether an upgrade may remove or replace packages. Otherwise it fails instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_removals: bool,
    /// Whether to start although members are unreachable. They are skipped.
    #[serde(default)]
    pub force: bool,
    /// Whether to only check and report the plan.
    #[serde(default)]
    pub dry_run: bool,
}

impl Operation for StartRollout {
    type Answer = JsonResponse<RolloutStatus>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "rollout";
    const PRIVILEGE: Privilege = Privilege::NodeRollout;
    const TASK: Recording = Recording::As("rollout.start");
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn timeout(&self) -> Duration {
        2 * NODES_TIMEOUT
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        Some(TaskSpec { target: Some(&self.command), ..Self::TASK.spec()? })
    }
}

/// Pauses the rollout after the node that is at work.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PauseRollout {}

impl Operation for PauseRollout {
    type Answer = JsonResponse<StoppedRollout>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "rollout/pause";
    const PRIVILEGE: Privilege = Privilege::NodeRollout;
    const TASK: Recording = Recording::As("rollout.pause");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Continues a rollout that is paused, or repeats the step at which it failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ContinueRollout {
    /// Whether to leave out the node that has failed.
    #[serde(default)]
    pub skip: bool,
    /// Whether to continue although members are unreachable, also the one that has failed. They are
    /// skipped.
    #[serde(default)]
    pub force: bool,
}

impl Operation for ContinueRollout {
    type Answer = JsonResponse<RolloutStatus>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "rollout/continue";
    const PRIVILEGE: Privilege = Privilege::NodeRollout;
    const TASK: Recording = Recording::As("rollout.continue");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Cancels the rollout. A node that is at work finishes its step, but does not begin a reboot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelRollout {}

impl Operation for CancelRollout {
    type Answer = JsonResponse<StoppedRollout>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "rollout/cancel";
    const PRIVILEGE: Privilege = Privilege::NodeRollout;
    const TASK: Recording = Recording::As("rollout.cancel");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// A rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutStatus {
    /// Its ID.
    pub id: String,
    /// The name of its command.
    pub command: String,
    /// Whether the nodes are drained.
    pub drain: bool,
    /// Whether they reboot if they need to.
    pub reboot: bool,
    /// Who started it.
    pub by: String,
    /// When, in RFC 3339.
    pub started: String,
    /// Its state.
    pub state: RolloutState,
    /// Whether it is paused or cancelled, but a node is still at work.
    pub stopping: bool,
    /// Its nodes, in order.
    pub steps: Vec<RolloutStep>,
}

/// A rollout that was just paused or cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoppedRollout {
    /// The rollout.
    #[serde(flatten)]
    pub status: RolloutStatus,
    /// The members that have not confirmed the change. They may go on until it reaches them.
    #[serde(default)]
    pub unconfirmed: Vec<String>,
}

/// A node in a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutStep {
    /// The node's name.
    pub node: String,
    /// Its ID.
    pub id: String,
    /// Where it is.
    pub phase: StepPhase,
    /// The outcome, what it waits for, or why it failed. In a plan, what to know beforehand.
    pub message: String,
}
