//! Rollouts: a command that runs on one node at a time.
//!
//! There is no coordinator. The plan is a system record, and each node records its own step in
//! another. A node begins when the replica shows that its predecessor is done, so a rollout
//! survives the loss of the node that started it.
//!
//! Two time limits keep old records from being acted on. A turn must be taken within
//! [`TURN_MS`], and a step holds a lease that its node renews. A node that returns later, or is
//! restored from a backup, therefore does nothing until someone continues the rollout.

mod records;
#[cfg(test)]
mod tests;
pub mod updates;

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use peerage_types::time::is_in_future;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::records::{CANCELLED, CONTROL, PLAN, PLANS, STEP, STEPS};
pub use self::records::{Control, Plan, Rollout, Step, StepPhase};

/// The prefix of all records of rollouts.
pub const ROOT: &str = "@rollout/";

/// How long a node may take to begin its step.
pub const TURN_MS: u64 = 60_000;

/// A turn counts as missed later than its node gives it up, to allow for clock skew.
const MISSED_TURN_MS: u64 = 2 * TURN_MS;

/// How long a plan that was never confirmed keeps others from starting.
pub const PROPOSAL_MS: u64 = 60_000;

/// How long a host may take to reboot or to power off.
pub const REBOOT_MS: u64 = 30 * 60_000;

/// The state of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RolloutState {
    /// It has not been started: the result of a dry run.
    Planned,
    /// A node is at work, or is about to begin.
    Running,
    /// It waits to be continued.
    Paused,
    /// It stopped at a node, and can be continued.
    Failed,
    /// Every node is done or was skipped.
    Done,
    /// It was cancelled.
    Cancelled,
}

impl RolloutState {
    /// Returns its name, as in JSON.
    pub fn as_str(self) -> &'static str {
        ["planned", "running", "paused", "failed", "done", "cancelled"][self as usize]
    }
}

/// How far a rollout is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// The state.
    pub state: RolloutState,
    /// The first node that is neither done nor skipped.
    pub current: Option<NodeId>,
    /// Why it stopped at that node.
    pub failure: Option<String>,
    /// Since when it is that node's turn, if the node has not begun.
    turn_since_ms: Option<u64>,
}

/// The records of rollouts in a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RolloutRecords {
    /// The latest rollout that was started. It supersedes any other.
    pub latest: Option<Rollout>,
    /// The plans that are not confirmed yet, by ID.
    proposals: BTreeMap<String, Plan>,
    /// The last step of each node.
    steps: BTreeMap<NodeId, Step>,
}

impl RolloutRecords {
    /// Reads the records. Those that cannot be parsed are ignored.
    pub fn of(replica: &Replica) -> Self {
        let mut records = Self::default();
        for (path, document) in replica.documents(PLANS) {
            let id = path.as_str()[PLANS.len()..].to_owned();
            let Some(plan) = system_record::read::<Plan>(document, PLAN) else { continue };
            let Some(control) = system_record::read(document, CONTROL) else {
                records.proposals.insert(id, plan);
                continue;
            };
            if records.latest.as_ref().is_none_or(|latest| latest.plan.number <= plan.number) {
                let cancelled_by = system_record::read(document, CANCELLED);
                records.latest = Some(Rollout { id, plan, control, cancelled_by });
            }
        }
        let steps = replica.documents(STEPS).filter_map(|(path, document)| {
            Some((path.as_str()[STEPS.len()..].parse().ok()?, system_record::read(document, STEP)?))
        });
        Self { steps: steps.collect(), ..records }
    }

    /// Returns the last step of a node, in whichever rollout.
    pub fn last_step(&self, node: &NodeId) -> Option<&Step> {
        self.steps.get(node)
    }

    /// Returns the step of a node in the latest rollout.
    pub fn step(&self, node: &NodeId) -> Option<&Step> {
        let rollout = self.latest.as_ref()?;
        self.last_step(node).filter(|step| step.rollout == rollout.id)
    }

    /// Returns the progress of the latest rollout. Nodes that are no longer members are passed over.
    pub fn progress(&self, is_member: impl Fn(&NodeId) -> bool, now_ms: u64) -> Option<Progress> {
        let Rollout { plan, control, cancelled_by, .. } = self.latest.as_ref()?;
        // The rollout never goes back, even if the record of an earlier step is lost.
        let last_begun = plan.nodes.iter().rposition(|node| self.step(node).is_some());
        let current = plan.nodes[last_begun.unwrap_or(0)..].iter().copied().find(|node| {
            self.finished_step(node).is_none() && !control.skipped.contains(node) && is_member(node)
        });
        let mut progress =
            Progress { state: RolloutState::Failed, current, failure: None, turn_since_ms: None };
        let Some(node) = current else {
            return Some(Progress { state: RolloutState::Done, ..progress });
        };
        let step = self.step(&node);
        if step.is_some_and(|step| self.holds_lease(step, now_ms)) {
            return Some(Progress { state: RolloutState::Running, ..progress });
        }

        // The turn began when the last step ended, or when the rollout was started or continued.
        let ends =
            plan.nodes.iter().filter_map(|node| self.finished_step(node)).map(|step| step.since_ms);
        // A time from a clock that was ahead would postpone the turn, even after a continuation.
        let limit_ms = now_ms.saturating_add(MISSED_TURN_MS);
        let since_ms =
            ends.chain([control.since_ms]).filter(|ms| *ms <= limit_ms).max().unwrap_or(0);
        // A step of the current attempt that is unfinished and holds no lease has failed.
        match step.filter(|step| step.attempt >= control.attempt) {
            Some(step) => progress.failure = Some(step.failure()),
            None if cancelled_by.is_some() => {}
            None if control.paused => progress.state = RolloutState::Paused,
            None if now_ms > since_ms.saturating_add(MISSED_TURN_MS) => {
                progress.failure = Some("the node did not start its step in time".to_owned());
            }
            None => {
                progress.state = RolloutState::Running;
                progress.turn_since_ms = Some(since_ms);
            }
        }
        if cancelled_by.is_some() {
            progress.state = RolloutState::Cancelled;
        }
        Some(progress)
    }

    fn finished_step(&self, node: &NodeId) -> Option<&Step> {
        self.step(node).filter(|step| step.phase == StepPhase::Done)
    }

    /// Returns whether `node` is to begin its step now.
    pub fn is_turn_of(
        &self,
        node: &NodeId,
        is_member: impl Fn(&NodeId) -> bool,
        now_ms: u64,
    ) -> bool {
        let Some(progress) = self.progress(&is_member, now_ms) else { return false };
        progress.current == Some(*node)
            && progress.turn_since_ms.is_some_and(|since_ms| since_ms.abs_diff(now_ms) <= TURN_MS)
            && !self.has_active_step(is_member, now_ms)
    }

    /// Returns whether the turn that `node` has claimed in `rollout` still stands. It does not if the
    /// rollout was changed meanwhile, or anything else is about to run.
    pub fn upholds_claim(
        &self,
        rollout: &Rollout,
        node: &NodeId,
        is_member: impl Fn(&NodeId) -> bool,
        now_ms: u64,
    ) -> bool {
        self.latest.as_ref() == Some(rollout)
            && !self.has_active_step(|other| other != node && is_member(other), now_ms)
            && !self.has_rival_proposal(&rollout.id, now_ms)
    }

    /// Returns those of `members` that are not `alive`, or are about to power off.
    pub fn unavailable(
        &self,
        members: impl Iterator<Item = NodeId>,
        alive: &BTreeSet<NodeId>,
        now_ms: u64,
    ) -> BTreeSet<NodeId> {
        members
            .filter(|node| {
                !alive.contains(node)
                    || self.last_step(node).is_some_and(|step| step.is_powering_off(now_ms))
            })
            .collect()
    }

    /// Returns whether another rollout keeps the one with this ID from starting.
    ///
    /// A start checks this, writes its proposal, waits until all reachable members have stored it,
    /// and checks again. Of two concurrent starts at least one then sees the other.
    pub fn blocks_start(&self, id: &str, is_member: impl Fn(&NodeId) -> bool, now_ms: u64) -> bool {
        let state = self.progress(&is_member, now_ms).map(|progress| progress.state);

        matches!(state, Some(RolloutState::Running | RolloutState::Paused))
            || self.has_active_step(is_member, now_ms)
            || self.has_rival_proposal(id, now_ms)
    }

    /// Returns the number of the next rollout.
    pub fn next_number(&self) -> u64 {
        self.latest.as_ref().map_or(1, |latest| latest.plan.number.saturating_add(1))
    }

    /// Returns the edits that start a proposed rollout, and remove all other plans.
    pub fn confirm_edits(replica: &Replica, rollout: &Rollout) -> Vec<(Path, Edit)> {
        let confirm = rollout.control_edit();
        let others = replica.documents(PLANS).filter(|(path, _)| **path != confirm.0);
        let mut edits = Vec::from_iter(others.map(|(path, _)| system_record::remove(path.clone())));
        edits.push(confirm);
        edits
    }

    fn has_rival_proposal(&self, id: &str, now_ms: u64) -> bool {
        let mut proposals = self.proposals.iter();
        proposals.any(|(other, plan)| other != id && plan.started_ms.abs_diff(now_ms) < PROPOSAL_MS)
    }

    fn has_active_step(&self, is_member: impl Fn(&NodeId) -> bool, now_ms: u64) -> bool {
        self.steps.iter().any(|(node, step)| self.holds_lease(step, now_ms) && is_member(node))
    }

    /// Returns whether a step keeps others from beginning. A lease that is longer than any node takes
    /// shows a wrong clock. That may be the local one, so only a cancellation overrides the lease.
    fn holds_lease(&self, step: &Step, now_ms: u64) -> bool {
        let is_misdated = is_in_future(step.lease_until_ms.saturating_sub(REBOOT_MS), now_ms);
        let is_of_uncancelled_rollout = self
            .latest
            .as_ref()
            .is_some_and(|rollout| rollout.id == step.rollout && rollout.cancelled_by.is_none());
        step.is_active(now_ms) && (is_of_uncancelled_rollout || !is_misdated)
    }
}
