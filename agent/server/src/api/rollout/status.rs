//! Converts the records of a rollout to its status in the API.

use std::collections::BTreeSet;

use peerage_api::rollout::{RolloutStatus, RolloutStep};
use peerage_cluster::roster::Roster;
use peerage_host::clock::rfc3339;
use peerage_rollout_proto::updates::SHUTDOWN;
use peerage_rollout_proto::{Rollout, RolloutRecords, RolloutState, StepPhase};
use peerage_types::id::NodeId;

/// Returns the status of a rollout in which no node has begun.
pub(super) fn of_plan(rollout: &Rollout, roster: &Roster) -> RolloutStatus {
    let Rollout { id, plan, control, .. } = rollout;
    let steps = plan.nodes.iter().map(|node| {
        let is_skipped = control.skipped.contains(node) || !roster.is_current(node);
        let phase = if is_skipped { StepPhase::Skipped } else { StepPhase::Waiting };
        RolloutStep {
            node: roster.name_of(node),
            id: node.to_string(),
            phase,
            message: String::new(),
        }
    });
    RolloutStatus {
        id: id.clone(),
        command: plan.command.clone(),
        drain: plan.drain,
        reboot: plan.reboot,
        by: plan.by.clone(),
        // Another member wrote the time, and a year beyond 9999 cannot be formatted.
        started: rfc3339(plan.started_ms.min(1 << 44)),
        state: RolloutState::Planned,
        stopping: false,
        steps: steps.collect(),
    }
}

/// Returns the status of the latest rollout. `online` has the members that are, with this node.
pub(super) fn of_latest(
    records: &RolloutRecords,
    roster: &Roster,
    online: &BTreeSet<NodeId>,
    now_ms: u64,
) -> Option<RolloutStatus> {
    let rollout = records.latest.as_ref()?;
    let progress = records.progress(|node| roster.is_current(node), now_ms)?;
    let mut status = of_plan(rollout, roster);
    let mut state = progress.state;
    for (node, shown) in rollout.plan.nodes.iter().zip(&mut status.steps) {
        match (records.step(node), &progress.failure) {
            (_, Some(why)) if progress.current == Some(*node) => {
                (shown.phase, shown.message) = (StepPhase::Failed, why.clone());
            }
            (Some(step), _) if step.phase != StepPhase::Done && !roster.is_current(node) => {
                shown.message = "the node is no longer a member".to_owned();
            }
            // A node records its shutdown as done beforehand, and a failure of the command afterwards.
            (Some(step), _) if step.is_powering_off(now_ms) && online.contains(node) => {
                (state, shown.phase) = (RolloutState::Running, StepPhase::Running);
                shown.message = "the host is still online after its shutdown command".to_owned();
            }
            (Some(step), _) if step.phase == StepPhase::Rebooting && step.is_active(now_ms) => {
                shown.phase =
                    if rollout.plan.command == SHUTDOWN { StepPhase::Running } else { step.phase };
                if !online.contains(node) {
                    let limit = rfc3339(step.lease_until_ms.min(1 << 44) / 1000 * 1000);
                    shown.message = format!(
                        "the node is offline; all rollouts wait for it until {limit}, or until it is removed"
                    );
                }
            }
            (Some(step), _) if step.phase == StepPhase::Done || step.is_active(now_ms) => {
                (shown.phase, shown.message) = (step.phase, step.message.clone());
                if let Some(why) = step.waiting_for.as_ref().filter(|_| step.is_active(now_ms)) {
                    shown.message = format!("waiting, because {why}");
                }
            }
            (Some(step), _) if shown.phase == StepPhase::Skipped => shown.message = step.failure(),
            _ => {}
        }
    }
    let is_stopped = rollout.control.paused || rollout.cancelled_by.is_some();
    let stopping = is_stopped && progress.state == RolloutState::Running;
    Some(RolloutStatus { state, stopping, ..status })
}
