//! Handlers that change, remove and adopt a VM.

use peerage_api::Operation as _;
use peerage_api::vms::{
    AdoptVm, ChangeVm, GetVm, RemoveVm, VmChanges, VmDetails, VmId, VmTask, vm_resource,
};
use peerage_guest::vm::VmRequest;
use peerage_guest::vm::snapshot::SnapshotChange;
use peerage_model::access::{Caller, Verb};

use super::AUDIT;
use super::planner::{Planner, network_path, storage_path};
use crate::api::{Agent, ApiResult, Serve, Target};

impl Serve<ChangeVm> for Agent {
    async fn serve(&self, caller: &Caller, request: ChangeVm) -> ApiResult<VmTask> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = ChangeVm { node: other.id.to_string(), ..request };
            return self.ask_upgraded(caller, other, &request).await;
        }
        let vm = self.read_local_vm(caller, &request.uuid).await?;
        let visibility = self.visibility_filter(caller);
        // A template does not start at boot.
        let onboot =
            request.changes.onboot.or((request.changes.template == Some(true)).then_some(false));
        if onboot.is_some_and(|onboot| onboot != vm.onboot) {
            visibility.authorize(Verb::POWER.on(request.resource()))?;
        }
        let ChangeVm { uuid, mut changes, dry_run, .. } = request;
        let mut planner = Planner::for_vm(self, caller, &vm, used_paths(&changes)).await?;
        for disk in &vm.disks {
            match &disk.storage {
                _ if !changes.grow_disks.iter().any(|it| it.disk == disk.name) => {}
                Some(id) => planner.check_disk_storage(id).await?,
                // An adopted disk outside all storages takes the host's own space.
                None => visibility.authorize_use("storage")?,
            }
        }
        changes.iso.iter().try_for_each(|iso| planner.check_image(iso))?;
        let first = vm.disks.first().and_then(|it| it.storage.as_deref());
        planner.place_disks(&mut changes.add_disks, first).await?;
        for nic in &mut changes.add_nets {
            nic.network = planner.resolve_network(&nic.network).await?;
        }
        for change in &mut changes.set_nets {
            change.to.network = planner.resolve_network(&change.to.network).await?;
        }
        let nics =
            changes.add_nets.iter().chain(changes.set_nets.iter().map(|it| &it.to)).collect();
        planner.notes.extend(self.duplicate_mac_warnings(caller, nics, Some(&uuid)).await);
        let request = VmRequest::Change(uuid, Box::new(changes));
        let plan = planner.plan(&request).await?;
        Ok(planner.submit(request, plan, dry_run).await)
    }
}

impl Serve<RemoveVm> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveVm) -> ApiResult<VmTask> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = RemoveVm { node: other.id.to_string(), ..request };
            return self.ask_upgraded(caller, other, &request).await;
        }
        let RemoveVm { uuid, name, keep_disks, dry_run, .. } = request;
        let vm = self.read_local_vm(caller, &uuid).await?;
        let planner = Planner::for_vm(self, caller, &vm, Vec::new()).await?;
        let request = match keep_disks {
            true => VmRequest::RemoveKeepingDisks(uuid, name),
            false => VmRequest::Remove(uuid, name),
        };
        let plan = planner.plan(&request).await?;
        Ok(planner.submit(request, plan, dry_run).await)
    }
}

impl Serve<AdoptVm> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        AdoptVm { uuid, dry_run }: AdoptVm,
    ) -> ApiResult<VmTask> {
        self.visibility_filter(caller)
            .authorize(AUDIT.on(vm_resource(&self.node.name(), &uuid)))?;
        let planner = Planner::new(self, caller, &[storage_path("")]).await?;
        let request = VmRequest::Adopt(uuid);
        let plan = planner.plan(&request).await?;
        Ok(planner.submit(request, plan, dry_run).await)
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
        let planner = Planner::new(self, caller, &[network_path("")]).await?;
        let plan = self.vms.plan_snapshot_change(uuid, change).await?;
        planner.check_new_networks(&plan, Some(&vm)).await
    }

    /// Reads a VM of this node. A rule that hides a VM also forbids every operation on it.
    pub(super) async fn read_local_vm(&self, caller: &Caller, uuid: &VmId) -> ApiResult<VmDetails> {
        let request = GetVm { node: self.id(), uuid: uuid.clone() };
        self.visibility_filter(caller).authorize(request.right())?;
        self.serve(caller, request).await
    }
}

fn used_paths(changes: &VmChanges) -> Vec<String> {
    let disks = changes.add_disks.iter().filter_map(|it| it.storage.as_deref());
    let storages = disks.chain(changes.iso.iter().map(|it| it.storage())).map(storage_path);
    let nets = changes.add_nets.iter().chain(changes.set_nets.iter().map(|it| &it.to));
    storages.chain(nets.map(|it| network_path(&it.network))).collect()
}
