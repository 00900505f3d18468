//! What a user should know about each node before a rollout starts.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use peerage_access_proto::Caller;
use peerage_api::cluster::members::Member;
use peerage_api::guests::{DrainNode, DrainReport, ListGuests, StepOutcome};
use peerage_api::rollout::updates::NodeUpdates;
use peerage_api::rollout::{RolloutStatus, StartRollout, StepPhase};
use peerage_rollout_proto::updates::{REBOOT, SHUTDOWN, list_removals};
use peerage_types::text::list_names;
use tokio::time::timeout;

use crate::api::Agent;
use crate::api::fan_out::FanOut;

/// The notes, by node ID.
#[derive(Default)]
pub(super) struct PlanNotes(BTreeMap<String, Vec<String>>);

/// The limits for the dry runs of drains, each of which checks all of a node's VMs.
const DRY_RUNS: FanOut = FanOut::new(4, Duration::from_secs(20));

impl Agent {
    /// Names the guests that a drain would stop although it migrates.
    pub(super) async fn add_unmovable_guests(
        &self,
        notes: &mut PlanNotes,
        caller: &Caller,
        members: &[Member],
    ) {
        let local = async {
            let member = members.iter().find(|member| member.is_self)?;
            let dry_run = self.serve_authorized(caller, drain_dry_run(member));
            let plan = timeout(DRY_RUNS.total_timeout, dry_run).await;
            Some((member.clone(), plan.ok().and_then(Result::ok)))
        };
        let others = Vec::from_iter(members.iter().filter(|member| !member.is_self).cloned());
        let remote = self.fan_out(caller, others, DRY_RUNS, drain_dry_run);
        let remote = remote.map(|(member, plan)| (member, plan.ok()));
        let (local, remote) = tokio::join!(local, remote.collect::<Vec<_>>());
        for (member, plan) in remote.into_iter().chain(local) {
            notes.0.entry(member.id).or_default().extend(unmovable_guests_note(plan));
        }
    }

    /// Names the backups that a shutdown suspends. After any other command, the node returns by
    /// itself and makes up for the runs that it has missed.
    pub(super) async fn add_waiting_backups(
        &self,
        notes: &mut PlanNotes,
        caller: &Caller,
        request: &StartRollout,
        members: &[Member],
    ) {
        if request.command != SHUTDOWN {
            return;
        }
        for member in members {
            let Ok(node) = member.id.parse() else { continue };
            let vms = self.vms_for_jobs(caller, node).await;
            let node_notes = notes.0.entry(member.id.clone()).or_default();
            node_notes.extend(vms.maintenance_warnings());
            if request.migrate {
                node_notes.extend(vms.migration_warnings());
            }
        }
    }

    /// Names the guests that a reboot without a drain would stop, as far as the caller may see them.
    pub(super) async fn notes_on_guests(
        &self,
        caller: &Caller,
        request: &StartRollout,
    ) -> PlanNotes {
        let stops_host = request.reboot || [REBOOT, SHUTDOWN].contains(&request.command.as_str());
        if request.drain || !stops_host {
            return PlanNotes::default();
        }
        let guests = self.serve_authorized(caller, ListGuests::default()).await;
        let visibility = self.visibility_filter(caller);
        let mut running = BTreeMap::<_, Vec<_>>::new();
        for guest in guests.map(|list| list.all()).unwrap_or_default() {
            if !guest.state.is_off() && visibility.is_visible(&guest) {
                running.entry(guest.node_id).or_default().push(guest.name);
            }
        }
        let notes = running.into_iter().map(|(node, names)| {
            let note = format!(
                "without a drain, these guests go down with the host: {}",
                list_names(names)
            );
            (node, vec![note])
        });
        PlanNotes(notes.collect())
    }
}

/// Names the guests that a drain plans to stop. `plan` is `None` if the dry run has failed.
fn unmovable_guests_note(plan: Option<DrainReport>) -> Option<String> {
    let Some(DrainReport { mut steps, migrated, .. }) = plan else {
        let note = "it is unknown which guests can be migrated: see `peerage node drain --migrate --dry-run`";
        return Some(note.to_owned());
    };
    steps.retain(|step| step.outcome == StepOutcome::Planned && !migrated.contains(&step.key));
    if steps.is_empty() {
        return None;
    }
    let names = list_names(steps.into_iter().map(|step| step.name));
    Some(format!("these guests cannot be migrated, and are stopped: {}", names))
}

fn drain_dry_run(member: &Member) -> DrainNode {
    DrainNode { node: member.id.clone(), migrate: true, dry_run: true, ..DrainNode::default() }
}

impl PlanNotes {
    /// Notes the packages that an upgrade would remove. A node's `removals` are `None` if unknown.
    pub(super) fn add_removals(&mut self, nodes: Vec<NodeUpdates>, request: &StartRollout) {
        for NodeUpdates { id, removals, blocks_removals, .. } in nodes {
            let note = match removals.as_deref() {
                Some([]) => continue,
                Some(packages) if request.allow_removals || !blocks_removals => {
                    format!("the upgrade will remove {}", list_removals(packages))
                }
                Some(packages) => format!(
                    "the upgrade will fail, because it would remove {}; --allow-removals allows that",
                    list_removals(packages)
                ),
                None if blocks_removals || request.allow_removals => continue,
                None => String::from(
                    "the upgrade may remove packages without asking, because this node has a custom command",
                ),
            };
            self.0.entry(id).or_default().push(note);
        }
    }

    pub(super) fn apply_to(mut self, mut status: RolloutStatus) -> RolloutStatus {
        for step in status.steps.iter_mut().filter(|step| step.phase == StepPhase::Waiting) {
            step.message = self.0.remove(&step.id).unwrap_or_default().join("; ");
        }
        status
    }
}
