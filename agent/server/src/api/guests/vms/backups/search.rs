//! Lists the backups of VMs on the storages of all nodes.
//!
//! The node that the request names is asked first. The others are asked for their local storages,
//! and for the shared ones that the first node lacks.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::members::Member;
use peerage_api::guests::backups::{ListVmBackups, VmBackup, VmBackupList};
use peerage_guest::vm::{StorageUse, VmStorage};
use peerage_vms::VmSettings;

use crate::api::fan_out::{FanOut, MemberError};
use crate::api::guests::vms::planner::storage_path;
use crate::api::members::list_members;
use crate::api::{Agent, Target};

/// How many members are asked at once, and the timeout.
///
/// The timeout exceeds that of a node for a storage that hangs, so that the node can report that.
const LIMITS: FanOut = FanOut { asks_suspects: true, ..FanOut::new(32, Duration::from_secs(15)) };

/// The name of a node, and its backups on one storage.
type NodeList = (String, Result<VmBackupList, MemberError>);

impl Agent {
    /// Lists the backups of the requested node, and adds those that only other nodes have. The
    /// requested node's error is returned only if no backup is found.
    pub(crate) async fn search_backups(
        &self,
        caller: &Caller,
        request: ListVmBackups,
    ) -> ApiResult<VmBackupList> {
        let request = ListVmBackups { all_nodes: false, ..request };
        let (first_id, node) =
            match self.resolve_target(request.node.as_ref().unwrap_or(&self.id()))? {
                Target::Here => (self.id(), self.node.name()),
                Target::There(other) => (other.id.to_string(), other.name),
            };
        let (mut list, first_error) = match self.list_backups_of_node(caller, request.clone()).await
        {
            Ok(list) => (list, None),
            Err(error) => (VmBackupList { node, ..VmBackupList::default() }, Some(error)),
        };

        // Find the storages for backups that the first node has not listed completely.
        let settings = self.vms.settings().await?;
        let visibility = self.visibility_filter(caller);
        let mut storages: Vec<&VmStorage> = settings.defined_storages().collect();
        storages.retain(|storage| {
            let is_listed = storage.is_shared && list.storages.contains(&storage.id);
            !is_listed
                && request.storage.as_ref().is_none_or(|id| *id == storage.id)
                && storage.check_use(StorageUse::Backups).is_ok()
                && visibility.authorize_use(&storage_path(&storage.id)).is_ok()
        });

        // Ask the other nodes of each.
        let mut searches = Vec::new();
        for storage in &storages {
            let mut members = self.members_with_storage(&settings, &storage.id);
            if let Some(error) = &first_error
                && members.iter().any(|member| member.id == first_id)
            {
                list.problems.push(unknown_backups(&storage.id, &list.node, &error.message));
            }
            members.retain(|member| member.id != first_id);
            let query =
                ListVmBackups { node: None, storage: Some(storage.id.clone()), ..request.clone() };
            searches.push(self.list_backups_of_members(caller, members, query));
        }
        for (storage, node_lists) in storages.iter().zip(join_all(searches).await) {
            merge(&mut list, storage, node_lists);
        }

        match first_error {
            Some(error) if list.backups.is_empty() => Err(error),
            _ => Ok(list),
        }
    }

    /// Returns the members that can have backups on a storage.
    pub(super) fn members_with_storage(&self, settings: &VmSettings, storage: &str) -> Vec<Member> {
        let Some(membership) = self.node.membership() else { return Vec::new() };
        let roster = membership.roster();
        let mut members = list_members(&self.node);
        members.retain(|member| {
            let Ok(id) = member.id.parse() else { return false };
            roster.is_current(&id) && settings.is_storage_enabled(storage, &roster, &id)
        });
        members
    }

    /// Asks the members, which may include this node. Returns their lists, sorted by node.
    async fn list_backups_of_members(
        &self,
        caller: &Caller,
        members: Vec<Member>,
        query: ListVmBackups,
    ) -> Vec<NodeList> {
        let responses: Vec<_> =
            self.fan_out(caller, members, LIMITS, |_| query.clone()).collect().await;
        let mut node_lists = Vec::new();
        for (member, mut response) in responses {
            // `fan_out` asks only other nodes.
            if member.is_self {
                let own_list = self.list_backups_of_node(caller, query.clone()).await;
                response = own_list.map_err(MemberError::Failed);
            }
            node_lists.push((member.name, response));
        }
        node_lists.sort_by(|a, b| a.0.cmp(&b.0));
        node_lists
    }
}

/// Adds the backups on one storage that `list` lacks, and a problem for each node without a list.
fn merge(list: &mut VmBackupList, storage: &VmStorage, node_lists: Vec<NodeList>) {
    let mut known: BTreeSet<_> = list.backups.iter().map(copy_key).collect();
    let is_listed_by_another =
        storage.is_shared && node_lists.iter().any(|(_, response)| response.is_ok());

    for (node, response) in node_lists {
        let why = match response {
            Ok(found) => {
                for backup in found.backups {
                    if known.insert(copy_key(&backup)) {
                        list.backups.push(VmBackup { stored_on: Some(node.clone()), ..backup });
                    }
                }
                list.problems.extend(found.problems);
                continue;
            }
            Err(_) if is_listed_by_another => continue,
            Err(MemberError::Failed(error)) => error.message,
            Err(MemberError::NotAsked | MemberError::TimedOut) => {
                format!("{name} does not answer", name = node)
            }
        };
        list.problems.push(unknown_backups(&storage.id, &node, &why));
    }
    list.problems.dedup();
}

/// Identifies the copies of a backup. A damaged copy does not hide an intact one.
fn copy_key(backup: &VmBackup) -> (String, bool) {
    (backup.id.to_string(), backup.problem.is_some())
}

fn unknown_backups(storage: &str, node: &str, why: &str) -> String {
    format!("the backups on the storage {storage} of {node} are unknown: {why}")
}
