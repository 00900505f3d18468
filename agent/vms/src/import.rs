//! The job that imports a VM, and gives it the tags, pool and permissions of its original.
//!
//! Deny rules are written before the VM exists, so that nobody reaches it who could not reach the
//! original. Grants and tags follow the VM, so that a failed import leaves none.

use std::collections::BTreeSet;

use peerage_access_proto::{AuditStamp, Privilege, Subject, inherited_grants};
use peerage_api::ApiError;
use peerage_crdt::Actor;
use peerage_firewall::Rule;
use peerage_guest::vm::import::{ImportOrder, ImportRequest};
use peerage_guest::vm::{VmContext, VmDetails, VmId, VmOutcome, VmRequest, VmResult};
use peerage_inventory::imports::reservations::ImportReservation;
use peerage_jobs::{Completion, JobContext, JobSpec, JobWaiter};
use peerage_monitor_proto::tasks::warning_line;
use peerage_types::id::{GrantId, NodeId, PoolId};

use super::Vms;
use super::identity::{commit_edits, guest_key};
use super::job::{CANCEL_EFFECT, vm_task};
use super::quota::allocation_of;
use super::worker::{failed, into_vm};

/// An import that has been authorized and planned.
pub struct ImportJob {
    /// The order for the worker.
    pub order: ImportOrder,
    /// The worker's context.
    pub context: VmContext,
    /// The result of its dry run.
    pub plan: VmDetails,
    /// The warnings of the plan that the worker does not repeat.
    pub warnings: Vec<String>,
    /// What the VM gets besides its hardware.
    pub inheritance: Inheritance,
    /// Who has asked for it.
    pub user: String,
}

/// What an imported VM gets in the replica.
#[derive(Debug, Clone, Default)]
pub struct Inheritance {
    /// Its tags, which are valid.
    pub tags: Vec<String>,
    /// The VMID of its original.
    pub vmid: u32,
    /// The original's node, and then its other hosts. Empty if it is unknown.
    pub hosts: Vec<NodeId>,
    /// Whether it gets the original's grants. A second copy gets only the deny rules.
    pub gets_grants: bool,
    /// The pool that it joins.
    pub pool: Option<PoolId>,
    /// The pools whose deny rules apply to the original. They apply to a copy that joins no pool too.
    pub original_pools: BTreeSet<PoolId>,
    /// The rules of its firewall.
    pub firewall: Vec<Rule>,
}

impl Inheritance {
    /// Returns the pool that the VM becomes a member of. A second copy joins none.
    pub fn joined_pool(&self) -> Option<PoolId> {
        self.pool.filter(|_| self.gets_grants)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum InheritedPart {
    DenyRules,
    All,
}

impl Vms {
    /// Starts the job. `run` carries out the worker's request.
    pub fn start_import<F: Future<Output = Result<VmOutcome, ApiError>> + Send + 'static>(
        &self,
        import: ImportJob,
        run: impl FnOnce(VmRequest, VmContext, JobContext) -> F,
    ) -> JobWaiter<VmResult> {
        let ImportJob { order, context, plan, warnings, inheritance, user } = import;
        let task = vm_task("guest.import", &context.node, &plan.id, &plan.name).by(&user);
        let spec = JobSpec::cancellable(task, Privilege::GuestCreate, CANCEL_EFFECT);

        let vms = self.clone();
        self.0.guests.jobs().start(spec, |job| {
            for difference in &plan.differences {
                job.print(&difference.to_string());
            }
            for warning in &warnings {
                job.report(&warning_line(warning));
            }
            let reservation = ImportReservation {
                node: self.0.node.id(),
                task: job.id().to_owned(),
                uuid: plan.id.to_string(),
                macs: plan.nets.iter().map(|nic| nic.mac.clone()).collect(),
                tags: inheritance.tags.clone(),
            };
            let request = VmRequest::Import(ImportRequest::Create(order.into()));
            let work = run(request.clone(), context, job.clone());
            async move {
                let is_dry_run = false;
                let claim =
                    vms.admit(&request, &plan, inheritance.joined_pool(), is_dry_run).await?;
                let task = reservation.task.clone();
                vms.reserve(reservation).await?;
                let vmid = peerage_inventory::vmids::from_tags(&inheritance.tags);
                let vmid = vms.keep_vmid(&plan.id, vmid, &job).await;
                let imported = vms.import(&plan.id, inheritance, work).await;
                if let Ok(vm) = &imported {
                    vms.record_size(&vm.id, Some(allocation_of(vm)), claim).await;
                }
                drop(vmid);
                vms.sync_vmids().await;
                vms.release_reservations(Some(task)).await;

                let vm = imported?;
                vms.announce_to_firewall(&vm, &job).await;
                let summary = format!("the VM {name} was imported", name = vm.name);
                Ok(Completion::ok(summary, VmResult::from(vm)).stored())
            }
        })
    }

    /// Returns once this node lists the VM that `work` creates.
    async fn import(
        &self,
        id: &VmId,
        inheritance: Inheritance,
        work: impl Future<Output = Result<VmOutcome, ApiError>>,
    ) -> Result<VmDetails, ApiError> {
        self.inherit(id, inheritance.clone(), InheritedPart::DenyRules).await?;
        let vm = into_vm(work.await?)?;
        self.inherit_rules(id, id, inheritance.firewall.clone()).await?;
        self.inherit(id, inheritance, InheritedPart::All).await.map_err(|error| {
            error.hint(
                "the VM was imported: add its permissions and tags yourself, or remove it and \
                 import it again",
            )
        })?;

        self.0.health.request_check();
        self.wait_until_listed_as(id, &vm).await;
        Ok(vm)
    }

    /// Writes a part of what the VM inherits to the replica.
    async fn inherit(
        &self,
        id: &VmId,
        inheritance: Inheritance,
        part: InheritedPart,
    ) -> Result<(), ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        let stamp = AuditStamp {
            by: membership.me,
            actor: Actor::agent(),
            at_ms: self.0.node.now().wall_ms,
        };
        let guest = guest_key(id);
        let written = commit_edits(&membership, move |_, views| {
            let Inheritance { tags, vmid, hosts, gets_grants, pool, original_pools, .. } =
                &inheritance;
            let access = &views.access;
            let inherits_grants = part == InheritedPart::All && *gets_grants;
            let mut edits = Vec::new();
            for grant in inherited_grants(access, hosts, *vmid, stamp.by, &guest.key, stamp.at_ms) {
                if grant.forbid || inherits_grants {
                    let path = Subject::Grant(GrantId(rand::random())).path();
                    edits.push((path, grant.create_edit(&stamp)));
                }
            }
            if inherits_grants && pool.is_some() {
                edits.extend(access.move_guest_edits(stamp.by, &guest, *pool));
            } else {
                edits.extend(access.deny_through_pool_edits(stamp.by, &guest, original_pools));
            }
            if part == InheritedPart::All
                && let Ok(edit) = views.labels.tag_edit(&stamp.by, Some(&guest), (tags, &[]))
            {
                edits.extend(edit);
            }
            edits
        });
        written
            .await
            .map_err(|why| failed(format!("the VM's permissions and tags cannot be saved: {why}")))
    }
}
