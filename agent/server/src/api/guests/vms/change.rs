//! Handlers that change, remove and adopt a VM.
//!
//! Each runs on the VM's node. It authorizes the request, gets a plan of the resulting VM from a
//! dry run, and starts the job. To adopt is to take over a libvirt VM that peerage did not create.

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::guests::vms::{
    AdoptVm, ChangeVm, GetVm, ImageRef, NicOptions, RemoveVm, VmChanges, VmDetails, VmId, VmTask,
    vm_resource,
};
use peerage_api::{ApiResult, Operation as _};
use peerage_guest::vm::VmRequest;
use peerage_guest::vm::snapshot::SnapshotChange;

use super::AUDIT;
use super::planner::{ALL_NETWORKS, ALL_STORAGES, Planner, network_path, storage_path};
use crate::api::{Agent, Serve, Target, VisibilityFilter};

impl Serve<ChangeVm> for Agent {
    async fn serve(&self, caller: &Caller, request: ChangeVm) -> ApiResult<VmTask> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            if request.changes.changes_firewall() {
                self.check_has_firewall(other.id)?;
            }
            let request = ChangeVm { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let vm = self.read_local_vm(caller, &request.uuid).await?;
        let visibility = self.visibility_filter(caller);
        authorize_changes(&visibility, &self.id(), &vm, &request)?;

        let ChangeVm { uuid, mut changes, dry_run, .. } = request;
        let vmid = changes.vmid.take();
        let mut planner = Planner::for_vm(self, caller, &vm, used_paths(&changes)).await?;
        check_growing_disks(&planner, &visibility, &vm, &changes).await?;
        resolve_devices(&mut planner, &vm, &mut changes).await?;
        if let Some(name) = &changes.name {
            planner.warnings.extend(self.check_rename(caller, &vm, name).await?);
        }
        let nics = added_and_changed_nics(&changes);
        planner.notes.extend(self.duplicate_mac_warnings(caller, nics, Some(&uuid)).await);

        if let Some(nodes) = &mut changes.preferred_nodes {
            *nodes = self.preferred_ids(nodes)?;
        }
        let turns_failover_on = changes.failover == Some(true) && uuid.capabilities().has_failover;
        if turns_failover_on {
            // It would take the lease from the guest that has replaced it.
            self.vms.check_not_stale(&uuid)?;
            self.vms.add_failover_facts(&mut planner.context).await?;
        }

        let images: Vec<ImageRef> = changes.drive_images().cloned().collect();
        let reverts = changes.revert;
        let request = VmRequest::Change(uuid, Box::new(changes));
        let plan = planner.plan_with_images(&request, &images).await?;
        // Only the plan shows the networks that a revert returns to.
        if reverts {
            planner.check_new_networks(&plan, Some(&vm)).await?;
        }
        let (request, plan) = self.add_default_dns(&mut planner, request, plan).await?;
        if turns_failover_on {
            if let Some(replica) = plan.failover.as_ref().and_then(|policy| policy.replica.as_ref())
            {
                visibility.authorize_use(&storage_path(&replica.lease_storage))?;
            }
            planner.warnings.extend(self.failover_warnings(caller, &plan).await?);
        }
        if let Some(vmid) = vmid {
            // A change that a quota refuses must not renumber the guest.
            let only_checks = true;
            self.vms.admit(&request, &plan, None, only_checks).await?;
            self.renumber(caller, &vm.id, vmid, dry_run).await?;
        }
        planner.submit(request, self.with_preferred_names(plan), dry_run).await
    }
}

impl Serve<RemoveVm> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveVm) -> ApiResult<VmTask> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = RemoveVm { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let RemoveVm { uuid, name, keep_disks, dry_run, .. } = request;
        let vm = self.read_local_vm(caller, &uuid).await?;
        let planner = Planner::for_vm(self, caller, &vm, Vec::new()).await?;
        let request = if keep_disks {
            VmRequest::RemoveKeepingDisks(uuid, name)
        } else {
            VmRequest::Remove(uuid, name)
        };
        let plan = planner.plan(&request).await.map_err(|mut error| {
            // The error can name a linked clone.
            error.message = self.visibility_filter(caller).redact_vms(&error.message, &self.id());
            error
        })?;
        planner.submit(request, plan, dry_run).await
    }
}

impl Serve<AdoptVm> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        AdoptVm { uuid, undo, dry_run }: AdoptVm,
    ) -> ApiResult<VmTask> {
        let visibility = self.visibility_filter(caller);
        let node = self.node.name();
        visibility.authorize(AUDIT.on(vm_resource(&node, &uuid)))?;
        if undo {
            visibility.authorize(Privilege::GuestModify.on(vm_resource(&node, &uuid)))?;
        }

        let planner = Planner::new(self, caller, &[ALL_STORAGES.to_owned()]).await?;
        let request = if undo { VmRequest::UndoAdoption(uuid) } else { VmRequest::Adopt(uuid) };
        let plan = planner.plan(&request).await?;
        planner.submit(request, plan, dry_run).await
    }
}

impl Agent {
    /// Checks that the caller may use the networks to which a rollback would return a VM.
    pub(in crate::api) async fn check_rollback(
        &self,
        caller: &Caller,
        uuid: VmId,
        change: SnapshotChange,
    ) -> ApiResult<()> {
        let vm = self.read_local_vm(caller, &uuid).await?;
        let planner = Planner::new(self, caller, &[ALL_NETWORKS.to_owned()]).await?;
        let plan = self.vms.plan_snapshot_change(uuid, change).await?;
        planner.check_new_networks(&plan, Some(&vm)).await
    }

    /// Checks that the caller may see a VM of this node, and reads it. Handlers call this before
    /// they act on it, so that an access rule that hides a VM also forbids every operation on it.
    pub(super) async fn read_local_vm(&self, caller: &Caller, uuid: &VmId) -> ApiResult<VmDetails> {
        let request = GetVm { node: self.id(), uuid: uuid.clone() };
        self.visibility_filter(caller).authorize(request.requirement())?;
        self.serve(caller, request).await
    }
}

/// Checks the privileges that some changes need besides `guest.modify`.
fn authorize_changes(
    visibility: &VisibilityFilter,
    node: &str,
    vm: &VmDetails,
    request: &ChangeVm,
) -> ApiResult<()> {
    // Whether a VM starts at boot is up to those who may start and stop it.
    if onboot_after(vm, &request.changes) != vm.onboot {
        visibility.authorize(Privilege::GuestPower.on(request.resource()))?;
    }
    // A delay holds up the other VMs of the node.
    if request.changes.startup.is_some_and(|startup| startup != vm.startup) {
        visibility.authorize(Privilege::GuestPower.on(Resource::ThisNode))?;
    }
    // Failover can reset the host, and uses the memory of other nodes.
    if request.changes.changes_failover() {
        visibility.authorize(Privilege::GuestRecover.on(Resource::ThisNode))?;
    }
    if !request.changes.add_devices.is_empty() || !request.changes.add_mounts.is_empty() {
        visibility.authorize_passthrough(node, request.uuid.as_str())?;
    }
    // Either lets the guest pass for those of other teams.
    let switches = request.changes.applied_to(vm.firewall);
    if (switches.router && !vm.firewall.router) || request.changes.anti_spoofing == Some(false) {
        visibility.authorize(Privilege::DataCenterModify.on(Resource::Root))?;
    }
    // A new login gives root in the guest, as the console does.
    if request.changes.changes_login() {
        visibility.authorize(Privilege::GuestConsole.on(request.resource()))?;
    }
    Ok(())
}

/// Returns whether the VM will start at boot once the changes are applied.
fn onboot_after(vm: &VmDetails, changes: &VmChanges) -> bool {
    match changes.onboot {
        Some(onboot) => onboot,
        // A template does not start at boot.
        None if changes.template == Some(true) => false,
        None => vm.onboot,
    }
}

/// Checks that the caller may take more space wherever a disk grows.
async fn check_growing_disks(
    planner: &Planner<'_>,
    visibility: &VisibilityFilter,
    vm: &VmDetails,
    changes: &VmChanges,
) -> ApiResult<()> {
    for disk in &vm.disks {
        let grows = changes.grow_disks.iter().any(|growth| growth.disk == disk.name);
        if !grows {
            continue;
        }
        match &disk.storage {
            Some(id) => planner.check_disk_storage(id).await?,
            // An adopted disk outside all storages takes the host's own space. That needs
            // the right to use the whole section of storages.
            None => visibility.authorize_use("storage")?,
        }
    }
    Ok(())
}

/// Checks the new image, disks and networks. Fills in default storages, and replaces the name of
/// each network by that of its bridge.
async fn resolve_devices(
    planner: &mut Planner<'_>,
    vm: &VmDetails,
    changes: &mut VmChanges,
) -> ApiResult<()> {
    for iso in changes.drive_images() {
        planner.check_image(iso)?;
    }
    let preferred_storage = vm.disks.first().and_then(|disk| disk.storage.as_deref());
    planner.place_disks(&mut changes.add_disks, preferred_storage).await?;
    for request in &changes.move_disks {
        planner.check_disk_storage(&request.storage).await?;
    }

    for nic in &mut changes.add_nets {
        nic.network = planner.resolve_network(&nic.network).await?;
    }
    for change in &mut changes.set_nets {
        change.to.network = planner.resolve_network(&change.to.network).await?;
    }
    Ok(())
}

/// Returns the paths of the storages and networks that the changes name.
fn used_paths(changes: &VmChanges) -> Vec<String> {
    let added = changes.add_disks.iter().filter_map(|disk| disk.storage.as_deref());
    let mut paths: Vec<String> = added.map(storage_path).collect();
    paths.extend(changes.move_disks.iter().map(|request| storage_path(&request.storage)));
    paths.extend(changes.drive_images().map(|iso| storage_path(iso.storage())));
    paths.extend(added_and_changed_nics(changes).iter().map(|nic| network_path(&nic.network)));
    paths
}

fn added_and_changed_nics(changes: &VmChanges) -> Vec<&NicOptions> {
    let changed = changes.set_nets.iter().map(|change| &change.to);
    changes.add_nets.iter().chain(changed).collect()
}
