//! The handlers that list and recover the VMs of dead hosts. They run on the node that gets the VM.

use std::time::Duration;

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::cluster::members::MemberState;
use peerage_api::guests::recovery::{
    LEASE_BREAK_TIMEOUT, ListRecoverableVms, OwnerState, RecoverVm, RecoverableVms,
};
use peerage_api::guests::vms::{ImageRef, VmDetails, VmId, VmTask, vm_resource};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_guest::vm::replica::ReplicaRequest;
use peerage_guest::vm::{OwnershipRequest, Takeover, VmRequest};

use super::orphans::{Candidate, DiskSource};
use super::replicas::newer_replica_note;
use crate::api::failure::{failed_error, refused_error};
use crate::api::guests::vms::planner::{ALL_NETWORKS, Planner};
use crate::api::{Agent, Serve, Target, VisibilityFilter};

/// How long a list waits for a storage.
const LIST_TIMEOUT: Duration = Duration::from_secs(8);

impl Serve<ListRecoverableVms> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ListRecoverableVms,
    ) -> ApiResult<RecoverableVms> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = ListRecoverableVms { node: other.id.to_string() };
            return self.ask(caller, other, &request).await;
        }

        let visibility = self.visibility_filter(caller);
        let (mut candidates, problems) = self.find_candidates(&visibility, LIST_TIMEOUT).await?;
        self.add_replica_candidates(&visibility, None, &mut candidates).await?;
        let mut vms = Vec::new();
        for candidate in candidates {
            if candidate.holder.is_none() && candidate.authorize(&visibility).is_ok() {
                vms.push(candidate.listed);
            }
        }
        vms.sort_by_key(|vm| (vm.owner.clone(), vm.name.clone()));
        Ok(RecoverableVms { node: self.node.name(), vms, problems })
    }
}

impl Serve<RecoverVm> for Agent {
    async fn serve(&self, caller: &Caller, request: RecoverVm) -> ApiResult<VmTask> {
        let node = self.resolve_node_id(&request.node)?;
        // The node that gets a forwarded request cannot ask the others.
        let replicas = self.fetch_rival_replicas(caller, &request.uuid).await?;
        let mut task = match self.resolve_target(&request.node)? {
            Target::Here => self.recover_vm_here(caller, request).await?,
            Target::There(other) => {
                let request = RecoverVm { node: other.id.to_string(), ..request };
                self.ask(caller, other, &request).await?
            }
        };
        let visibility = self.visibility_filter(caller);
        task.notes.extend(newer_replica_note(&visibility, &replicas, node, &task.plan));
        Ok(task)
    }
}

impl Agent {
    async fn recover_vm_here(&self, caller: &Caller, request: RecoverVm) -> ApiResult<VmTask> {
        let visibility = self.visibility_filter(caller);
        let (candidate, problems) = self.find_candidate(&visibility, &request.uuid).await?;
        candidate.authorize(&visibility)?;
        let mut planner = Planner::new(self, caller, &[ALL_NETWORKS.to_owned()]).await?;
        planner.set_kind(request.uuid.kind());
        planner.apply_deny_rules_of(&request.uuid);
        if candidate.check_not_denied(&visibility, Privilege::GuestPassthrough).is_err() {
            planner.withhold_devices();
        }
        self.check_owner_is_gone(&candidate, &request)?;
        planner.notes.extend(self.check_not_cut_off(&candidate, &request, &visibility)?);

        let options = request.options.clone();
        let order = match &candidate.source {
            DiskSource::Record { stored, may_be_foreign } => {
                let order =
                    Takeover { vm: stored.clone(), may_be_foreign: *may_be_foreign, options };
                VmRequest::Ownership(OwnershipRequest::TakeOver(Box::new(order)))
            }
            DiskSource::Replica { stale_hosts } => {
                self.plan_promotion(&visibility, &candidate, stale_hosts, &mut planner)?;
                if let Some(problem) = problems.first() {
                    planner.notes.push(format!(
                        "a storage that cannot be read may have the VM's current disks: {problem}"
                    ));
                }
                VmRequest::Replica(ReplicaRequest::Promote(request.uuid.clone(), options))
            }
        };
        let plan = planner.plan(&order).await?;
        check_devices(&planner, &plan).await?;
        let host = candidate.owner.unwrap_or(self.node.id()).to_string();
        let traits = self.vms.traits_of(&request.uuid, &plan.name, &host);
        planner.check_affinity(traits, self.node.id()).await?;
        if request.options.start || plan.onboot {
            let power = Privilege::GuestPower;
            visibility.authorize(power.on(vm_resource(&request.node, &request.uuid)))?;
            candidate.check_not_denied(&visibility, power)?;
        }

        if !request.dry_run {
            // This comes first, so that the VM's deny rules apply here from the start.
            self.vms.link_hosts(&request.uuid, &candidate.former_hosts).await?;
        }
        planner.submit(order, plan, request.dry_run).await
    }

    /// Finds a VM's record or else its replica, and returns the storages' problems too. It waits for a
    /// blocked storage only if no other has the record.
    async fn find_candidate(
        &self,
        visibility: &VisibilityFilter,
        uuid: &VmId,
    ) -> ApiResult<(Candidate, Vec<String>)> {
        let (mut candidates, mut problems) = self.find_candidates(visibility, LIST_TIMEOUT).await?;
        if !problems.is_empty() && candidates.iter().all(|vm| vm.listed.uuid != *uuid) {
            (candidates, problems) = self.find_candidates(visibility, LEASE_BREAK_TIMEOUT).await?;
        }
        self.add_replica_candidates(visibility, Some(uuid), &mut candidates).await?;
        if let Some(found) = candidates.into_iter().find(|vm| vm.listed.uuid == *uuid) {
            return Ok((found, problems));
        }
        match self.replica_elsewhere_error(visibility, uuid).await {
            Some(error) if problems.is_empty() => Err(error),
            Some(error) => Err(error.hint(problems.join("; "))),
            None => Err(self.no_record_error(&problems)),
        }
    }

    fn no_record_error(&self, problems: &[String]) -> ApiError {
        let node = self.node.name();
        if let Some(problem) = problems.first() {
            let message = format!(
                "{node} cannot read every storage, so it is unknown whether it can recover the VM"
            );
            return failed_error(message).hint(problem.clone());
        }
        let message = format!("no storage that you may use on {node} has a record of the VM");
        ApiError::new(ErrorCode::NotFound, message)
            .hint("if its disks were on a local storage, restore it with `peerage guest restore`")
    }

    /// Refuses while any member reaches the owner. SWIM declares a node down only if it answers no
    /// indirect probe, and refutes that through no member.
    fn check_owner_is_gone(&self, candidate: &Candidate, request: &RecoverVm) -> ApiResult<()> {
        let name = &candidate.listed.name;
        let owner = &candidate.listed.owner;
        if let Some(holder) = &candidate.holder {
            return Err(refused_error(format!(
                "{holder} is online and has {name}: move it with `peerage guest migrate \
                 {holder}/{name}`, or see `peerage guest migration list`"
            )));
        }
        if !owner.eq_ignore_ascii_case(&request.owner) {
            let message = format!("the owner of {name} is {owner}: see `peerage guest recover`");
            return Err(refused_error(message));
        }
        if candidate.owner == Some(self.node.id()) {
            return Ok(());
        }

        let is_replica = candidate.listed.replica.is_some();
        match candidate.listed.owner_state {
            // It has answered that it no longer has the VM.
            OwnerState::Online if is_replica => Ok(()),
            OwnerState::Online => Err(refused_error(format!(
                "{owner} owns {name} and is online: recover it on that node, and then migrate it"
            ))),
            OwnerState::Suspect => {
                let message = format!("{owner} has not been declared down yet: try again shortly");
                Err(ApiError::new(ErrorCode::Busy, message))
            }
            _ if request.owner_is_off || request.dry_run => Ok(()),
            _ => {
                let message = if is_replica {
                    format!("{name} may still run on {owner}, and two copies would diverge")
                } else {
                    format!(
                        "{name} may still run on {owner}, and a second copy would destroy its disks"
                    )
                };
                let error = refused_error(message).hint(
                    "a VM with failover moves by itself (see `peerage failover status`); for any other, \
                     make sure that the host is powered off, and confirm that with --owner-is-off",
                );
                Err(error.at("owner_is_off"))
            }
        }
    }

    /// Refuses if the members that this node cannot ask about the owner may be the larger part of
    /// the cluster. Returns a note if there are any such members.
    fn check_not_cut_off(
        &self,
        candidate: &Candidate,
        request: &RecoverVm,
        visibility: &VisibilityFilter,
    ) -> ApiResult<Option<String>> {
        let mut witnesses = self.all_nodes();
        witnesses.retain(|member| Some(member.id) != candidate.owner);
        let unreachable: Vec<_> =
            witnesses.iter().filter(|member| member.state != MemberState::Alive).collect();
        let count = unreachable.len();
        if count == 0 || candidate.owner == Some(self.node.id()) {
            return Ok(None);
        }

        let node = self.node.name();
        let owner = &candidate.listed.owner;
        let may_see_all = unreachable.iter().all(|member| {
            let id = member.id.to_string();
            visibility.is_allowed(Privilege::MemberAudit.on(Resource::Node(&id)))
        });
        let message = if may_see_all {
            let names: Vec<&str> = unreachable.iter().map(|member| member.name.as_str()).collect();
            let names = names.join(", ");
            format!("{node} cannot ask {names} whether {owner} is reachable")
        } else {
            format!("{node} cannot ask {count} of the other members whether they reach {owner}")
        };
        let reaches_majority = 2 * count < witnesses.len();
        if reaches_majority || request.force {
            return Ok(Some(message));
        }
        let error = ApiError::new(ErrorCode::NeedsForce, message)
            .hint("check this node's network; if those members are off too, add --force");
        Err(error.at("force"))
    }
}

/// Checks that the caller may use the VM's storages, networks and CD image.
async fn check_devices(planner: &Planner<'_>, plan: &VmDetails) -> ApiResult<()> {
    for storage in plan.disks.iter().filter_map(|disk| disk.storage.as_deref()) {
        planner.check_disk_storage(storage).await?;
    }
    for image in plan.cd_images().filter_map(|iso| iso.parse::<ImageRef>().ok()) {
        planner.check_image(&image)?;
    }
    planner.check_new_networks(plan, None).await
}
