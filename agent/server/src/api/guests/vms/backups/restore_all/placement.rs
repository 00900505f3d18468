//! Chooses the node of each restored guest: the one with its old node's name, or else the one with
//! the most free memory. The affinity rules come before both, and a dry run must pass there.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::guests::backups::restore_all::{PlannedRestore, RestoreStep};
use peerage_api::guests::backups::{ListVmBackups, RestoreVm, VmBackup};
use peerage_api::guests::vms::GetVmHost;
use peerage_cluster::roster::is_same_name;
use peerage_vms::affinity::{GuestMap, forbidden_node_error};

use super::restore_request;
use crate::api::{Agent, Serve};

/// Maximum number of nodes that are tried for one guest.
const NODES_TRIED_MAX: usize = 8;

/// Where the disks of a guest go.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disks {
    AsInBackup,
    OnEmptiestStorage,
}

pub(super) struct Placer<'a> {
    agent: &'a Agent,
    caller: &'a Caller,
    /// The bytes of memory that the plan leaves on each available node, by name.
    free_memory: BTreeMap<String, i128>,
    /// The guests of the cluster, and those that the plan has placed.
    map: GuestMap,
}

impl<'a> Placer<'a> {
    pub(super) async fn new(agent: &'a Agent, caller: &'a Caller, members: &[Member]) -> Self {
        let mut free_memory = BTreeMap::new();
        for member in members {
            if member.state == MemberState::Alive && member.maintenance.is_none() {
                let total = member.memory_bytes.unwrap_or_default();
                let free = total.saturating_sub(member.memory_used_bytes.unwrap_or_default());
                free_memory.insert(member.name.clone(), free.into());
            }
        }
        Self { agent, caller, free_memory, map: agent.vms.map_guests().await }
    }

    pub(super) fn has_node(&self, name: &str) -> bool {
        self.free_memory.keys().any(|node| is_same_name(node, name))
    }

    /// Gives a guest its node, or marks it as blocked. `home` is the name of its old node.
    pub(super) async fn place(
        &mut self,
        guest: &mut PlannedRestore,
        backup: &VmBackup,
        home: &str,
    ) {
        let mut nodes = Vec::from_iter(self.free_memory.keys().cloned());
        nodes.sort_by_key(|node| (!is_same_name(node, home), Reverse(self.free_memory[node])));
        let traits = self.agent.vms.traits_of(&guest.uuid, &guest.name, &backup.origin.node_id);
        let number = self.map.locate(&traits);
        nodes.sort_by_cached_key(|node| {
            self.agent.resolve_node_id(node).ok().map(|id| self.map.placement.rank(number, id))
        });
        let mut refusal = None;
        nodes.retain(|node| {
            let id = self.agent.resolve_node_id(node).ok();
            let rule = id.and_then(|id| self.map.placement.forbidding_rule(number, id));
            if let Some(rule) = &rule {
                refusal = Some(forbidden_node_error(rule, node).message);
            }
            rule.is_none()
        });
        nodes.truncate(NODES_TRIED_MAX);

        let mut first_error = None;
        for disks in [Disks::AsInBackup, Disks::OnEmptiestStorage] {
            for node in &nodes {
                let memory = match self.try_node(guest, backup, node, disks).await {
                    Ok(memory) => memory,
                    Err(error) => {
                        first_error.get_or_insert(error.message);
                        continue;
                    }
                };
                *self.free_memory.entry(node.clone()).or_default() -= i128::from(memory);
                self.map.placement.place(number, self.agent.resolve_node_id(node).ok());
                guest.node = Some(node.clone());
                if !is_same_name(node, home) {
                    guest.notes.push(format!("it was on {home}"));
                }
                guest.notes.extend(first_error);
                if let Some(storage) = &guest.disk_storage {
                    guest.notes.push(format!("its disks go to the storage {storage}"));
                }
                return;
            }
        }

        guest.step = RestoreStep::Blocked;
        guest.starts = false;
        (guest.stored_on, guest.disk_storage) = (None, None);
        guest.notes.push(
            first_error.or(refusal).unwrap_or_else(|| "all nodes are in maintenance".to_owned()),
        );
    }

    /// Sets the guest's sender and storage for a node, and makes a dry run. Returns its memory.
    async fn try_node(
        &self,
        guest: &mut PlannedRestore,
        backup: &VmBackup,
        node: &str,
        disks: Disks,
    ) -> ApiResult<u64> {
        let Self { agent, caller, .. } = *self;
        if disks == Disks::OnEmptiestStorage {
            let offer =
                agent.serve(caller, GetVmHost::new(node.to_owned(), guest.uuid.kind())).await?;
            guest.disk_storage = offer.storages.into_iter().next();
        }

        let holder = backup.stored_on.clone().unwrap_or_else(|| agent.node.name());
        let is_local = holder == node || self.has_backup(node, backup).await;
        guest.stored_on = if is_local { None } else { Some(holder) };

        // The plan must also hold with a confirmation, which the user can give after reading it.
        let owner_is_off = true;
        let mut request = restore_request(guest, &backup.id, node, owner_is_off);
        request.options.start = false;
        Ok(agent.serve(caller, RestoreVm { dry_run: true, ..request }).await?.plan.memory.0)
    }

    async fn has_backup(&self, node: &str, backup: &VmBackup) -> bool {
        let request = ListVmBackups {
            node: Some(node.to_owned()),
            storage: Some(backup.id.storage.clone()),
            vm: Some(backup.id.uuid.to_string()),
            all_nodes: false,
        };
        let list = self.agent.list_backups_of_node(self.caller, request).await.unwrap_or_default();
        list.backups.iter().any(|copy| copy.id == backup.id && copy.problem.is_none())
    }
}
