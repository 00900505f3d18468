//! The snapshots of this node's guests: by a worker for libvirt, and otherwise by the engine.
//!
//! A *worker* is a privileged process that carries out one request about a libvirt VM. An *engine*
//! is the software that runs a guest, such as libvirt or Incus.

use peerage_access_proto::Privilege;
use peerage_api::guests::snapshots::SNAPSHOT_ENGINES;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_guest::vm::snapshot::{SnapshotChange, SnapshotList};
use peerage_guest::vm::{VmDetails, VmId, VmOutcome, VmRequest};
use peerage_guest::{EngineSnapshot, GuestError, GuestOperation, GuestOutcome};
use peerage_inventory::{Engine, Guest, State};
use peerage_jobs::{Completion, JobContext, JobSpec};

use super::Vms;
use super::job::guest_task;
use super::quota::{QuotaClaim, allocation_of};
use super::worker::{failed, into_vm, unexpected_outcome, vm_error};

const CANCEL_REMEDY: &str =
    "stopping halfway could damage the guest's disks: wait for the task to end";

impl Vms {
    /// Lists the snapshots of a guest.
    ///
    /// # Errors
    /// The guest's engine has no snapshots, or root does not allow them.
    pub async fn list_snapshots(&self, guest: &Guest) -> ApiResult<SnapshotList> {
        let Guest { engine, name, .. } = guest;
        if !SNAPSHOT_ENGINES.contains(engine) {
            let message = format!("{engine} guests have no snapshots");
            return Err(ApiError::new(ErrorCode::Refused, message));
        }

        if let Some(id) = vm_id(guest) {
            let context = self.settings().await?.context();
            return match self.query(VmRequest::ListSnapshots(id), context).await? {
                VmOutcome::Snapshots(list) => Ok(list),
                _ => Err(unexpected_outcome()),
            };
        }

        let outcome = self.0.guests.perform(&GuestOperation::ListSnapshots(guest.into())).await;
        let GuestOutcome::ListSnapshots(mut list) = outcome.map_err(engine_error)? else {
            return Err(unexpected_outcome());
        };
        if guest.state.is_off() {
            list.memory_unavailable =
                Some(format!("{name} is stopped, so it has no memory to save"));
        }
        Ok(list)
    }

    /// Returns a VM as it would be after a change.
    ///
    /// # Errors
    /// The change is not possible.
    pub async fn plan_snapshot_change(
        &self,
        id: VmId,
        change: SnapshotChange,
    ) -> Result<VmDetails, ApiError> {
        let context = self.settings().await?.context();
        into_vm(self.query(VmRequest::ChangeSnapshots(id, change), context).await?)
    }

    /// Checks a change, starts its job, and returns the task ID.
    ///
    /// # Errors
    /// The change is not possible.
    pub async fn change_snapshots(
        &self,
        guest: Guest,
        change: SnapshotChange,
        user: &str,
    ) -> Result<String, ApiError> {
        // Refuse an impossible change before a task is recorded for it.
        let claim = self.check_snapshot_change(&guest, &change).await?;

        let name = &guest.name;
        let snapshot = change.name();
        let (action, summary) = match &change {
            SnapshotChange::Add { .. } => {
                ("snapshot.add", format!("the snapshot {snapshot} of {name} was taken"))
            }
            SnapshotChange::Rollback(_) | SnapshotChange::DestructiveRollback(..) => {
                ("snapshot.rollback", format!("{name} was rolled back to the snapshot {snapshot}"))
            }
            SnapshotChange::Remove(_) => {
                ("snapshot.remove", format!("the snapshot {snapshot} of {name} was deleted"))
            }
        };

        let task = guest_task(action, &self.0.node.name(), &guest).by(user);
        let vms = self.clone();
        let spec = JobSpec::uncancellable(task, Privilege::GuestSnapshot, CANCEL_REMEDY);
        let job = self.0.guests.jobs().start(spec, |job| async move {
            vms.run_snapshot_job(&guest, change, claim, &job).await?;
            vms.0.guests.add_history(&guest.full_key(), summary.clone());
            Ok(Completion::ok(summary, ()).stored())
        });
        Ok(job.saved_id().await)
    }

    /// Returns the claim of a rollback that enlarges a guest under a quota.
    async fn check_snapshot_change(
        &self,
        guest: &Guest,
        change: &SnapshotChange,
    ) -> Result<Option<QuotaClaim>, ApiError> {
        if let Some(id) = vm_id(guest) {
            let plan = self.plan_snapshot_change(id.clone(), change.clone()).await?;
            let request = VmRequest::ChangeSnapshots(id, change.clone());
            let is_dry_run = false;
            return self.admit(&request, &plan, None, is_dry_run).await;
        }
        self.list_snapshots(guest).await?.check(change).map_err(vm_error)?;

        if let SnapshotChange::Add { description, .. } = change
            && guest.engine == Engine::Incus
            && !guest.is_manageable()
            && !description.is_empty()
        {
            let message = "Incus takes no description for a snapshot: leave it out";
            return Err(ApiError::new(ErrorCode::Refused, message));
        }
        Ok(None)
    }

    async fn run_snapshot_job(
        &self,
        guest: &Guest,
        change: SnapshotChange,
        claim: Option<QuotaClaim>,
        job: &JobContext,
    ) -> Result<(), ApiError> {
        let was_running = !guest.state.is_off();
        let is_rollback = change.is_rollback();
        let runs_afterwards = if let Some(id) = vm_id(guest) {
            let context = self.settings().await?.context();
            let outcome = self.run(VmRequest::ChangeSnapshots(id, change), context, job).await?;
            let vm = into_vm(outcome)?;
            self.record_size(&vm.id, Some(allocation_of(&vm)), claim).await;
            vm.running
        } else {
            let operation = GuestOperation::ChangeSnapshots(EngineSnapshot {
                guest: guest.into(),
                change,
                is_running: was_running,
            });
            self.0.guests.perform(&operation).await.map_err(engine_error)?;
            was_running
        };

        let was_restarted = is_rollback && runs_afterwards;
        self.wait_for_state_after_snapshot(guest, was_restarted).await;
        Ok(())
    }

    /// Waits until the list of guests shows a guest's final state. A change of snapshots may pause
    /// or restart the guest, and the user's next command should not see that intermediate state.
    async fn wait_for_state_after_snapshot(&self, guest: &Guest, was_restarted: bool) {
        let waiting = self.0.guests.wait_for_listing(guest.engine, |inventory| {
            let Some(listed) = inventory.guest(&guest.full_key()) else { return false };
            if was_restarted {
                listed.state == State::Running && listed.pid != guest.pid
            } else {
                listed.state == guest.state
            }
        });
        waiting.await;
    }
}

/// Returns the UUID of a VM of libvirt, or of a container that peerage has created.
pub(super) fn vm_id(guest: &Guest) -> Option<VmId> {
    if !guest.is_manageable() {
        return None;
    }
    guest.id.parse().ok()
}

fn engine_error(error: GuestError) -> ApiError {
    match error {
        GuestError::NotAllowed(remedy) => {
            ApiError::new(ErrorCode::Refused, "the host does not allow snapshots of this guest")
                .hint(remedy)
        }
        GuestError::TimedOut => failed("the guest's engine does not answer"),
        _ => failed(error.to_string()),
    }
}
