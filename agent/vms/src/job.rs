//! The jobs that create, change, clone, remove, adopt and restore VMs.
//!
//! A job runs a worker, the privileged process that works on libvirt and the disks. It then waits
//! until this node's list of guests shows the result.

use futures_util::future::BoxFuture;
use peerage_access_proto::{Allocation, Privilege};
use peerage_api::ApiError;
use peerage_guest::vm::replica::ReplicaRequest;
use peerage_guest::vm::{
    BackupRef, BackupRequest, OwnershipRequest, RelocationStep, RestoreOptions, VmContext,
    VmDetails, VmId, VmRequest, VmResult,
};
use peerage_guests::{ChangeCause, PowerRequest};
use peerage_inventory::{Action, Guest, State};
use peerage_jobs::{Completion, JobContext, JobSpec};
use peerage_monitor_proto::tasks::{TaskRecord, warning_line};
use peerage_types::id::PoolId;

use super::Vms;
use super::identity::{Restoration, guest_key};
use super::quota::{QuotaClaim, allocation_of};
use super::sentences::describe_success;
use super::vmids::VmidReservation;
use super::worker::{failed, into_vm};

/// What a job does with its VM after the worker has ended. It returns the task's summary and result.
pub type FollowUp = Box<
    dyn FnOnce(VmDetails, JobContext) -> BoxFuture<'static, Result<(String, VmResult), ApiError>>
        + Send,
>;

/// What a job does besides running its worker.
#[derive(Default)]
pub struct JobExtras {
    /// The start of the task's output. The worker does not know these warnings.
    pub warnings: Vec<String>,
    /// The pool that a new VM joins.
    pub pool: Option<PoolId>,
    /// The tags of a new guest.
    pub tags: Vec<String>,
    /// What the guest that a restore creates gets in the replica.
    pub restoration: Option<Restoration>,
    /// The job's last step.
    pub follow_up: Option<FollowUp>,
    /// The VMID of a new guest.
    pub vmid: Option<VmidReservation>,
    /// What the job adds to a pool that has a quota.
    pub claim: Option<QuotaClaim>,
}

pub(super) const CANCEL_EFFECT: &str =
    "the work so far is undone; a task that is too far along for that runs to its end";

impl Vms {
    /// Starts the job for a request whose dry run has returned `plan`, and returns its task ID. The
    /// task records none of the request's options, which can be secret.
    pub async fn start_job(
        &self,
        request: VmRequest,
        context: VmContext,
        plan: &VmDetails,
        user: &str,
    ) -> String {
        let extras = JobExtras::default();
        self.start_job_after(|_| async { Ok(()) }, request, context, plan, user, extras).await
    }

    /// Like [`start_job`](Self::start_job), but the job first runs `preparation`.
    pub async fn start_job_after<F: Future<Output = Result<(), ApiError>> + Send + 'static>(
        &self,
        preparation: impl FnOnce(JobContext) -> F,
        request: VmRequest,
        context: VmContext,
        plan: &VmDetails,
        user: &str,
        mut extras: JobExtras,
    ) -> String {
        let (action, privilege) = action_and_privilege(&request);
        let task = vm_task(action, &context.node, &plan.id, &plan.name).by(user);
        let spec = JobSpec::cancellable(task, privilege, CANCEL_EFFECT);
        let job = self.0.guests.jobs().start(spec, |job| {
            for warning in &extras.warnings {
                job.report(&warning_line(warning));
            }
            let preparation = preparation(job.clone());
            let reserving_task = extras.restoration.as_ref().map(|_| job.id().to_owned());
            let vms = self.clone();
            let plan = plan.clone();
            let user = user.to_owned();
            async move {
                preparation.await?;
                // The guest may have shrunk, and others have taken that share, while an image was copied.
                if matches!(&request, VmRequest::Change(_, changes) if changes.drive_images().next().is_some()) {
                    drop(extras.claim.take());
                    let is_dry_run = false;
                    extras.claim = vms.admit(&request, &plan, None, is_dry_run).await?;
                }
                let result = vms.clone().run_job(request, context, extras, user, job).await;
                vms.sync_vmids().await;
                if reserving_task.is_some() {
                    vms.release_reservations(reserving_task).await;
                    // The guest may exist although its job has failed.
                    if result.is_err() {
                        vms.request_recovery();
                    }
                }
                result
            }
        });
        job.saved_id().await
    }

    async fn run_job(
        self,
        mut request: VmRequest,
        context: VmContext,
        JobExtras { pool, tags, restoration, follow_up, vmid: mut _vmid, claim, .. }: JobExtras,
        user: String,
        job: JobContext,
    ) -> Result<Completion<VmResult>, ApiError> {
        let _cause_guard = expected_change(&request)
            .map(|(id, cause)| self.0.guests.expect_change(guest_key(id), cause));
        // A VM gets its pool and its tags first, so that it has them even if it cannot start.
        let awaits_identity = restoration.as_ref().is_some_and(Restoration::precedes_start);
        // The rules that select it by its pool or its tags must be in force by then too.
        let awaits_rules = self.is_firewall_in_use().await;
        let starts_later = (pool.is_some() || !tags.is_empty() || awaits_identity || awaits_rules)
            && request.take_start();
        if let Some(restoration) = &restoration {
            self.reserve_uuid(restoration, job.id()).await?;
            _vmid = self.keep_vmid(restoration.new_id(), restoration.vmid(), &job).await;
            self.begin_restoration(restoration, pool).await?;
            self.save_pending_restoration(restoration, pool, job.id()).await;
        }
        let old_name = match &request {
            VmRequest::Change(id, changes) if changes.name.is_some() => {
                self.0.guests.inventory().guest(&guest_key(id)).map(|guest| guest.name.clone())
            }
            _ => None,
        };
        // The records under the UUID of a stale original belong to the restored guest.
        let was_stale = expected_change(&request).is_some_and(|(id, _)| self.is_stale(id));
        let mut vm = match self.run(request.clone(), context, &job).await {
            Ok(outcome) => into_vm(outcome)?,
            Err(error) => {
                if let VmRequest::Backup(BackupRequest::Restore(backup, _)) = &request {
                    self.recheck_backup(backup).await;
                }
                return Err(error);
            }
        };
        if matches!(request, VmRequest::Replica(_)) {
            self.0.replication.has_changed.notify_one();
        }
        // Only now is the UUID of a new VM known.
        job.set_subject(task_subject(&vm.id));
        if let Some(restoration) = restoration {
            self.finish_restoration(restoration, pool).await?;
        } else if let Some(pool) = pool {
            self.join_pool(&vm.id, pool).await?;
        }
        let size = match request {
            VmRequest::Remove(..) | VmRequest::RemoveKeepingDisks(..) => {
                Some(Allocation::default())
            }
            VmRequest::UndoAdoption(_) => None,
            _ => Some(allocation_of(&vm)),
        };
        if !was_stale {
            self.record_size(&vm.id, size, claim).await;
        }
        if let VmRequest::Clone(source, ..) = &request {
            self.inherit_rules(&vm.id, source, Vec::new()).await?;
        }
        if !tags.is_empty() {
            self.add_tags(&vm.id, tags).await?;
        }
        if let Some(old_name) = old_name {
            self.follow_rename(old_name, vm.name.clone()).await;
        }
        if !was_stale && let Err(error) = self.record_for_health(&request, vm.id.clone()).await {
            job.report(&format!("the record of restored copies cannot be updated: {error}"));
        }

        // The health status says whether any VM has a minimum memory.
        if vm.hardware.min_memory.is_some_and(|minimum| minimum.0 > 0) {
            self.0.health.request_check();
        }

        if matches!(request, VmRequest::Remove(..) | VmRequest::RemoveKeepingDisks(..)) {
            let key = guest_key(&vm.id);
            self.0.guests.wait_until_unlisted(&key).await;
            // A removed VM loses its permissions, tags and history. If that fails, the background
            // recovery of unfinished work tries again.
            if !was_stale && let Err(error) = self.end_identities(vec![key]).await {
                job.report(&error.to_string());
                self.request_recovery();
            }
        } else {
            self.wait_until_listed_as(&vm.id, &vm).await;
            self.announce_to_firewall(&vm, &job).await;
        }

        if starts_later {
            self.start_new_vm(&vm.id, user).await.map_err(|why| not_started(&vm.name, &why))?;
            vm.running = true;
        }
        if let Some(follow_up) = follow_up {
            let (summary, result) = follow_up(vm, job).await?;
            return Ok(Completion::ok(summary, result).stored());
        }
        let summary = describe_success(&request, &vm);
        Ok(Completion::ok(summary, VmResult::from(vm)).stored())
    }

    /// Publishes the cards and the options of a new or changed guest.
    pub(super) async fn announce_to_firewall(&self, vm: &VmDetails, job: &JobContext) {
        if !vm.firewall.is_default() {
            self.need_firewall();
        }
        if let Some(warning) = self.apply_firewall().await {
            job.report(&warning_line(&warning));
        }
    }

    /// Waits until the list of guests shows the VM `id` as `vm` describes it, or until a timeout.
    pub(super) async fn wait_until_listed_as(&self, id: &VmId, vm: &VmDetails) {
        let key = guest_key(id);
        let listing = self.0.guests.wait_for_listing(key.engine, |inventory| {
            inventory.guest(&key).is_some_and(|guest| is_listed_as(guest, vm))
        });
        listing.await;
    }

    /// Starts a VM that this node has just got. `by` names the user.
    pub(super) async fn start_new_vm(&self, vm: &VmId, by: String) -> Result<(), ApiError> {
        let guest = guest_key(vm);
        self.0.guests.wait_until_listed(&guest).await;
        self.0.guests.power.perform(PowerRequest::new(guest, Action::Start, by)).await.map(drop)
    }

    /// Updates a VM's backup record after a failed restore, which may have found `backup` damaged.
    pub(super) async fn recheck_backup(&self, backup: &BackupRef) {
        let list = BackupRequest::List(backup.storage.clone(), Some(backup.uuid.to_string()));
        // Listing corrects the record as a side effect. The job reports the restore's own error.
        let _ = self.query_backups(list).await;
    }
}

pub(super) fn not_started(name: &str, why: &ApiError) -> ApiError {
    failed(format!("{name} was created, but it did not start: {why}", why = why.message))
}

/// Returns the action of a request's task, and the privilege that is needed to cancel it.
fn action_and_privilege(request: &VmRequest) -> (&'static str, Privilege) {
    match request {
        VmRequest::Backup(restore) if restore.single_disk().is_some() => {
            ("guest.restore", Privilege::GuestModify)
        }
        VmRequest::Relocate(.., RelocationStep::Compare) => {
            ("guest.verify", Privilege::GuestModify)
        }
        VmRequest::Change(..) | VmRequest::Relocate(..) => ("guest.set", Privilege::GuestModify),
        VmRequest::Remove(..) | VmRequest::RemoveKeepingDisks(..) => {
            ("guest.remove", Privilege::GuestModify)
        }
        VmRequest::Clone(..) => ("guest.clone", Privilege::GuestCreate),
        VmRequest::Ownership(_) | VmRequest::Replica(_) => {
            ("guest.take-over", Privilege::GuestRecover)
        }
        VmRequest::Adopt(_) => ("guest.adopt", Privilege::GuestCreate),
        VmRequest::UndoAdoption(_) => ("guest.release", Privilege::GuestModify),
        VmRequest::Backup(
            BackupRequest::Restore(_, RestoreOptions { in_place, .. })
            | BackupRequest::RestoreFrom(_, RestoreOptions { in_place, .. }, _),
        ) => (
            "guest.restore",
            if *in_place { Privilege::GuestModify } else { Privilege::GuestCreate },
        ),
        _ => ("guest.create", Privilege::GuestCreate),
    }
}

fn expected_change(request: &VmRequest) -> Option<(&VmId, ChangeCause)> {
    match request {
        VmRequest::Ownership(OwnershipRequest::TakeOver(order)) => {
            Some((&order.vm.id, ChangeCause::Recovery))
        }
        VmRequest::Replica(ReplicaRequest::Promote(id, _)) => Some((id, ChangeCause::Recovery)),
        VmRequest::Remove(id, ..) | VmRequest::RemoveKeepingDisks(id, ..) => {
            Some((id, ChangeCause::Removal))
        }
        _ => None,
    }
}

pub(super) fn task_subject(id: &VmId) -> String {
    format!("guest/{}/{id}", id.engine())
}

/// Describes a task about the VM with this `name` on `node`.
pub(super) fn vm_task(action: &str, node: &str, id: &VmId, name: &str) -> TaskRecord {
    TaskRecord::new(action, &format!("{node}/{}:{name}", id.engine()), task_subject(id))
}

/// Like [`vm_task`], for a guest of any engine.
pub(super) fn guest_task(action: &str, node: &str, guest: &Guest) -> TaskRecord {
    let Guest { engine, name, .. } = guest;
    let subject = format!("guest/{engine}/{}", guest.key());
    TaskRecord::new(action, &format!("{node}/{engine}:{name}"), subject)
}

/// Returns whether the listed `guest` shows the name, state, autostart and MAC addresses of `vm`.
fn is_listed_as(guest: &Guest, vm: &VmDetails) -> bool {
    let macs = vm.nets.iter().map(|nic| nic.mac.clone()).collect();
    // The list of guests limits the size of each entry, so apply those limits before comparing.
    let expected_macs = Guest { macs, ..guest.clone() }.bounded().macs;
    let is_running = !guest.state.is_off();
    let starts_at_boot = guest.manager.is_some();
    let expects_autostart = vm.onboot && vm.failover.is_none();
    let expected_name = Guest { name: vm.name.clone(), ..guest.clone() }.bounded().name;
    guest.state != State::Starting
        && guest.name == expected_name
        && is_running == vm.running
        && starts_at_boot == expects_autostart
        && guest.macs == expected_macs
}
