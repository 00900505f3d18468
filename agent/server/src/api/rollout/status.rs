//! Converts the records of a rollout to its status in the API.

use std::collections::BTreeSet;

use peerage_api::rollout::{RolloutStatus, RolloutStep};
use peerage_cluster::roster::Roster;
use peerage_host::clock::rfc3339;
use peerage_rollout_proto::updates::SHUTDOWN;
use peerage_rollout_proto::{Rollout, RolloutRecords, RolloutState, Step, StepPhase};
use peerage_types::id::NodeId;

/// The cap on times that other members wrote, since a year beyond 9999 cannot be formatted.
const TIME_MS_MAX: u64 = 1 << 44;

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
        started: rfc3339(plan.started_ms.min(TIME_MS_MAX)),
        state: RolloutState::Planned,
        stopping: false,
        steps: steps.collect(),
    }
}

/// Returns the status of the latest rollout. `online` holds the online members and this node.
pub(super) fn of_latest(
    records: &RolloutRecords,
    roster: &Roster,
    online: &BTreeSet<NodeId>,
    now_ms: u64,
) -> Option<RolloutStatus> {
    let rollout = records.latest.as_ref()?;
    let progress = records.progress(|node| roster.is_current(node), now_ms)?;
    let mut status = of_plan(rollout, roster);
    status.state = progress.state;
    let has_stop_request = rollout.control.paused || rollout.cancelled_by.is_some();
    status.stopping = has_stop_request && progress.state == RolloutState::Running;

    // Each row starts as waiting or skipped, and is updated from what its node has recorded.
    for (node, row) in rollout.plan.nodes.iter().zip(&mut status.steps) {
        if progress.current == Some(*node)
            && let Some(why) = &progress.failure
        {
            row.phase = StepPhase::Failed;
            row.message = why.clone();
            continue;
        }
        let Some(step) = records.step(node) else { continue };
        let is_online = online.contains(node);

        if step.phase != StepPhase::Done && !roster.is_current(node) {
            row.message = "the node is no longer a member".to_owned();
        } else if step.is_powering_off(now_ms) && is_online {
            // A node records its shutdown as done before it runs the command, which may yet fail.
            status.state = RolloutState::Running;
            row.phase = StepPhase::Running;
            row.message = "the host is still online after its shutdown command".to_owned();
        } else if step.phase == StepPhase::Rebooting && step.is_active(now_ms) {
            let is_shutdown = rollout.plan.command == SHUTDOWN;
            row.phase = if is_shutdown { StepPhase::Running } else { StepPhase::Rebooting };
            if !is_online {
                row.message = offline_message(step);
            }
        } else if step.phase == StepPhase::Done || step.is_active(now_ms) {
            row.phase = step.phase;
            row.message = match &step.waiting_for {
                Some(why) if step.is_active(now_ms) => format!("waiting, because {why}"),
                _ => step.message.clone(),
            };
        } else if row.phase == StepPhase::Skipped {
            row.message = step.failure();
        }
    }
    Some(status)
}

/// Says until which second a rebooting node holds its lease.
fn offline_message(step: &Step) -> String {
    let limit = rfc3339(step.lease_until_ms.min(TIME_MS_MAX) / 1000 * 1000);
    format!("the node is offline; all rollouts wait for it until {limit}, or until it is removed")
}
