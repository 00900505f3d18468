//! Lists and finds guests by their VMIDs.
//!
//! A client takes a guest that is missing from the list for deleted. So every VMID that a member holds is
//! listed, whatever is known of its guest, and a list that may lack a guest fails.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::guests::vms::VmId;
use peerage_api::guests::{Guest, ListGuests};
use peerage_api::target::Target;
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation as _};
use peerage_guests::NodeGuests;
use peerage_inventory::{Engine, GuestSize, Health, Kind, State, is_container_uuid, vm_index};
use peerage_types::features::Feature;
use peerage_types::id::NodeId;

use crate::api::Agent;
use crate::api::failure::{read_replica, refused_error, require_membership};

/// A guest that peerage can manage, with its VMID.
#[derive(Debug, Clone)]
pub struct NumberedGuest {
    /// Its VMID.
    pub vmid: u32,
    /// The guest. If its node does not list it, it has no name and its state is unknown. If its
    /// engine is healthy, it is then being created.
    pub guest: Guest,
    /// The name of its pool.
    pub pool: Option<String>,
    /// Its cores and memory.
    pub size: Option<GuestSize>,
    /// When it started or stopped, in Unix milliseconds.
    pub since_ms: Option<u64>,
}

impl Agent {
    /// Returns the guests that the caller may see, sorted by VMID. Guests that clash are all listed.
    ///
    /// # Errors
    /// The caller may see no guest, or the list may be incomplete.
    pub async fn numbered_guests(&self, caller: &Caller) -> ApiResult<Vec<NumberedGuest>> {
        self.numbered_guests_in(caller, &Target::default()).await
    }

    /// Returns the guest with a VMID, or `None` if there is certainly none.
    ///
    /// # Errors
    /// The caller may not see it, several guests have the VMID, or that is unknown.
    pub async fn find_vmid(&self, caller: &Caller, vmid: u32) -> ApiResult<Option<NumberedGuest>> {
        let roster = require_membership(&self.node)?.roster();
        let vmids = self.vms.vmids();
        let mut found = Vec::new();
        // Asking only its own node keeps the cost of a lookup independent of the cluster's size.
        if let [(uuid, assignment)] = vmids.holding(vmid, &roster)[..] {
            let nodes = Vec::from_iter(assignment.members(&roster).map(|node| node.to_string()));
            let target = Target::of_guests(&format!("node:{} id:{uuid}", nodes.join(",")))?;
            found = self.numbered_guests_in(caller, &target).await?;
            found.retain(|found| found.vmid == vmid && found.guest.state != State::Unknown);
        }
        if found.is_empty() {
            found = self.numbered_guests(caller).await?;
            found.retain(|found| found.vmid == vmid);
        }

        let held = self.vms.vmids().holding(vmid, &roster).len();
        if found.is_empty() && held > 0 {
            let message = format!("you may not see the guest with the VMID {vmid}");
            return Err(ApiError::new(ErrorCode::Forbidden, message));
        }
        if found.len().max(held) > 1 {
            return Err(refused_error(format!("several guests have the VMID {vmid}")).hint(
                "`peerage status` and `peerage guest health` on their nodes say what to do",
            ));
        }
        Ok(found.pop())
    }

    async fn numbered_guests_in(
        &self,
        caller: &Caller,
        target: &Target,
    ) -> ApiResult<Vec<NumberedGuest>> {
        let visibility = self.visibility_filter(caller);
        visibility.authorize(ListGuests::default().requirement())?;
        let nodes = Vec::from_iter(self.matching_nodes(target).into_iter().map(|node| node.id));
        let lists = self.guests.fetch_guests(&nodes).await;
        self.complete_vmids(&nodes, &lists).await?;

        let tree = self.cached_tree(caller, target);
        let mut guests = Vec::from_iter(tree.into_iter().flat_map(|branch| branch.guests));
        guests.retain(Guest::is_manageable);
        self.drop_second_copies(&mut guests).await?;

        let vmids = self.vms.vmids();
        let listed = BTreeSet::from_iter(guests.iter().map(|guest| guest.key.as_str()));
        let roster = &visibility.policy.roster;
        let mut unlisted = Vec::new();
        for (uuid, assignment) in vmids.all().filter(|(uuid, _)| !listed.contains(uuid)) {
            if let Some(node) = assignment.members(roster).find(|node| nodes.contains(node))
                && visibility.may_audit_guest(&node.to_string(), Engine::of_uuid(uuid), uuid)
            {
                let mut guest = unlisted_guest(uuid, node, roster.name_of(&node));
                let current = lists.get(&node).filter(|list| list.age.is_none());
                let mut sources = current.iter().flat_map(|list| &list.inventory.sources);
                // An engine that is not there yet starts with its first guest.
                let status = sources.find(|status| status.source.engine == guest.engine);
                let is_answering = status
                    .is_none_or(|status| matches!(status.health, Health::Ok | Health::Absent));
                if current.is_some() && is_answering {
                    guest.engine_health = Health::Ok;
                }
                unlisted.push(guest);
            }
        }

        let access = &visibility.policy.access;
        let node_ids = BTreeMap::from_iter(nodes.iter().map(|node| (node.to_string(), *node)));
        let mut numbered = Vec::new();
        for guest in guests.into_iter().chain(unlisted) {
            // A guest without a VMID has only just appeared, and its node is about to number it.
            let Some((assignment, node)) = vmids.get(&guest.key).zip(node_ids.get(&guest.node_id))
            else {
                continue;
            };
            let inventory = lists.get(node).map(|list| &list.inventory);
            let entry = inventory.and_then(|inventory| {
                inventory.guests.get(inventory.position(guest.engine, &guest.key)?)
            });
            let pool = access.pools_of(*node, guest.engine, &guest.key).sure;
            numbered.push(NumberedGuest {
                vmid: assignment.vmid,
                pool: pool.map(|pool| access.pools().name_of(&pool)),
                size: entry.and_then(|entry| entry.size),
                since_ms: entry.and_then(|entry| entry.since_ms),
                guest,
            });
        }
        numbered.sort_by_key(|numbered| numbered.vmid);
        Ok(numbered)
    }

    /// Numbers the guests of the nodes that cannot do that themselves, and fails if any stay unknown.
    async fn complete_vmids(
        &self,
        nodes: &[NodeId],
        lists: &BTreeMap<NodeId, NodeGuests>,
    ) -> ApiResult<()> {
        let membership = require_membership(&self.node)?;
        let mut unknown = Vec::new();
        for node in nodes {
            let is_complete = match lists.get(node) {
                Some(list)
                    if list.age.is_some() || membership.lacks_feature(node, Feature::Vmids) =>
                {
                    self.vms.sync_vmids_of(*node, list.inventory.clone(), list.age.is_none()).await
                }
                list => list.is_some(),
            };
            if !is_complete {
                unknown.push(*node);
            }
        }
        if unknown.is_empty() {
            return Ok(());
        }

        let vmids = self.vms.vmids();
        let unnumbered = read_replica(&membership, move |replica| {
            let mut entries = vm_index::entries(replica);
            let entry =
                entries.find(|(uuid, node)| unknown.contains(node) && vmids.get(uuid).is_none());
            entry.map(|(_, node)| node)
        });
        let Some(node) = unnumbered.await? else { return Ok(()) };
        let message = format!("the guests of {} are unknown", self.node_name(&node));
        Err(ApiError::new(ErrorCode::NodeUnreachable, message)
            .hint("start that node, or remove it"))
    }

    /// Keeps the current copy of a guest that two nodes list, as during a migration or after a
    /// recovery. If it is unknown which is current, both stay.
    async fn drop_second_copies(&self, guests: &mut Vec<Guest>) -> ApiResult<()> {
        let mut seen = BTreeSet::new();
        let keys = guests.iter().map(|guest| &guest.key);
        let repeated = BTreeSet::from_iter(keys.filter(|key| !seen.insert(*key)).cloned());
        for uuid in repeated {
            let key = uuid.clone();
            let membership = require_membership(&self.node)?;
            let stale =
                read_replica(&membership, move |replica| vm_index::stale_nodes_of(replica, &key))
                    .await?;
            let rank = |guest: &Guest| {
                let is_stale = stale.iter().any(|node| node.to_string() == guest.node_id);
                (!is_stale, guest.state != State::Unknown, guest.state == State::Running)
            };
            let best = guests.iter().filter(|guest| guest.key == uuid).map(rank).max();
            guests.retain(|guest| guest.key != uuid || Some(rank(guest)) == best);
        }
        Ok(())
    }

    /// Gives a guest of this node another VMID, which ends a clash.
    pub(in crate::api) async fn renumber(
        &self,
        caller: &Caller,
        id: &VmId,
        vmid: u32,
        is_dry_run: bool,
    ) -> ApiResult<()> {
        let roster = require_membership(&self.node)?.roster();
        let vmids = self.vms.vmids();
        let current = vmids.get(id.as_str()).map(|assignment| assignment.vmid);
        if current == Some(vmid) {
            return Ok(());
        }
        if current.is_some_and(|current| !vmids.clashes(&roster).contains(&current)) {
            let message = "a VMID changes only if another guest has it too";
            return Err(refused_error(message)
                .hint("clone the guest with --vmid instead")
                .at("vmid"));
        }
        // Whoever takes a number can redirect the clients of a guest that is about to be created.
        self.visibility_filter(caller).authorize(Privilege::GuestCreate.on(Resource::Anywhere))?;
        if is_dry_run {
            self.vms.check_vmid(vmid)
        } else {
            self.vms.reserve_vmid(id, vmid).await.map(drop)
        }
    }
}

fn unlisted_guest(uuid: &str, node_id: NodeId, node: String) -> Guest {
    Guest {
        node,
        node_id: node_id.to_string(),
        name: String::new(),
        engine: Engine::of_uuid(uuid),
        id: uuid.to_owned(),
        key: uuid.to_owned(),
        vmid: None,
        kind: if is_container_uuid(uuid) { Kind::Container } else { Kind::Vm },
        state: State::Unknown,
        engine_state: String::new(),
        since: None,
        cpu_percent: None,
        memory_bytes: None,
        addresses: Vec::new(),
        macs: Vec::new(),
        image: None,
        managed_by: None,
        tags: Vec::new(),
        node_tags: Vec::new(),
        engine_health: Health::Absent,
        age_s: None,
        member: None,
    }
}
