//! Applies the events of a migration's worker to the tracker and to the VM's history.
//!
//! Both the source and the target do this, each for its own worker.

use peerage_guest::vm::{MigrationPhase, MigrationState, VmEvent, VmId};
use peerage_types::id::NodeId;

use super::tracker::Reporter;
use crate::Vms;
use crate::identity::guest_key;

impl Vms {
    /// Applies an event of a running migration's worker. Returns the migration's ID if the event
    /// has reported a phase.
    pub(super) fn apply_worker_event(&self, event: VmEvent) -> Option<VmId> {
        match event {
            VmEvent::Phase(state) => {
                let id = state.id.clone();
                self.update_history_for_phase(&state);
                self.0.migrations.update(state, Reporter::Session);
                Some(id)
            }
            VmEvent::Settled(id) => {
                self.0.migrations.remove(&id);
                None
            }
            _ => None,
        }
    }

    /// Marks a migration as no longer running, and wakes the task that finishes or undoes it.
    pub(super) fn end_session(&self, id: Option<&VmId>) {
        if let Some(id) = id {
            self.0.migrations.modify(id, |entry| entry.has_session = false);
        }
        self.request_settlement();
        // A migration can leave a replica, or take its volumes.
        self.0.replication.has_changed.notify_one();
    }

    /// Deletes a VM's events and graphs when this node deletes its copy of the VM, and adds an
    /// event when the VM has arrived here.
    pub(super) fn update_history_for_phase(&self, state: &MigrationState) {
        let MigrationState { vm, name, peer, phase, .. } = state;
        let key = guest_key(vm);
        match phase {
            MigrationPhase::Deleting | MigrationPhase::Discarding => {
                self.0.guests.remove_history(&key);
                self.0.resources.remove_guest_history(&key);
            }
            MigrationPhase::Committed => {
                let source = if let Some(membership) = self.0.node.membership()
                    && let Ok(peer) = peer.parse::<NodeId>()
                {
                    membership.roster().name_of(&peer)
                } else {
                    String::new()
                };
                let node = self.0.node.name();
                let message = format!("{name} was migrated from {source} to {node}");
                self.0.guests.add_history(&key, message);
            }
            _ => {}
        }
    }
}
