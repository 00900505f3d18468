//! Reserves the identity of a VM in the replica for as long as its import runs.

use peerage_api::{ApiError, ErrorCode};
use peerage_crdt::{Actor, Replica};
use peerage_inventory::imports::reservations::ImportReservation;
use peerage_node::replica::TransactionError;
use tracing::warn;

use super::Vms;
use super::identity::commit_edits;
use super::worker::failed;

impl Vms {
    /// Returns the reservations that are in force. Only for its own can a node see whether the task
    /// still runs.
    pub fn import_reservations(&self, replica: &Replica) -> Vec<ImportReservation> {
        let Some(membership) = self.0.node.membership() else { return Vec::new() };
        let roster = membership.roster();
        let mut reservations = ImportReservation::all(replica);
        reservations.retain(|reservation| {
            if reservation.node == membership.me {
                self.0.guests.jobs().running(&reservation.task).is_some()
            } else {
                roster.is_current(&reservation.node)
            }
        });
        reservations
    }

    /// Stores a reservation, unless another import has begun since this one was planned.
    pub(super) async fn reserve(&self, reservation: ImportReservation) -> Result<(), ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        let vms = self.clone();
        let wants_receipt = false;
        let write =
            membership.replica.transact(Actor::agent(), wants_receipt, move |replica, _| {
                let running_imports = vms.import_reservations(replica);
                if running_imports.iter().any(|other| other.clashes_with(&reservation)) {
                    return Err(());
                }
                Ok(((), vec![reservation.create_edit()]))
            });

        match write.await {
            Ok(_) => Ok(()),
            Err(TransactionError::Decided(())) => Err(ApiError::new(
                ErrorCode::Refused,
                "another import of this VM has just begun: see `peerage task list`",
            )),
            Err(TransactionError::Failed(why)) => {
                Err(failed(format!("the VM's UUID cannot be reserved: {why}")))
            }
        }
    }

    /// Removes the reservation of the task `ended`, and all that are no longer in force.
    pub(super) async fn release_reservations(&self, ended: Option<String>) {
        let Some(membership) = self.0.node.membership() else { return };
        let vms = self.clone();
        let written = commit_edits(&membership, move |replica, _| {
            let mut in_force = vms.import_reservations(replica);
            in_force.retain(|reservation| Some(&reservation.task) != ended.as_ref());
            let stored = ImportReservation::all(replica);
            let obsolete = stored.iter().filter(|reservation| !in_force.contains(reservation));
            obsolete.map(ImportReservation::remove_edit).collect()
        });
        // This node's next import tries again, and so does the next start of its agent.
        if let Err(error) = written.await {
            warn!(%error, "cannot release the reservation of an import");
        }
    }
}
