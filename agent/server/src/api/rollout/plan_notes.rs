//! What a user should know about each node before a rollout starts.

use std::collections::BTreeMap;

use peerage_api::guests::ListGuests;
use peerage_api::rollout::{CreateRollout, RolloutStatus, StepPhase};
use peerage_api::updates::UpdateDetails;
use peerage_model::access::Caller;
use peerage_model::updates::{REBOOT, SHUTDOWN, list_removals};
use peerage_types::text::list_names;

use crate::api::Agent;

/// The notes, by node ID.
#[derive(Default)]
pub(super) struct PlanNotes(BTreeMap<String, Vec<String>>);

impl Agent {
    /// Names the guests that a reboot without a drain would stop, as far as the caller may see them.
    pub(super) async fn notes_on_guests(
        &self,
        caller: &Caller,
        request: &CreateRollout,
    ) -> PlanNotes {
        let stops_host = request.reboot || [REBOOT, SHUTDOWN].contains(&request.command.as_str());
        if request.drain || !stops_host {
            return PlanNotes::default();
        }
        let guests = self.serve_authorized(caller, ListGuests::default()).await;
        let (visibility, mut running) =
            (self.visibility_filter(caller), BTreeMap::<_, Vec<_>>::new());
        for guest in guests.map(|list| list.all()).unwrap_or_default() {
            if !guest.state.is_off() && visibility.is_visible(&guest) {
                running.entry(guest.node_id).or_default().push(guest.name);
            }
        }
        let note = |names| {
            format!("without a drain, these guests go down with the host: {}", list_names(names))
        };
        PlanNotes(running.into_iter().map(|(node, names)| (node, vec![note(names)])).collect())
    }
}

impl PlanNotes {
    pub(super) fn add_removals(&mut self, nodes: Vec<UpdateDetails>, request: &CreateRollout) {
        for UpdateDetails { updates, removals, blocks_removals } in nodes {
            let note = match removals.as_deref() {
                Some([]) => continue,
                Some(all) if request.allow_removals || !blocks_removals => {
                    format!("the upgrade will remove {}", list_removals(all))
                }
                Some(all) => format!(
                    "the upgrade will fail, because it would remove {}; --allow-removals allows that",
                    list_removals(all)
                ),
                None if !blocks_removals && !request.allow_removals => {
"the upgrade may remove packages without asking, because this node has an older version or a custom command".to_owned() }
None => continue,
            };
            self.0.entry(updates.id).or_default().push(note);
        }
    }

    pub(super) fn apply_to(mut self, mut status: RolloutStatus) -> RolloutStatus {
        for step in status.steps.iter_mut().filter(|step| step.phase == StepPhase::Waiting) {
            step.message = self.0.remove(&step.id).unwrap_or_default().join("; ");
        }
        status
    }
}
