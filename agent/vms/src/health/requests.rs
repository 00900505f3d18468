//! What the API and the jobs ask of the monitor.

use std::time::Duration;

use peerage_api::ApiError;
use peerage_crdt::Replica;
use peerage_guest::vm::health::{VmProblem, VmProblemKind};
use peerage_guest::vm::{BackupRequest, VmId, VmRequest};
use peerage_inventory::{Guest, vm_index};
use peerage_monitor_proto::tasks::TaskStatus;
use peerage_node::replica::{Edits, Views, WriteFailure};
use tokio::time::timeout;

use super::status::HealthStatus;
use crate::Vms;
use crate::identity::{commit_edits, guest_key};
use crate::job::vm_task;
use crate::worker::failed;

/// How long a caller waits for a new check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

const STILL_CHECKING: &str = "the check has not finished yet";

impl Vms {
    /// Returns the last observation, or `None` if this node has no libvirt VMs, and no containers
    /// that peerage has created.
    pub fn health(&self) -> Option<HealthStatus> {
        let inventory = self.0.guests.inventory();
        let mut status = self.0.health.status.borrow().clone();
        if !inventory.guests.iter().any(Guest::is_manageable) && !status.has_unlisted_containers {
            return None;
        }
        if status.served_requests.is_none() {
            status.error = Some(STILL_CHECKING.to_owned());
        }
        Some(status)
    }

    /// Like [`health`](Self::health), but checks the VMs again first.
    pub async fn check_health(&self) -> Option<HealthStatus> {
        self.health()?;
        let state = &self.0.health;
        state.request_check();
        let request_number = *state.requests.borrow();
        let mut statuses = state.status.subscribe();
        let served = statuses.wait_for(|status| status.served_requests >= Some(request_number));
        let is_late = timeout(CHECK_TIMEOUT, served).await.is_err();

        let mut status = self.health()?;
        if is_late {
            status.error = Some(STILL_CHECKING.to_owned());
        }
        Some(status)
    }

    /// Ends those problems of a VM that a user can accept, and returns them.
    ///
    /// # Errors
    /// The replica cannot be written.
    pub async fn acknowledge(&self, id: &VmId, user: &str) -> Result<Vec<VmProblem>, ApiError> {
        let mut problems = self.health().unwrap_or_default().problems;
        problems.retain(|problem| problem.uuid == *id && problem.kind.can_be_acknowledged());
        for problem in &problems {
            if problem.kind == VmProblemKind::RestoredCopy {
                let id = id.clone();
                let unlink = self.edit_index(move |replica| {
                    vm_index::unlink_edits(replica, |original, _| original == id.as_str())
                });
                unlink.await.map_err(|why| failed(why.to_string()))?;
            } else {
                self.0.guests.power.note_stop_request(guest_key(id));
            }

            let node = &self.0.node;
            let task = vm_task("guest.acknowledge", &node.name(), id, &problem.name).by(user);
            node.tasks().record(task, TaskStatus::Ok, &problem.message);
        }
        if !problems.is_empty() {
            self.check_health().await;
        }
        Ok(problems)
    }

    /// Records what a successful request means for the health of the VM `id`.
    pub(crate) async fn record_for_health(
        &self,
        request: &VmRequest,
        id: VmId,
    ) -> Result<(), WriteFailure> {
        match request {
            // A VM that gets one disk of a backup is no copy of the backup's VM.
            VmRequest::Backup(request) if request.single_disk().is_some() => Ok(()),
            // The monitor reads the start order from the VM's record.
            VmRequest::Change(_, changes) if changes.startup.is_some() => {
                self.0.health.request_check();
                Ok(())
            }
            // The user has chosen whether it starts, so its new disks must not cause a retry.
            VmRequest::Backup(
                BackupRequest::Restore(_, options) | BackupRequest::RestoreFrom(_, options, _),
            ) if options.in_place => {
                self.0.guests.power.note_stop_request(guest_key(&id));
                Ok(())
            }
            VmRequest::Backup(
                BackupRequest::Restore(backup, options)
                | BackupRequest::RestoreFrom(backup, options, _),
            ) if backup.uuid != id && options.network.as_deref() != Some("none") => {
                let link = vm_index::link_edit(backup.uuid.as_str(), id.as_str());
                self.edit_index(move |_| link.into_iter().collect()).await
            }
            VmRequest::Remove(..) | VmRequest::RemoveKeepingDisks(..) => {
                self.edit_index(move |replica| {
                    let mut edits = vm_index::unlink_edits(replica, |_, copy| copy == id.as_str());
                    edits.extend(vm_index::unmark_edits(replica, id.as_str(), None));
                    edits
                })
                .await
            }
            _ => Ok(()),
        }
    }

    async fn edit_index(
        &self,
        edits: impl FnOnce(&Replica) -> Edits + Send + 'static,
    ) -> Result<(), WriteFailure> {
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        commit_edits(&membership, move |replica: &Replica, _: &Views| edits(replica)).await
    }
}
