//! The handler that restores a backup, as a new VM, in place over the original VM, or as one more disk
//! of a VM.

use std::collections::BTreeSet;

use peerage_access_proto::{Caller, Privilege};
use peerage_api::ApiResult;
use peerage_api::guests::backups::{BackupRef, RestoreVm};
use peerage_api::guests::vms::{VmTask, vm_resource};
use peerage_guest::vm::{BackupRequest, VmRequest};
use peerage_types::id::{NodeId, PoolId};

use crate::api::failure::bad_request;
use crate::api::guests::vms::AUDIT;
use crate::api::guests::vms::new_vm_pool::NewVm;
use crate::api::guests::vms::planner::{ALL_NETWORKS, ALL_STORAGES, Planner};
use crate::api::{Agent, Serve, Target, VisibilityFilter};

impl Serve<RestoreVm> for Agent {
    async fn serve(&self, caller: &Caller, request: RestoreVm) -> ApiResult<VmTask> {
        let sender = self.resolve_sender(&request)?;
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let stored_on = sender.map(|id| id.to_string());
            let request = RestoreVm { node: other.id.to_string(), stored_on, ..request };
            return self.ask(caller, other, &request).await;
        }

        let visibility = self.visibility_filter(caller);
        let mut pool = authorize_restore(&visibility, &request)?;

        let RestoreVm { storage, uuid, backup, mut options, dry_run, .. } = request.clone();
        let is_in_place = options.in_place;
        let vm_for_disk = options.disk.as_ref().map(|disk| disk.to.clone());
        let backup = self.find_backup(caller, sender, BackupRef { storage, uuid, backup }).await?;
        let backup_id = backup.id.clone();
        let sections = [ALL_STORAGES.to_owned(), ALL_NETWORKS.to_owned()];
        let mut planner =
            Planner::new(self, caller, &sections).await?.with_source_storage(&backup_id.storage);
        planner.set_kind(backup_id.uuid.kind());
        planner.apply_deny_rules_of(&backup_id.uuid);
        // The pool that the guest returns to gives the caller no right to start it.
        let authorized_pool = pool.map(|id| id.to_string()).unwrap_or_default();
        if !is_in_place && vm_for_disk.is_none() {
            self.plan_identity(&visibility, &request, &backup, &mut pool, &mut planner).await?;
        }
        planner.join_pool(pool);
        if let Some(storage) = &options.storage {
            planner.check_disk_storage(storage).await?;
        }
        // The network `none` leaves the network cards out.
        if let Some(network) = &mut options.network
            && network.as_str() != "none"
        {
            *network = planner.resolve_network(network).await?;
        }

        // A dry run yields the plan: the VM as it would be after the restore.
        let request = VmRequest::Backup(match sender {
            Some(peer) => BackupRequest::RestoreFrom(backup_id, options, peer.to_string()),
            None => BackupRequest::Restore(backup_id, options),
        });
        let plan = planner.plan(&request).await?;

        // The new disk takes space, also on a storage that the VM already uses.
        if let Some(id) = &vm_for_disk {
            let vm = self.read_local_vm(caller, id).await?;
            for disk in &plan.disks {
                if vm.disks.iter().all(|old| old.name != disk.name) {
                    planner.check_disk_storage(disk.storage.as_deref().unwrap_or_default()).await?;
                }
            }
            return planner.submit(request, plan, dry_run).await;
        }

        let original = if is_in_place {
            Some(self.read_local_vm(caller, &plan.id).await?)
        } else {
            // Only a new VM needs an unused name.
            self.check_vm_name(caller, &plan.name).await?;
            let mut traits = self.vms.traits_of(&plan.id, &plan.name, &backup.origin.node_id);
            if let Some(restoration) =
                planner.restoration.as_ref().filter(|_| plan.id == backup.id.uuid)
            {
                traits.tags.extend(restoration.saved.tags.iter().cloned());
            }
            planner.check_affinity(traits, self.node.id()).await?;
            if plan.onboot && plan.id == backup.id.uuid {
                let pool = Some(authorized_pool.as_str());
                let vm = NewVm { kind: plan.id.kind(), node: &self.id(), pool, starts: true };
                visibility.place_new_vm(vm, None).map_err(|error| {
                    error.hint("the guest starts at boot; --copy restores a copy that does not")
                })?;
            }
            None
        };

        // Storages and networks that the options leave open come from the backup, so only the plan
        // names them. Those that the original VM already uses need no check.
        let old_disks = original.as_ref().map(|vm| vm.disks.as_slice()).unwrap_or_default();
        for disk in &plan.disks {
            if old_disks.iter().all(|old| old.storage != disk.storage) {
                planner.check_disk_storage(disk.storage.as_deref().unwrap_or_default()).await?;
            }
        }
        planner.check_new_networks(&plan, original.as_ref()).await?;
        planner.submit(request, plan, dry_run).await
    }
}

impl Agent {
    /// Returns the node that must send the backup, unless the restoring node has the backup itself.
    fn resolve_sender(&self, request: &RestoreVm) -> ApiResult<Option<NodeId>> {
        let Some(stored_on) = &request.stored_on else { return Ok(None) };
        let sender = self.resolve_node_id(stored_on)?;
        let receiver = self.resolve_node_id(&request.node)?;
        Ok((sender != receiver).then_some(sender))
    }
}

/// Checks the privileges to overwrite the original VM, to add a disk to a VM, or to create a new one.
/// Returns the pool of a new one.
fn authorize_restore(
    visibility: &VisibilityFilter,
    request: &RestoreVm,
) -> ApiResult<Option<PoolId>> {
    let changes_guest = request.options.in_place || request.options.disk.is_some();
    if request.copy && (changes_guest || request.owner_is_off) {
        let message = "--copy cannot be combined with --in-place, --disk or --owner-is-off";
        return Err(bad_request(message).at("copy"));
    }
    if let Some(disk) = &request.options.disk {
        let vm = vm_resource(&request.node, &disk.to);
        visibility.authorize(AUDIT.on(vm))?;
        visibility.authorize(Privilege::GuestModify.on(vm))?;
        return Ok(None);
    }
    if !request.options.in_place {
        let original_pool = pool_of_original(visibility, request).map(|id| id.to_string());
        let pool = request.pool.as_deref().or(original_pool.as_deref());
        let starts = request.options.start;
        let kind = request.uuid.kind();
        return visibility.place_new_vm(NewVm { kind, node: &request.node, pool, starts }, None);
    }
    if request.pool.is_some() {
        let message = "a guest that is restored in place stays in its pool: leave out --pool";
        return Err(bad_request(message).at("pool"));
    }
    let vm = vm_resource(&request.node, &request.uuid);
    visibility.authorize(AUDIT.on(vm))?;
    visibility.authorize(Privilege::GuestModify.on(vm))?;
    if request.options.start {
        visibility.authorize(Privilege::GuestPower.on(vm))?;
    }
    Ok(None)
}

/// Returns the pool of the VM whose backup is restored, if the caller may create VMs in it. That VM
/// may be on any node, even on one that was removed.
fn pool_of_original(visibility: &VisibilityFilter, request: &RestoreVm) -> Option<PoolId> {
    let uuid = request.uuid.as_str();
    let nodes = visibility.policy.access.pools().nodes_with(request.uuid.engine(), uuid);
    let pools: BTreeSet<_> =
        nodes.map(|node| visibility.pool_of_vm(&node.to_string(), uuid)).collect();
    // Unrelated VMs can have the same UUID, so all nodes must agree on one pool.
    let [Some(id)] = Vec::from_iter(pools)[..] else { return None };
    let permitted = visibility.pools_for_new_vms(&request.node, request.uuid.kind());
    permitted.iter().any(|pool| pool.id == id).then_some(id)
}
