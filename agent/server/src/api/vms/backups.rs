//! Handlers that make, list, verify, delete and restore backups.

use std::cmp::Reverse;

use futures_util::future::join_all;
use peerage_api::snapshots::AcceptedJob;
use peerage_api::vm_backups::{
    BackUpVm, BackupRef, ListVmBackups, RemoveVmBackup, RestoreVm, VerifyVmBackup, VmBackup,
    VmBackupList,
};
use peerage_api::vms::{VmTask, vm_resource};
use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::{BackupOrder, BackupRequest, StorageUse, VmRequest};
use peerage_model::access::{Caller, Verb, is_allowed_everywhere};

use super::AUDIT;
use super::planner::{Planner, network_path, storage_path};
use crate::api::{Agent, ApiResult, Serve, Target, VisibilityFilter};

impl Serve<BackUpVm> for Agent {
    async fn serve(&self, caller: &Caller, request: BackUpVm) -> ApiResult<AcceptedJob> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = BackUpVm { node: other.id.to_string(), ..request };
            return self.ask_upgraded(caller, other, &request).await;
        }
        let vm = self.read_local_vm(caller, &request.uuid).await?;
        let node = self.node.name();
        let storage = match &self.backup_storages(caller, request.storage).await?[..] {
            [only] => only.clone(),
            [] => return Err(ApiError::new(ErrorCode::Refused, no_storage(&node))),
            several => {
                let message = format!(
                    "{node} has several storages for backups: choose one of {} with --storage",
                    several.join(", ")
                );
                return Err(ApiError::new(ErrorCode::BadRequest, message));
            }
        };
        let order = BackupOrder {
            vm: vm.id,
            storage,
            is_full: request.full,
            freezes: !request.no_freeze,
            job: None,
        };
        self.vms.query_backups(BackupRequest::Create(order.clone())).await?;
        Ok(AcceptedJob {
            node,
            task: self.vms.start_backup(order, &vm.name, self.caller_label(caller)).await,
        })
    }
}

impl Serve<ListVmBackups> for Agent {
    async fn serve(&self, caller: &Caller, request: ListVmBackups) -> ApiResult<VmBackupList> {
        if let Some(Target::There(other)) =
            request.node.as_ref().map(|it| self.resolve_target(it)).transpose()?
        {
            let request = ListVmBackups { node: Some(other.id.to_string()), ..request };
            return self.ask_upgraded(caller, other, &request).await;
        }
        let storages = self.backup_storages(caller, request.storage).await?;
        let node = self.node.name();
        let reports =
            join_all(storages.iter().map(|id| {
                self.vms.query_backups(BackupRequest::List(id.clone(), request.vm.clone()))
            }))
            .await;
        if let Some(Err(error)) = reports.first().filter(|_| reports.iter().all(Result::is_err)) {
            return Err(error.clone());
        }
        let mut backups = Vec::new();
        let mut problems = Vec::from_iter(storages.is_empty().then(|| no_storage(&node)));
        for (id, report) in storages.iter().zip(reports) {
            match report {
                Ok(report) => {
                    problems.extend(report.is_partial.then(|| format!("not all backups on {id} are listed: ask for one VM, by its name or UUID")));
                    backups.extend(report.backups);
                }
                Err(error) => problems.push(format!("{id}: {}", error.message)),
            }
        }
        let visibility = self.visibility_filter(caller);
        backups.retain(|it| visibility.may_use_backup(it, Verb::GUEST_BACKUP));
        backups.sort_by_cached_key(|it| (it.name.clone(), Reverse(it.id.backup.clone())));
        Ok(VmBackupList { node, storages, backups, problems })
    }
}

impl Serve<VerifyVmBackup> for Agent {
    async fn serve(&self, caller: &Caller, request: VerifyVmBackup) -> ApiResult<AcceptedJob> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = VerifyVmBackup { node: other.id.to_string(), ..request };
            return self.ask_upgraded(caller, other, &request).await;
        }
        let VerifyVmBackup { storage, uuid, backup, .. } = request;
        let backup = self.find_backup(caller, BackupRef { storage, uuid, backup }).await?;
        self.verify_or_remove(caller, backup, true).await
    }
}

impl Serve<RemoveVmBackup> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveVmBackup) -> ApiResult<AcceptedJob> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = RemoveVmBackup { node: other.id.to_string(), ..request };
            return self.ask_upgraded(caller, other, &request).await;
        }
        let RemoveVmBackup { storage, uuid, backup, .. } = request;
        let backup = self.find_backup(caller, BackupRef { storage, uuid, backup }).await?;
        if !self.visibility_filter(caller).may_use_backup(&backup, Verb::GUEST_MODIFY) {
            return Err(ApiError::new(
                ErrorCode::Forbidden,
                "deleting a backup needs the privilege guest.modify on its VM",
            ));
        }
        self.vms.query_backups(BackupRequest::Remove(backup.id.clone())).await?;
        self.verify_or_remove(caller, backup, false).await
    }
}

impl Serve<RestoreVm> for Agent {
    async fn serve(&self, caller: &Caller, request: RestoreVm) -> ApiResult<VmTask> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = RestoreVm { node: other.id.to_string(), ..request };
            return self.ask_upgraded(caller, other, &request).await;
        }
        let RestoreVm { node, storage, uuid, backup, mut options, dry_run } = request;
        let visibility = self.visibility_filter(caller);
        let is_in_place = options.in_place;
        if is_in_place {
            let mut verbs =
                [AUDIT, Verb::GUEST_MODIFY].into_iter().chain(options.start.then_some(Verb::POWER));
            verbs.try_for_each(|verb| visibility.authorize(verb.on(vm_resource(&node, &uuid))))?;
        } else {
            visibility.authorize_new_vm(&node, options.start)?;
        }
        let id = self.find_backup(caller, BackupRef { storage, uuid, backup }).await?.id;
        let planner = Planner::new(self, caller, &[storage_path(""), network_path("")])
            .await?
            .reading(&id.storage);
        if let Some(storage) = &options.storage {
            planner.check_disk_storage(storage).await?;
        }
        if let Some(network) = options.network.as_mut().filter(|it| *it != "none") {
            *network = planner.resolve_network(network).await?;
        }
        let request = VmRequest::Backup(BackupRequest::Restore(id, options));
        let plan = planner.plan(&request).await?;
        // The backup decides on the other storages and networks. The VM keeps what it has.
        let mut vm = None;
        if is_in_place {
            vm = Some(self.read_local_vm(caller, &plan.id).await?);
        } else if let Ok(name) = plan.name.parse() {
            self.check_vm_name(caller, &name).await?;
        }
        for disk in &plan.disks {
            if vm.iter().flat_map(|it| &it.disks).all(|it| it.storage != disk.storage) {
                planner.check_disk_storage(disk.storage.as_deref().unwrap_or_default()).await?;
            }
        }
        planner.check_new_networks(&plan, vm.as_ref()).await?;
        Ok(planner.submit(request, plan, dry_run).await)
    }
}

impl Agent {
    /// Returns the storage that is named, or else those for backups on this node that the caller
    /// may use.
    async fn backup_storages(
        &self,
        caller: &Caller,
        named: Option<String>,
    ) -> ApiResult<Vec<String>> {
        let visibility = self.visibility_filter(caller);
        if let Some(id) = named {
            return visibility.authorize_use(&storage_path(&id)).map(|()| vec![id]);
        }
        let mut all = self.vms.settings().await?.context_with(|_| true).storages;
        all.retain(|it| {
            it.check_use(StorageUse::Backups).is_ok()
                && visibility.authorize_use(&storage_path(&it.id)).is_ok()
        });
        Ok(all.into_iter().map(|it| it.id).collect())
    }

    /// Returns a backup on this node, if the caller may see it.
    async fn find_backup(&self, caller: &Caller, id: BackupRef) -> ApiResult<VmBackup> {
        let visibility = self.visibility_filter(caller);
        visibility.authorize_use(&storage_path(&id.storage))?;
        let all = self
            .vms
            .query_backups(BackupRequest::List(id.storage.clone(), Some(id.uuid.to_string())))
            .await?
            .backups;
        all.into_iter()
            .find(|it| it.id == id && visibility.may_use_backup(it, Verb::GUEST_BACKUP))
            .ok_or_else(|| {
                ApiError::new(
                    ErrorCode::NotFound,
                    format!(
                        "there is no backup {name}: see `peerage guest backup list`",
                        name = id
                    ),
                )
            })
    }

    async fn verify_or_remove(
        &self,
        caller: &Caller,
        backup: VmBackup,
        verifies: bool,
    ) -> ApiResult<AcceptedJob> {
        // The task is on this node, and the caller must be able to follow it.
        self.visibility_filter(caller)
            .authorize(Verb::GUEST_BACKUP.on(vm_resource(&self.id(), &backup.id.uuid)))?;
        let task =
            self.vms.verify_or_remove_backup(backup, verifies, &self.caller_label(caller)).await;
        Ok(AcceptedJob { node: self.node.name(), task })
    }
}

impl VisibilityFilter {
    /// Returns whether the caller sees a backup's VM and has a privilege on it, on the node that made
    /// the backup. If that is not a member, no rule can name the VM, and only all of `/` will do.
    fn may_use_backup(&self, VmBackup { id, origin, .. }: &VmBackup, verb: Verb) -> bool {
        let is_member = origin.node_id.parse().is_ok_and(|it| self.policy.roster.is_current(&it));
        [AUDIT, verb].into_iter().all(|verb| match is_member {
            true => self.authorize(verb.on(vm_resource(&origin.node_id, &id.uuid))).is_ok(),
            false => is_allowed_everywhere(&self.policy, &self.caller, verb),
        })
    }
}

fn no_storage(node: &str) -> String {
    format!("{node} has no storage for backups that you may use: one needs the content type backup")
}
