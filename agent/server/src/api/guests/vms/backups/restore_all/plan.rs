//! Decides which guests of a storage are restored, and from which backups.

use std::collections::BTreeMap;

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::guests::Guest;
use peerage_api::guests::backups::restore_all::{
    BackupChoice, IndexTimes, PlannedRestore, RestorePlan, RestoreStep,
};
use peerage_api::guests::backups::{Consistency, ListVmBackups, VmBackup};
use peerage_api::target::Target;
use peerage_backups::lineage::{FormerCluster, FormerMember};
use peerage_crdt::Replica;
use peerage_guest::vm::VmId;
use peerage_inventory::vm_index;
use peerage_types::id::NodeId;

use super::is_down;
use super::placement::Placer;
use crate::api::Agent;
use crate::api::failure::{read_replica, require_membership};
use crate::api::members::list_members;

/// What the cluster knows of its guests, and of those of the clusters that it was restored from.
struct Census {
    clusters: IndexTimes,
    /// The names of the former clusters that may still run, by ID.
    unconfirmed: BTreeMap<String, String>,
    former_members: BTreeMap<NodeId, FormerMember>,
    /// The nodes under which the index lists each guest.
    index: BTreeMap<VmId, Vec<NodeId>>,
    /// The current members.
    members: Vec<Member>,
    /// The guests in the members' lists, by UUID.
    listed: BTreeMap<String, Guest>,
}

impl Agent {
    pub(super) async fn plan_restores(
        &self,
        caller: &Caller,
        storage: &str,
    ) -> ApiResult<RestorePlan> {
        self.vms.settings().await?.defined_storage(storage)?;
        let mut census = self.take_census(caller).await?;
        let mut plan = RestorePlan::default();
        plan.unconfirmed.extend(census.unconfirmed.values().cloned());
        let backups = self.backups_by_guest(caller, storage, &census, &mut plan.warnings).await?;

        // A newly created cluster has no lineage, so it takes the guests of any cluster.
        let origins =
            Vec::from_iter(backups.values().flatten().map(|backup| &backup.origin.cluster));
        if !origins.iter().any(|cluster| census.clusters.contains_key(*cluster)) {
            census.clusters.extend(origins.into_iter().map(|cluster| (cluster.clone(), 0)));
        }

        let mut to_place = Vec::new();
        for (uuid, backups) in &backups {
            match census.decide(uuid, backups) {
                (guest, Some(backup)) => to_place.push((guest, backup, census.home_of(backup))),
                // It has nothing to do with this storage.
                (guest, None) if backups.is_empty() && guest.step == RestoreStep::Exists => {}
                (guest, None) => plan.guests.push(guest),
            }
        }

        // The guests that return to their node take their memory first.
        let mut placer = Placer::new(self, caller, &census.members).await;
        to_place.sort_by_key(|(_, _, home)| !placer.has_node(home));
        for (mut guest, backup, home) in to_place {
            placer.place(&mut guest, backup, &home).await;
            plan.guests.push(guest);
        }
        plan.guests.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(plan)
    }

    async fn take_census(&self, caller: &Caller) -> ApiResult<Census> {
        let membership = require_membership(&self.node)?;
        let mut census = read_replica(&membership, Census::read).await?;
        census.members = list_members(&self.node);
        let roster = membership.roster();
        census.members.retain(|member| member.id.parse().is_ok_and(|id| roster.is_current(&id)));

        for id in roster.current().map(|member| member.id) {
            self.guests.refresh(id);
        }
        for branch in self.fetch_guest_tree(caller, &Target::default()).await {
            for guest in branch.guests.into_iter().filter(Guest::is_manageable) {
                // A node that is down can still list a guest that is back on another.
                if branch.state == MemberState::Alive || !census.listed.contains_key(&guest.key) {
                    census.listed.insert(guest.key.clone(), guest);
                }
            }
        }
        Ok(census)
    }

    /// Returns the backups on a storage. Each guest of the index has an entry, even without any.
    async fn backups_by_guest(
        &self,
        caller: &Caller,
        storage: &str,
        census: &Census,
        warnings: &mut Vec<String>,
    ) -> ApiResult<BTreeMap<VmId, Vec<VmBackup>>> {
        let request = ListVmBackups { storage: Some(storage.to_owned()), ..Default::default() };
        let list = self.search_backups(caller, request.clone()).await?;
        let is_complete = list.problems.is_empty();
        warnings.extend(list.problems);

        let mut backups = BTreeMap::<VmId, Vec<VmBackup>>::new();
        for backup in list.backups {
            backups.entry(backup.id.uuid.clone()).or_default().push(backup);
        }
        for uuid in census.index.keys() {
            let known = backups.entry(uuid.clone()).or_default();
            // The list of a whole storage has a limit, and that of one guest has none.
            if !is_complete {
                let request = ListVmBackups { vm: Some(uuid.to_string()), ..request.clone() };
                match self.search_backups(caller, request).await {
                    Ok(list) => *known = list.backups,
                    Err(error) => warnings.push(error.message),
                }
            }
        }
        if !is_complete {
            let warning = "the plan can lack guests that the cluster's configuration does not know";
            warnings.push(warning.to_owned());
        }
        warnings.dedup();
        Ok(backups)
    }
}

impl Census {
    /// Reads the part that is in the replica.
    fn read(replica: &Replica) -> Self {
        let mut clusters = IndexTimes::from([(replica.datacenter().to_string(), u64::MAX)]);
        let mut unconfirmed = BTreeMap::new();
        for (id, cluster) in FormerCluster::all(replica) {
            clusters.insert(id.clone(), cluster.indexed_ms);
            if !cluster.is_gone {
                unconfirmed.insert(id, cluster.name);
            }
        }

        let mut index = BTreeMap::<VmId, Vec<NodeId>>::new();
        for (uuid, node) in vm_index::entries(replica) {
            if let Ok(uuid) = uuid.parse() {
                index.entry(uuid).or_default().push(node);
            }
        }
        Self {
            clusters,
            unconfirmed,
            former_members: FormerMember::all(replica),
            index,
            members: Vec::new(),
            listed: BTreeMap::new(),
        }
    }

    /// Returns the member that has a guest, preferably one that is up.
    fn owner_of(&self, uuid: &VmId) -> Option<&Member> {
        let mut ids =
            Vec::from_iter(self.index.get(uuid).into_iter().flatten().map(NodeId::to_string));
        ids.extend(self.listed.get(uuid.as_str()).map(|guest| guest.node_id.clone()));
        let owners = self.members.iter().filter(|member| ids.contains(&member.id));
        owners.min_by_key(|member| is_down(member))
    }

    /// Returns the name of the node that had a guest last. It may have moved since its backup.
    fn home_of(&self, backup: &VmBackup) -> String {
        let mut nodes = self.index.get(&backup.id.uuid).into_iter().flatten();
        let Some(former) = nodes.find_map(|node| self.former_members.get(node)) else {
            return backup.origin.node.clone();
        };
        let successor = former.successor.map(|id| id.to_string());
        let member = self.members.iter().find(|member| Some(&member.id) == successor.as_ref());
        member.map_or(&former.name, |member| &member.name).clone()
    }

    /// Returns the plan for a guest, with its backup if it needs a node.
    fn decide<'b>(
        &self,
        uuid: &VmId,
        backups: &'b [VmBackup],
    ) -> (PlannedRestore, Option<&'b VmBackup>) {
        let newest = backups.iter().max_by_key(|backup| backup.recency());
        let mut guest = PlannedRestore {
            uuid: uuid.clone(),
            name: newest.map_or_else(|| uuid.to_string(), |backup| backup.name.clone()),
            step: RestoreStep::Skip,
            backup: None,
            node: None,
            stored_on: None,
            disk_storage: None,
            starts: false,
            notes: Vec::new(),
        };
        let owner = self.owner_of(uuid);
        let is_known = owner.is_some() || self.index.contains_key(uuid);
        let choice = BackupChoice::of(backups, &self.clusters, is_known);

        if let Some(owner) = owner.filter(|owner| !is_down(owner)) {
            guest.step = RestoreStep::Exists;
            guest.node = Some(owner.name.clone());
            // An earlier run has restored it, and has left it off.
            if let BackupChoice::Good(backup, _) = choice {
                let is_off =
                    self.listed.get(uuid.as_str()).is_none_or(|listed| listed.state.is_off());
                guest.starts = is_off
                    && backup.origin.consistency != Consistency::Stopped
                    && self.unconfirmed.contains_key(&backup.origin.cluster);
            }
            return (guest, None);
        }

        let note = match choice {
            BackupChoice::Good(backup, damaged) => {
                guest.step = RestoreStep::Restore;
                guest.name.clone_from(&backup.name);
                guest.backup = Some(backup.id.clone());
                guest.starts = backup.origin.consistency != Consistency::Stopped;
                if let Some(owner) = owner {
                    guest.step = RestoreStep::RestoreIfOff;
                    guest.notes.push(format!("{node} has it, and is down", node = owner.name));
                }
                if let Some(damaged) = damaged {
                    guest.notes.push(format!("the newer backup {} is damaged", damaged.label()));
                }
                return (guest, Some(backup));
            }
            BackupChoice::Damaged(backup) => {
                guest.step = RestoreStep::Blocked;
                backup.problem.as_deref().unwrap_or_default()
            }
            BackupChoice::Removed => "it had been removed; `peerage guest restore` brings it back",
            BackupChoice::None if is_known => "it has no backup on this storage",
            BackupChoice::None => "another cluster has made its backups",
        };
        guest.notes.push(note.to_owned());
        (guest, None)
    }
}
