//! The system records of a rollout: `@rollout/plan/ID`, and `@rollout/step/NODE` for each node.

use std::collections::BTreeSet;

use peerage_crdt::{Edit, Path};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) const PLANS: &str = "@rollout/plan/";
pub(super) const STEPS: &str = "@rollout/step/";

pub(super) const PLAN: &str = "plan";
pub(super) const CONTROL: &str = "control";
pub(super) const STEP: &str = "step";
/// A field of its own, so that a concurrent pause or continue cannot undo a cancellation.
pub(super) const CANCELLED: &str = "cancelled";

/// A rollout.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rollout {
    /// A random ID, in hexadecimal.
    pub id: String,
    /// What it does.
    pub plan: Plan,
    /// Whether it goes on.
    pub control: Control,
    /// Who cancelled it.
    pub cancelled_by: Option<String>,
}

/// The part of a rollout that never changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// One more than that of the rollout before.
    pub number: u64,
    /// The name of a command in each host's allowlist.
    pub command: String,
    /// The nodes, in order.
    pub nodes: Vec<NodeId>,
    /// Whether each node is drained first.
    pub drain: bool,
    /// Whether the drain migrates VMs.
    #[serde(default)]
    pub migrate: bool,
    /// Whether a node reboots if it needs to.
    pub reboot: bool,
    /// Whether an upgrade may remove packages.
    #[serde(default)]
    pub allow_removals: bool,
    /// Who started it.
    pub by: String,
    /// When, in milliseconds since 1970.
    pub started_ms: u64,
}

/// The part of a rollout that pausing and continuing change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Control {
    /// Whether no further node begins.
    pub paused: bool,
    /// How often it was continued after a failure. A step that failed in an earlier attempt is
    /// repeated.
    pub attempt: u32,
    /// When it was started or last continued, in milliseconds since 1970.
    pub since_ms: u64,
    /// The nodes that are left out.
    pub skipped: BTreeSet<NodeId>,
    /// Those of them that must stay reachable all the same, since nobody has forced the rollout to go
    /// on without them.
    #[serde(default)]
    pub watched: BTreeSet<NodeId>,
}

impl Control {
    /// Returns whether the rollout stops while this member is unreachable.
    pub fn needs(&self, node: &NodeId) -> bool {
        !self.skipped.contains(node) || self.watched.contains(node)
    }

    /// Lets the rollout go on without these members.
    pub fn give_up(&mut self, nodes: &BTreeSet<NodeId>) {
        self.skipped.extend(nodes);
        self.watched.retain(|node| !nodes.contains(node));
    }
}

impl Rollout {
    /// Returns the edit that announces the plan. No node acts on it before it has a control field.
    pub fn proposal_edit(&self) -> (Path, Edit) {
        system_record::set(self.path(), PLAN, &self.plan)
    }

    /// Returns the edit that withdraws the proposal.
    pub fn withdrawal_edit(&self) -> (Path, Edit) {
        system_record::remove(self.path())
    }

    /// Returns the edit that stores [`Self::control`].
    pub fn control_edit(&self) -> (Path, Edit) {
        system_record::set(self.path(), CONTROL, &self.control)
    }

    /// Returns the edit that cancels the rollout.
    pub fn cancel_edit(&self, by: &str) -> (Path, Edit) {
        system_record::set(self.path(), CANCELLED, &by)
    }

    fn path(&self) -> Path {
        system_record::path(&format!("{PLANS}{}", self.id))
    }
}

/// Where a node is in a rollout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum StepPhase {
    /// It has not begun.
    #[default]
    Waiting,
    /// It has taken its turn.
    Starting,
    /// It stops its guests.
    Draining,
    /// The command runs.
    Running,
    /// It reboots.
    Rebooting,
    /// It waits until it is healthy.
    Checking,
    /// It starts its guests.
    Resuming,
    /// It is done.
    Done,
    /// It failed.
    Failed,
    /// It is left out.
    Skipped,
    /// It is at work, in a phase of a newer version.
    #[serde(other)]
    Unknown,
}

impl StepPhase {
    /// Returns its name, as in JSON.
    pub fn as_str(self) -> &'static str {
        [
            "waiting",
            "starting",
            "draining",
            "running",
            "rebooting",
            "checking",
            "resuming",
            "done",
            "failed",
            "skipped",
            "unknown",
        ][self as usize]
    }
}

/// A node's part of a rollout. Only that node writes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    /// The ID of the rollout.
    pub rollout: String,
    /// The [`Control::attempt`] in which it began.
    pub attempt: u32,
    /// The phase.
    pub phase: StepPhase,
    /// When the phase began, in milliseconds since 1970.
    pub since_ms: u64,
    /// When the lease ends. The step has failed if it is unfinished then.
    pub lease_until_ms: u64,
    /// The outcome so far.
    pub message: String,
    /// What keeps it from going on.
    pub waiting_for: Option<String>,
    /// The kernel's boot ID before the reboot.
    pub boot_id: String,
    /// The kinds of the notices that the node had when the step began.
    pub notices: Vec<String>,
    /// Whether the node reached another member when the step began.
    pub had_peers: bool,
    /// The IDs of the host's problems before the command. `None` if they were not recorded.
    pub problems: Option<BTreeSet<String>>,
    /// Whether the host has begun to power off, and has not been back since.
    pub is_shut_down: bool,
    /// A copy of [`Plan::drain`], for a host that stays off until the plan has been replaced.
    pub drains: bool,
    /// Whether the node was in maintenance when the step began, as it is after a failed attempt.
    pub was_in_maintenance: bool,
}

impl Step {
    /// Returns whether the node is at work.
    pub fn is_active(&self, now_ms: u64) -> bool {
        !matches!(self.phase, StepPhase::Done | StepPhase::Failed) && now_ms <= self.lease_until_ms
    }

    /// Returns whether the host has begun to power off, and may not be off yet.
    pub fn is_powering_off(&self, now_ms: u64) -> bool {
        self.is_shut_down && self.since_ms.abs_diff(now_ms) < super::REBOOT_MS
    }

    /// Returns the edit that stores `step` as the last one of `node`, or removes the last one.
    pub fn edit(step: Option<&Self>, node: &NodeId) -> (Path, Edit) {
        let path = system_record::path(&format!("{STEPS}{node}"));
        match step {
            Some(step) => system_record::set(path, STEP, step),
            None => system_record::remove(path),
        }
    }

    /// Returns why a step that is neither active nor done has failed.
    pub fn failure(&self) -> String {
        match self.phase {
            StepPhase::Failed => self.message.clone(),
            StepPhase::Rebooting => "the node did not come back from its reboot in time".to_owned(),
            _ => "the node stopped reporting during its step".to_owned(),
        }
    }
}
