//! Handlers that show replication. The guest's node reports the rounds, and each target its replica.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt as _;
use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::guests::replication::{
    GetNodeReplication, GetReplication, GuestReplication, KeptReplica, NodeReplication,
    ReplicaState, ReplicaStatus, ReplicatedGuest, Replication, RoundStatus,
};
use peerage_api::guests::vms::{VmId, vm_resource};
use peerage_backups::replication::{ReplicationJob, ReplicationPolicy};
use peerage_crdt::Replica;
use peerage_inventory::vm_index;
use peerage_types::id::NodeId;

use crate::api::failure::{read_replica, require_membership};
use crate::api::fan_out::FanOut;
use crate::api::guests::vms::AUDIT;
use crate::api::members::list_members;
use crate::api::{Agent, Serve, Target, VisibilityFilter};

/// How many members are asked at once, and the timeout.
const LIMITS: FanOut = FanOut::new(32, Duration::from_secs(5));

/// Stands for a node that the caller may not see.
const HIDDEN_NODE: &str = "another node";

const HIDDEN_PROBLEM: &str =
    "the last round has failed, for a reason that can name storages or nodes that you may not see";

/// What the replicated settings say about replication.
#[derive(Default)]
struct ReplicationIndex {
    /// The nodes that can have something to report.
    nodes: BTreeSet<NodeId>,
    /// The guests that have a replica, by UUID.
    guests: BTreeMap<String, IndexedGuest>,
}

struct IndexedGuest {
    /// After a migration, also a cancelled one, the index lists both nodes for a while.
    owners: Vec<NodeId>,
    policy: Option<ReplicationPolicy>,
    replica_nodes: Vec<NodeId>,
}

/// The answers of the nodes, which are already limited to what the caller may see.
struct Reports {
    visibility: VisibilityFilter,
    index: ReplicationIndex,
    answers: BTreeMap<NodeId, NodeReplication>,
}

impl Serve<GetNodeReplication> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: GetNodeReplication,
    ) -> ApiResult<NodeReplication> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = GetNodeReplication { node: other.id.to_string() };
            return self.ask(caller, other, &request).await;
        }
        self.visible_replication(caller).await
    }
}

impl Serve<GetReplication> for Agent {
    async fn serve(&self, caller: &Caller, request: GetReplication) -> ApiResult<Replication> {
        self.fetch_replication(caller, request.uuid).await
    }
}

impl Agent {
    /// Returns this node's part of replication, as far as the caller may see it.
    pub(in crate::api) async fn visible_replication(
        &self,
        caller: &Caller,
    ) -> ApiResult<NodeReplication> {
        let NodeReplication { mut guests, mut replicas } = self.vms.replication().await?;
        let visibility = self.visibility_filter(caller);
        let me = self.id();
        guests.retain(|guest| visibility.is_allowed(AUDIT.on(vm_resource(&me, &guest.uuid))));
        replicas.retain(|kept| {
            visibility.is_allowed(AUDIT.on(vm_resource(&kept.source_id, &kept.uuid)))
        });

        let sees_storages = visibility.can_read_below("storage");
        for guest in &mut guests {
            guest.storage.take_if(|id| !visibility.may_see_storage(id));
            for round in &mut guest.rounds {
                let sees_reason = sees_storages && visibility.may_see_replica_node(&round.node_id);
                if round.problem.is_some() && !sees_reason {
                    round.problem = Some(HIDDEN_PROBLEM.to_owned());
                }
            }
        }
        for kept in &mut replicas {
            kept.storages.retain(|id| visibility.may_see_storage(id));
        }
        Ok(NodeReplication { guests, replicas })
    }

    /// Asks those of `nodes` that are online. A forwarded request can ask only this node.
    pub(in crate::api) async fn ask_for_replication(
        &self,
        caller: &Caller,
        nodes: &BTreeSet<NodeId>,
    ) -> BTreeMap<NodeId, NodeReplication> {
        let me = self.node.id();
        let own = async {
            if !nodes.contains(&me) {
                return None;
            }
            let answer =
                tokio::time::timeout(LIMITS.node_timeout, self.visible_replication(caller));
            answer.await.ok()?.ok()
        };
        let (own, mut answers) = tokio::join!(own, self.ask_others_for_replication(caller, nodes));
        if let Some(own) = own {
            answers.insert(me, own);
        }
        answers
    }

    async fn ask_others_for_replication(
        &self,
        caller: &Caller,
        nodes: &BTreeSet<NodeId>,
    ) -> BTreeMap<NodeId, NodeReplication> {
        let mut found = BTreeMap::new();
        let mut members = list_members(&self.node);
        members.retain(|member| {
            !member.is_self && member.id.parse::<NodeId>().is_ok_and(|id| nodes.contains(&id))
        });
        if members.is_empty() || matches!(caller, Caller::Forwarded(_)) {
            return found;
        }

        let _permit = self.fan_out_permits.acquire().await;
        let mut answers = self.fan_out(caller, members, LIMITS, |member| GetNodeReplication {
            node: member.id.clone(),
        });
        while let Some((member, answer)) = answers.next().await {
            if let (Ok(id), Ok(answer)) = (member.id.parse::<NodeId>(), answer) {
                found.insert(id, answer);
            }
        }
        found
    }

    /// Names the guests that lose a replica if a node leaves the cluster.
    pub(in crate::api) async fn lost_replica_warning(
        &self,
        caller: &Caller,
        node: NodeId,
    ) -> Option<String> {
        let node_id = node.to_string();
        let mut guests = self.fetch_replication(caller, None).await.ok()?.guests;
        guests.retain(|guest| guest.replicas.iter().any(|replica| replica.node_id == node_id));
        if guests.is_empty() {
            return None;
        }
        let names = Vec::from_iter(guests.into_iter().map(|guest| guest.name)).join(", ");
        Some(format!(
            "these guests lose their replica on that node: {names}; choose another node with `peerage \
             guest replicate GUEST --to NODE`, or in their replication job"
        ))
    }

    async fn fetch_replication(
        &self,
        caller: &Caller,
        only: Option<VmId>,
    ) -> ApiResult<Replication> {
        let membership = require_membership(&self.node)?;
        let uuid = only.clone();
        let index = read_replica(&membership, move |replica| {
            ReplicationIndex::read(replica, uuid.as_ref())
        });
        let index = index.await?;
        let answers = self.ask_for_replication(caller, &index.nodes).await;

        let reports = Reports { visibility: self.visibility_filter(caller), index, answers };
        let mut guests = reports.guests();
        guests.retain(|guest| only.as_ref().is_none_or(|uuid| *uuid == guest.uuid));
        guests.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
        Ok(Replication { guests, missing: reports.missing() })
    }
}

impl ReplicationIndex {
    fn read(replica: &Replica, only: Option<&VmId>) -> Self {
        let is_wanted = |uuid: &str| only.is_none_or(|only| only.as_str() == uuid);
        let mut index = Self::default();
        let jobs = ReplicationJob::all(replica);
        for job in jobs.values() {
            index.nodes.extend(&job.policy.nodes);
        }

        for (uuid, node) in vm_index::entries(replica).filter(|(uuid, _)| is_wanted(uuid)) {
            let policy = ReplicationPolicy::of_guest(replica, uuid);
            // Only a guest's node knows whether a job selects it.
            if policy.is_some() || !jobs.is_empty() {
                index.nodes.insert(node);
            }
            index.nodes.extend(policy.into_iter().flat_map(|policy| policy.nodes));
        }

        for (uuid, node) in vm_index::replicas(replica).filter(|(uuid, _)| is_wanted(uuid)) {
            let stale = vm_index::stale_nodes_of(replica, uuid);
            let mut owners = vm_index::nodes_of(replica, uuid);
            owners.retain(|owner| !stale.contains(owner));
            let guest = IndexedGuest {
                owners: owners.clone(),
                policy: ReplicationPolicy::of_guest(replica, uuid),
                replica_nodes: vm_index::replica_nodes_of(replica, uuid),
            };
            index.guests.insert(uuid.to_owned(), guest);
            index.nodes.extend(owners);
            index.nodes.insert(node);
        }
        index
    }
}

impl Reports {
    fn guests(&self) -> Vec<GuestReplication> {
        let mut guests = Vec::new();
        let mut seen = BTreeSet::new();
        for (node, answer) in &self.answers {
            for guest in &answer.guests {
                seen.insert(&guest.uuid);
                guests.push(self.reported_guest(*node, guest));
            }
        }
        for kept in self.answers.values().flat_map(|answer| &answer.replicas) {
            if seen.insert(&kept.uuid) {
                guests.extend(self.unreported_guest(kept));
            }
        }
        guests
    }

    fn missing(&self) -> Vec<String> {
        let roster = &self.visibility.policy.roster;
        let mut names = Vec::new();
        for node in &self.index.nodes {
            if self.is_missing(*node) && self.visibility.may_see_replica_node(&node.to_string()) {
                names.push(roster.name_of(node));
            }
        }
        names.sort();
        names
    }

    fn is_missing(&self, node: NodeId) -> bool {
        self.index.nodes.contains(&node)
            && self.visibility.policy.roster.is_current(&node)
            && !self.answers.contains_key(&node)
    }

    fn reported_guest(&self, owner: NodeId, guest: &ReplicatedGuest) -> GuestReplication {
        let roster = &self.visibility.policy.roster;
        let mut replicas = Vec::new();
        for round in &guest.rounds {
            if let Ok(node) = round.node_id.parse::<NodeId>()
                && roster.is_current(&node)
            {
                replicas.push(self.replica_status(&guest.uuid, node, round));
            }
        }

        let name = &guest.name;
        let mut problem = None;
        if replicas.is_empty() {
            problem = Some(format!(
                "it has no replica, because its policy names only its own node or removed ones: \
                 choose another with `peerage guest replicate {name} --to NODE`"
            ));
        }
        let diverged_on = guest.diverged_on.iter().filter_map(|id| id.parse::<NodeId>().ok());
        GuestReplication {
            uuid: guest.uuid.clone(),
            name: name.clone(),
            node: roster.name_of(&owner),
            node_id: owner.to_string(),
            job: guest.job.clone(),
            every_s: guest.every_s,
            storage: guest.storage.clone(),
            bwlimit: guest.bwlimit,
            replicas,
            diverged_on: diverged_on.map(|node| self.visibility.replica_node_name(node)).collect(),
            problem,
        }
    }

    /// Describes a guest that no node reports, by one of its replicas.
    fn unreported_guest(&self, kept: &KeptReplica) -> Option<GuestReplication> {
        let roster = &self.visibility.policy.roster;
        let uuid = &kept.uuid;
        let indexed = self.index.guests.get(uuid.as_str());
        let source: NodeId = kept.source_id.parse().ok()?;
        let owners = indexed.map(|guest| &guest.owners).filter(|owners| !owners.contains(&source));
        let owner = owners.and_then(|owners| owners.first().copied()).unwrap_or(source);
        if !self.visibility.is_allowed(AUDIT.on(vm_resource(&owner.to_string(), uuid))) {
            return None;
        }

        let mut replicas = Vec::new();
        for node in &self.index.nodes {
            let is_indexed = indexed.is_some_and(|guest| guest.replica_nodes.contains(node));
            if self.find_replica(uuid, *node).is_some() || (is_indexed && self.is_missing(*node)) {
                replicas.push(self.replica_status(uuid, *node, &RoundStatus::default()));
            }
        }

        let name = &kept.name;
        let node = roster.name_of(&owner);
        let problem = if !roster.is_current(&owner) {
            format!("{node} is no longer a member: see `peerage guest recover {name}`")
        } else if self.answers.contains_key(&owner) {
            format!(
                "{node} no longer replicates it: if a replica stays, delete it with `peerage guest \
                 replicate {name} --discard NODE`"
            )
        } else {
            format!(
                "{node} does not answer: if its host is off, see `peerage guest recover {name}`"
            )
        };
        let policy = indexed.and_then(|guest| guest.policy.as_ref());
        let storage = policy.and_then(|policy| policy.storage.clone());
        Some(GuestReplication {
            uuid: uuid.clone(),
            name: name.clone(),
            node,
            node_id: owner.to_string(),
            job: None,
            every_s: kept.every_s,
            storage: storage.filter(|id| self.visibility.may_see_storage(id)),
            bwlimit: policy.and_then(|policy| policy.bwlimit),
            replicas,
            diverged_on: Vec::new(),
            problem: Some(problem),
        })
    }

    fn find_replica(&self, uuid: &VmId, node: NodeId) -> Option<&KeptReplica> {
        self.answers.get(&node)?.replicas.iter().find(|kept| kept.uuid == *uuid)
    }

    fn replica_status(&self, uuid: &VmId, node: NodeId, round: &RoundStatus) -> ReplicaStatus {
        let kept = self.find_replica(uuid, node);
        let state = match kept.filter(|kept| kept.time_ms.is_some()) {
            Some(kept) if kept.is_late => ReplicaState::Late,
            Some(_) => ReplicaState::Ok,
            None if self.is_missing(node) => ReplicaState::Unknown,
            None if round.problem.is_some() => ReplicaState::Failed,
            None => ReplicaState::Copying,
        };
        let mut node_id = node.to_string();
        if !self.visibility.may_see_replica_node(&node_id) {
            node_id.clear();
        }
        ReplicaStatus {
            node: self.visibility.replica_node_name(node),
            node_id,
            state,
            age_ms: kept.and_then(|kept| kept.age_ms),
            time_ms: kept.and_then(|kept| kept.time_ms),
            storages: kept.map(|kept| kept.storages.clone()).unwrap_or_default(),
            size: kept.map(|kept| kept.size),
            progress: round.progress,
            sent: round.sent,
            elapsed_ms: round.elapsed_ms,
            problem: round.problem.clone(),
        }
    }
}

impl VisibilityFilter {
    /// Returns the name of a node that keeps a copy of a guest, or a placeholder.
    pub(in crate::api) fn replica_node_name(&self, node: NodeId) -> String {
        if self.may_see_replica_node(&node.to_string()) {
            self.policy.roster.name_of(&node)
        } else {
            HIDDEN_NODE.to_owned()
        }
    }

    fn may_see_replica_node(&self, id: &str) -> bool {
        [Privilege::MemberAudit, AUDIT, Privilege::GuestMigrate, Privilege::GuestRecover]
            .into_iter()
            .any(|privilege| self.is_allowed(privilege.on(Resource::Node(id))))
    }
}
