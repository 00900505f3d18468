//! Compares the owner records on this node's storages with what the cluster knows.
//!
//! Whoever can write to a storage can forge a record. So the nodes whose permissions apply to a VM
//! come from the replica and from the nodes' own inventories.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::cluster::members::MemberState;
use peerage_api::guests::recovery::{OwnerState, RecoverableVm};
use peerage_api::guests::vms::{VmId, vm_resource};
use peerage_cluster::roster::Roster;
use peerage_guest::vm::{OwnershipRequest, StorageUse, StoredVm, VmOutcome, VmRequest};
use peerage_guests::NodeGuests;
use peerage_inventory::{Engine, GuestKey};
use peerage_types::id::NodeId;
use peerage_vms::unexpected_outcome;

use crate::api::failure::require_membership;
use crate::api::guests::vms::AUDIT;
use crate::api::guests::vms::planner::{ALL_STORAGES, storage_path};
use crate::api::{Agent, VisibilityFilter};

/// A VM that has a record on a storage, or a replica on this node.
pub(super) struct Candidate {
    pub(super) source: DiskSource,
    pub(super) listed: RecoverableVm,
    /// The node of this cluster that the record names.
    pub(super) owner: Option<NodeId>,
    /// The name of a living member that has a VM with its UUID.
    pub(super) holder: Option<String>,
    /// The nodes under which the cluster knows the VM.
    pub(super) hosts: BTreeSet<NodeId>,
    /// Those of `hosts` whose permissions and tags follow the VM.
    pub(super) former_hosts: BTreeSet<NodeId>,
}

/// Where a recovery finds the disks of a VM.
pub(super) enum DiskSource {
    /// Beside its record.
    Record {
        stored: StoredVm,
        /// Whether the record may have been written by another cluster.
        may_be_foreign: bool,
    },
    /// In its replica.
    Replica {
        /// The nodes that may return with the VM.
        stale_hosts: BTreeSet<NodeId>,
    },
}

/// The cluster, as this node sees it.
struct ClusterView<'v> {
    id: String,
    roster: &'v Roster,
    states: BTreeMap<NodeId, MemberState>,
    inventories: BTreeMap<NodeId, NodeGuests>,
}

impl Agent {
    /// Returns the VMs on the storages that the caller may use, and the storages' problems.
    pub(super) async fn find_candidates(
        &self,
        visibility: &VisibilityFilter,
        timeout: Duration,
    ) -> ApiResult<(Vec<Candidate>, Vec<String>)> {
        let membership = require_membership(&self.node)?;
        let (stored_vms, problems) = self.read_stored_vms(visibility, timeout).await?;

        let nodes = self.all_nodes();
        let roster = membership.roster();
        let cluster = ClusterView {
            id: membership.datacenter.to_string(),
            roster: &roster,
            inventories: self.fetch_guests_of(&nodes).await,
            states: nodes.into_iter().map(|node| (node.id, node.state)).collect(),
        };

        let mut candidates = Vec::new();
        for stored in stored_vms.into_values() {
            let hosts = self.vms.recorded_hosts(&stored.id);
            candidates.push(cluster.assess(stored, hosts));
        }
        Ok((candidates, problems))
    }

    /// Returns the latest record of each VM. Each storage has its own worker, since one may hang.
    async fn read_stored_vms(
        &self,
        visibility: &VisibilityFilter,
        timeout: Duration,
    ) -> ApiResult<(BTreeMap<VmId, StoredVm>, Vec<String>)> {
        let settings = self.vms.settled(&[ALL_STORAGES.to_owned()]).await?;
        let mut problems = Vec::new();
        let mut queries = Vec::new();
        for storage in settings.context_with(|_| true).storages {
            if storage.check_use(StorageUse::Disks).is_err()
                || visibility.authorize_use(&storage_path(&storage.id)).is_err()
            {
                continue;
            }
            match settings.storage(&storage.id) {
                Ok(_) => {
                    let request = VmRequest::Ownership(OwnershipRequest::List(storage.id));
                    queries.push(self.vms.query_within(request, settings.context(), timeout));
                }
                Err(error) => problems.push(error.message),
            }
        }

        let mut found = Vec::new();
        for outcome in join_all(queries).await {
            match outcome {
                Ok(VmOutcome::StoredVms(vms)) => found.extend(vms),
                Ok(_) => return Err(unexpected_outcome()),
                Err(error) => problems.push(error.message),
            }
        }
        problems.dedup();
        // The last record of each UUID stays in the map.
        found.sort_by_key(|vm| (vm.generation, vm.revision));
        Ok((found.into_iter().map(|vm| (vm.id.clone(), vm)).collect(), problems))
    }
}

impl ClusterView<'_> {
    fn assess(&self, stored: StoredVm, mut hosts: BTreeSet<NodeId>) -> Candidate {
        let key = GuestKey { engine: Engine::Libvirt, key: stored.id.to_string() };
        let mut holder = None;
        for (node, known) in &self.inventories {
            if known.inventory.guest(&key).is_some() {
                hosts.insert(*node);
                if self.state_of(Some(*node)) == OwnerState::Online {
                    holder = Some(self.roster.name_of(node));
                }
            }
        }

        let owner = self.find_owner(&stored, &hosts);
        let may_be_foreign = match &stored.cluster {
            Some(cluster) => *cluster != self.id || owner.is_none(),
            // A record from peerage 0.3 has only a node's name, which another cluster may use too.
            None => !owner.is_some_and(|owner| hosts.contains(&owner)),
        };
        let listed = RecoverableVm {
            uuid: stored.id.clone(),
            name: stored.name.clone(),
            storage: stored.storage.clone(),
            owner: match &owner {
                Some(owner) => self.roster.name_of(owner),
                None => stored.node.clone(),
            },
            owner_state: self.state_of(owner),
            needs_root: may_be_foreign || stored.has_adopted_disks,
            warnings: stored.warnings.clone(),
            replica: None,
        };

        // Whoever administers a member can write a rule for any UUID on it. A former member may be
        // an earlier identity of the owner.
        let mut former_hosts = hosts.clone();
        former_hosts.retain(|host| Some(*host) == owner || !self.roster.is_current(host));
        let source = DiskSource::Record { stored, may_be_foreign };
        Candidate { source, listed, owner, holder, hosts, former_hosts }
    }

    fn find_owner(&self, stored: &StoredVm, hosts: &BTreeSet<NodeId>) -> Option<NodeId> {
        if let Some(id) = &stored.node_id {
            return Some(self.roster.member(&id.parse().ok()?)?.id);
        }

        // The name in a record from peerage 0.3 may be outdated, or belong to a replacement by now.
        let key = GuestKey { engine: Engine::Libvirt, key: stored.id.to_string() };
        for (node, known) in &self.inventories {
            if known.inventory.guest(&key).is_some() {
                return Some(*node);
            }
        }
        let named = self.roster.all().filter(|member| member.name == stored.node);
        // Prefer a node under which the cluster knows the VM, and then a current member.
        let likeliest =
            named.max_by_key(|member| (hosts.contains(&member.id), member.is_current()))?;
        Some(likeliest.id)
    }

    fn state_of(&self, node: Option<NodeId>) -> OwnerState {
        let Some(node) = node else { return OwnerState::Unknown };
        owner_state(self.states.get(&node))
    }
}

/// Converts the state of a node of this cluster. A former member has none.
pub(super) fn owner_state(state: Option<&MemberState>) -> OwnerState {
    match state {
        Some(MemberState::Alive) => OwnerState::Online,
        Some(MemberState::Down) => OwnerState::Down,
        Some(MemberState::Left | MemberState::Removed) | None => OwnerState::Removed,
        Some(_) => OwnerState::Suspect,
    }
}

impl Candidate {
    /// Checks that the caller may see and recover the VM on its owner, and is denied that nowhere.
    pub(super) fn authorize(&self, visibility: &VisibilityFilter) -> ApiResult<()> {
        let uuid = &self.listed.uuid;
        for privilege in [AUDIT, Privilege::GuestRecover] {
            // Unless the cluster confirms the record's owner, the record grants nothing.
            match self.owner.filter(|owner| self.hosts.contains(owner)) {
                Some(owner) => {
                    visibility.authorize(privilege.on(vm_resource(&owner.to_string(), uuid)))?
                }
                None => visibility.authorize(privilege.on(Resource::Root))?,
            }
            self.check_not_denied(visibility, privilege)?;
        }
        Ok(())
    }

    pub(super) fn check_not_denied(
        &self,
        visibility: &VisibilityFilter,
        privilege: Privilege,
    ) -> ApiResult<()> {
        for host in self.hosts.iter().chain(&self.owner) {
            let host = host.to_string();
            visibility.check_not_denied(privilege.on(vm_resource(&host, &self.listed.uuid)))?;
        }
        Ok(())
    }
}
