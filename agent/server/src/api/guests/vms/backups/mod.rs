//! Handlers that make, list, verify and delete the backups of VMs.
//!
//! Each forwards its request to the node that it names, where a worker process reads the storage.

mod coverage;
pub(crate) mod files;
mod job_changes;
pub(super) mod job_pools;
mod jobs;
pub(crate) mod moved;
mod recheck;
mod restore;
mod restore_all;
pub(super) mod restored_identity;
mod search;

use std::cmp::Reverse;

use futures_util::future::join_all;
use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::guests::backups::{
    BackUpVm, BackupRef, ListVmBackups, RemoveVmBackup, VerifyVmBackup, VmBackup, VmBackupList,
};
use peerage_api::guests::snapshots::AcceptedJob;
use peerage_api::guests::vms::vm_resource;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_guest::vm::{BackupOrder, BackupReport, BackupRequest, StorageUse};
use peerage_types::id::NodeId;

use super::AUDIT;
use super::planner::storage_path;
use crate::api::failure::{bad_request, refused_error};
use crate::api::{Agent, Serve, Target, VisibilityFilter};

const WITHHELD_STORAGE: &str = "a storage for backups was not read, because you lack settings.use \
                                on it; the role ResourceUser includes it";

/// What a task does to a stored backup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BackupAction {
    Verify,
    Remove,
}

impl Serve<BackUpVm> for Agent {
    async fn serve(&self, caller: &Caller, request: BackUpVm) -> ApiResult<AcceptedJob> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = BackUpVm { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let vm = self.read_local_vm(caller, &request.uuid).await?;
        let node = self.node.name();
        let storages = self.backup_storages(caller, request.storage).await?;
        if storages.is_empty() && self.has_withheld_backup_storage(caller).await? {
            let message = format!(
                "a backup needs settings.use on its storage, which you have on no storage for \
                 backups of {node}; the role ResourceUser includes it"
            );
            return Err(refused_error(message));
        }
        let storage = only_storage(&node, &storages)?;

        let named = request.stored_on.map(|node| self.resolve_node_id(&node)).transpose();
        let named = named.map_err(|error| error.at("stored_on"))?;
        let holder =
            self.vms.backup_holder(&self.vms.settings().await?, &storage, named.as_slice())?;
        let order = BackupOrder {
            stored_on: holder.map(|node| node.to_string()),
            vm: vm.id,
            storage,
            is_full: request.full,
            freezes: !request.no_freeze,
            identity: None,
            job: None,
        };
        self.vms.check_not_stale(&order.vm)?;
        // A dry run, so that an order that is refused starts no task.
        self.vms.query_backups(BackupRequest::Create(order.clone())).await?;
        let task = self.vms.start_backup(order, &vm.name, self.caller_label(caller)).await;
        Ok(AcceptedJob { node, task })
    }
}

impl Serve<ListVmBackups> for Agent {
    async fn serve(&self, caller: &Caller, request: ListVmBackups) -> ApiResult<VmBackupList> {
        let mut list = if request.all_nodes {
            self.search_backups(caller, request).await?
        } else {
            self.list_backups_of_node(caller, request).await?
        };
        list.backups
            .sort_by_cached_key(|backup| (backup.name.clone(), Reverse(backup.id.backup.clone())));
        Ok(list)
    }
}

impl Agent {
    /// Lists the backups on the storages of the node that the request names.
    pub(super) async fn list_backups_of_node(
        &self,
        caller: &Caller,
        request: ListVmBackups,
    ) -> ApiResult<VmBackupList> {
        if let Some(node) = &request.node
            && let Target::There(other) = self.resolve_target(node)?
        {
            let request = ListVmBackups { node: Some(other.id.to_string()), ..request };
            return self.ask(caller, other, &request).await;
        }

        let lists_all = request.storage.is_none();
        let storages = self.backup_storages(caller, request.storage).await?;
        let node = self.node.name();
        let queries = storages.iter().map(|id| BackupRequest::List(id.clone(), request.vm.clone()));
        let reports = join_all(queries.map(|query| self.vms.query_backups(query))).await;
        // The request fails only if no storage can be read.
        if reports.iter().all(Result::is_err)
            && let Some(Err(error)) = reports.first()
        {
            return Err(error.clone());
        }

        let mut list = merge_reports(node, storages, reports);
        let visibility = self.visibility_filter(caller);
        list.backups.retain(|backup| visibility.may_use_backup(backup, Privilege::GuestBackup));
        // It has permissions, which the caller may not be allowed to read.
        for backup in &mut list.backups {
            backup.identity = None;
        }
        // An empty list must not suggest that there are no backups.
        if lists_all && list.backups.is_empty() && self.has_withheld_backup_storage(caller).await? {
            if list.storages.is_empty() {
                list.problems.clear();
            }
            list.problems.push(WITHHELD_STORAGE.to_owned());
        }
        Ok(list)
    }
}

impl Serve<VerifyVmBackup> for Agent {
    async fn serve(&self, caller: &Caller, request: VerifyVmBackup) -> ApiResult<AcceptedJob> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = VerifyVmBackup { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let VerifyVmBackup { storage, uuid, backup, .. } = request;
        let backup = self.find_backup(caller, None, BackupRef { storage, uuid, backup }).await?;
        self.verify_or_remove(caller, backup, BackupAction::Verify).await
    }
}

impl Serve<RemoveVmBackup> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveVmBackup) -> ApiResult<AcceptedJob> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = RemoveVmBackup { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let RemoveVmBackup { storage, uuid, backup, .. } = request;
        let backup = self.find_backup(caller, None, BackupRef { storage, uuid, backup }).await?;
        if !self.visibility_filter(caller).may_use_backup(&backup, Privilege::GuestModify) {
            return Err(ApiError::new(
                ErrorCode::Forbidden,
                "deleting a backup needs the privilege guest.modify on its VM",
            ));
        }

        // A dry run, so that a removal that is refused starts no task.
        self.vms.query_backups(BackupRequest::Remove(backup.id.clone())).await?;
        self.verify_or_remove(caller, backup, BackupAction::Remove).await
    }
}

impl Agent {
    /// Returns the `named` storage. If none is named, returns all of this node's storages that take
    /// backups and that the caller may use.
    async fn backup_storages(
        &self,
        caller: &Caller,
        named: Option<String>,
    ) -> ApiResult<Vec<String>> {
        let visibility = self.visibility_filter(caller);
        if let Some(id) = named {
            visibility.authorize_use(&storage_path(&id))?;
            return Ok(vec![id]);
        }

        // This includes every enabled storage, even one that is full or otherwise not active.
        let mut storages = self.vms.settings().await?.context_with(|_| true).storages;
        storages.retain(|storage| {
            storage.check_use(StorageUse::Backups).is_ok()
                && visibility.authorize_use(&storage_path(&storage.id)).is_ok()
        });
        Ok(storages.into_iter().map(|storage| storage.id).collect())
    }

    /// Returns whether this node has a storage for backups that the caller may not use. One that a
    /// deny rule hides does not count.
    async fn has_withheld_backup_storage(&self, caller: &Caller) -> ApiResult<bool> {
        let visibility = self.visibility_filter(caller);
        let storages = self.vms.settings().await?.context_with(|_| true).storages;
        Ok(storages.iter().any(|storage| {
            let path = storage_path(&storage.id);
            storage.check_use(StorageUse::Backups).is_ok()
                && visibility.authorize_use(&path).is_err()
                && !visibility.is_denied(Privilege::SettingsAudit.on(Resource::Setting(&path)))
        }))
    }

    /// Returns a backup on `peer` or else on this node, if the caller may see it.
    pub(super) async fn find_backup(
        &self,
        caller: &Caller,
        peer: Option<NodeId>,
        id: BackupRef,
    ) -> ApiResult<VmBackup> {
        let visibility = self.visibility_filter(caller);
        visibility.authorize_use(&storage_path(&id.storage))?;

        let found = match peer {
            Some(peer) => self.vms.find_remote_backup(peer, &id).await?,
            None => self.vms.find_local_backup(&id).await?,
        };
        if let Some(backup) = found
            && visibility.may_use_backup(&backup, Privilege::GuestBackup)
        {
            return Ok(backup);
        }
        let message =
            format!("there is no backup {name}: see `peerage guest backup list`", name = id);
        Err(ApiError::new(ErrorCode::NotFound, message))
    }

    /// Starts the task that verifies or deletes a backup.
    async fn verify_or_remove(
        &self,
        caller: &Caller,
        backup: VmBackup,
        action: BackupAction,
    ) -> ApiResult<AcceptedJob> {
        // The task is on this node, and the caller must be able to follow it.
        self.visibility_filter(caller)
            .authorize(Privilege::GuestBackup.on(vm_resource(&self.id(), &backup.id.uuid)))?;
        let verifies = action == BackupAction::Verify;
        let task =
            self.vms.verify_or_remove_backup(backup, verifies, &self.caller_label(caller)).await;
        Ok(AcceptedJob { node: self.node.name(), task })
    }
}

impl VisibilityFilter {
    /// Returns whether the caller may see a backup's VM, and has `privilege` on it.
    ///
    /// Access rules name a VM by its node, so the node that made the backup is used. If that node
    /// is not a member, no rule can name the VM, and the caller needs the privileges everywhere.
    fn may_use_backup(&self, backup: &VmBackup, privilege: Privilege) -> bool {
        let node = &backup.origin.node_id;
        let is_member = node.parse().is_ok_and(|id| self.policy.roster.is_current(&id));
        if is_member {
            let vm = vm_resource(node, &backup.id.uuid);
            self.is_allowed(AUDIT.on(vm)) && self.is_allowed(privilege.on(vm))
        } else {
            self.is_allowed_everywhere(AUDIT) && self.is_allowed_everywhere(privilege)
        }
    }
}

/// Merges the reports of `storages`, which are in the same order. A storage that was not read
/// completely is listed as a problem.
fn merge_reports(
    node: String,
    storages: Vec<String>,
    reports: Vec<ApiResult<BackupReport>>,
) -> VmBackupList {
    let mut backups = Vec::new();
    let mut problems = Vec::new();
    if storages.is_empty() {
        problems.push(no_storage(&node));
    }
    for (id, report) in storages.iter().zip(reports) {
        let report = match report {
            Ok(report) => report,
            Err(error) => {
                problems.push(format!("{id}: {}", error.message));
                continue;
            }
        };
        if report.is_partial {
            problems.push(format!(
                "not all backups on {id} are listed: ask for one VM, by its name or UUID"
            ));
        }
        backups.extend(report.backups);
    }
    VmBackupList { node, storages, backups, problems }
}

/// Returns the storage for a new backup. Fails unless there is exactly one to choose from.
fn only_storage(node: &str, storages: &[String]) -> ApiResult<String> {
    match storages {
        [only] => Ok(only.clone()),
        [] => Err(refused_error(no_storage(node))),
        several => {
            let message = format!(
                "{node} has several storages for backups: choose one of {} with --storage",
                several.join(", ")
            );
            Err(bad_request(message))
        }
    }
}

fn no_storage(node: &str) -> String {
    format!("{node} has no storage for backups that you may use: one needs the content type backup")
}
