//! Finds the nodes whose backups of VMs have not followed a storage to its new path.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use peerage_access_proto::Caller;
use peerage_api::cluster::members::Member;
use peerage_api::guests::backups::{ListVmBackups, VmBackup};
use peerage_api::settings::GetDocument;
use peerage_api::target::Target as Selector;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_backups::jobs::BackupRecord;
use peerage_guest::vm::StorageUse;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::api::failure::{read_replica, require_membership};
use crate::api::guests::vms::planner::storage_path;
use crate::api::{Agent, Target};

/// How long a node may take to receive the new path, and how often it is asked.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);
const REPLICATION_INTERVAL: Duration = Duration::from_millis(200);

/// The names of backups, by the UUID of their VM.
type BackupNames = BTreeMap<String, BTreeSet<String>>;

/// The backups that each node had at the old path.
pub(crate) type ExpectedBackups = Vec<(Member, ApiResult<BackupNames>)>;

/// Compares the backups on a storage before and after its path changes.
pub(crate) struct BackupCheck<'a> {
    pub(crate) agent: &'a Agent,
    pub(crate) caller: &'a Caller,
    pub(crate) storage: &'a str,
    pub(crate) old_directory: &'a str,
    pub(crate) directory: &'a str,
}

impl BackupCheck<'_> {
    /// Returns the backups to look for. The storage must still have its old path.
    pub(crate) async fn expected(&self) -> ApiResult<ExpectedBackups> {
        let settings = self.agent.vms.settings().await?;
        let storage = settings.defined_storage(self.storage)?;
        // A share has the same files wherever it is mounted.
        if self.directory == self.old_directory
            || storage.is_share()
            || storage.check_use(StorageUse::Backups).is_err()
        {
            return Ok(Vec::new());
        }

        let mut recorded = self.recorded_by_node().await?;
        let members = self.agent.members_with_storage(&settings, self.storage);
        let mut queries = Vec::new();
        for member in &members {
            queries.push(self.expected_on(member, recorded.remove(&member.id)));
        }
        let names = join_all(queries).await;
        Ok(members.into_iter().zip(names).collect())
    }

    /// Returns a warning for each node that lacks backups at the new path, or cannot be checked.
    pub(crate) async fn warnings(&self, expected: ExpectedBackups) -> Vec<String> {
        let checks = expected.into_iter().map(|(member, names)| self.warning_for(member, names));
        join_all(checks).await.into_iter().flatten().collect()
    }

    /// Returns the last good backup of each VM, by the ID of the node that has it.
    async fn recorded_by_node(&self) -> ApiResult<BTreeMap<String, BackupNames>> {
        let hosts = self.agent.fetch_guest_tree(self.caller, &Selector::default()).await;
        let storage = self.storage.to_owned();
        read_replica(&require_membership(&self.agent.node)?, move |replica| {
            let mut recorded = BTreeMap::<String, BackupNames>::new();
            for guest in hosts.into_iter().flat_map(|host| host.guests) {
                if !guest.is_manageable() {
                    continue;
                }
                let mut record = BackupRecord::of(replica, &guest.key);
                if let Some(last) = record.last.remove(&storage) {
                    let names = recorded.entry(last.node.to_string()).or_default();
                    names.insert(guest.key, BTreeSet::from([last.name]));
                }
            }
            recorded
        })
        .await
    }

    async fn expected_on(
        &self,
        member: &Member,
        recorded: Option<BackupNames>,
    ) -> ApiResult<BackupNames> {
        if self.agent.visibility_filter(self.caller).authorize_backup_jobs().is_err() {
            return Err(ApiError::new(ErrorCode::Forbidden, "you may not list all backups"));
        }
        // If the files were moved already, a listing of the old path would erase these records.
        if let Some(names) = recorded {
            return Ok(names);
        }

        let backups = match self.list(member, None).await {
            Ok(backups) => backups,
            // The node does not allow backups on the storage.
            Err(error) if error.code == ErrorCode::Refused => Vec::new(),
            Err(error) => return Err(error),
        };
        let mut names = BackupNames::new();
        for VmBackup { id, .. } in backups {
            names.entry(id.uuid.to_string()).or_default().insert(id.backup.to_string());
        }
        Ok(names)
    }

    async fn warning_for(&self, member: Member, names: ApiResult<BackupNames>) -> Option<String> {
        let Self { old_directory, directory, .. } = self;
        let name = &member.name;
        let has_all = match names {
            Ok(names) if names.is_empty() => return None,
            Ok(names) => self.has_all(&member, names).await,
            Err(error) => Err(error),
        };
        match has_all {
            Ok(true) => None,
            Ok(false) => Some(format!(
                "backups of VMs on {name} are missing from {directory}: copy them from \
                 {old_directory} on that node, or they cannot be listed or restored"
            )),
            Err(ApiError { message: why, .. }) => Some(format!(
                "the backups on {name} were not checked, so copy any in {old_directory} to \
                 {directory} on that node: {why}"
            )),
        }
    }

    async fn has_all(&self, member: &Member, expected: BackupNames) -> ApiResult<bool> {
        self.wait_for_path(member).await?;
        let mut has_all = true;
        // Listing by UUID also corrects the VM's last good backup, even on its former node.
        for (uuid, mut names) in expected {
            for backup in self.list(member, Some(uuid)).await? {
                names.remove(backup.id.backup.as_str());
            }
            has_all &= names.is_empty();
        }
        Ok(has_all)
    }

    async fn wait_for_path(&self, member: &Member) -> ApiResult<()> {
        let request = GetDocument { path: storage_path(self.storage), ..GetDocument::default() };
        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        while Instant::now() < deadline {
            let Target::There(other) = self.agent.resolve_target(&member.id)? else {
                return Ok(());
            };
            let document = self.agent.ask(self.caller, other, &request).await?;
            if document.fields.get("path").and_then(Value::as_str) == Some(self.directory) {
                return Ok(());
            }
            sleep(REPLICATION_INTERVAL).await;
        }
        Err(ApiError::new(ErrorCode::Busy, "it has not received the new path yet"))
    }

    async fn list(&self, member: &Member, vm: Option<String>) -> ApiResult<Vec<VmBackup>> {
        let request = ListVmBackups {
            node: Some(member.id.clone()),
            storage: Some(self.storage.to_owned()),
            vm,
            all_nodes: false,
        };
        Ok(self.agent.list_backups_of_node(self.caller, request).await?.backups)
    }
}
