//! Handlers that add to the operations on nodes which VMs, backup jobs and permissions they affect.
//!
//! The warnings never refuse an operation, and name only what the caller may see.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::{Caller, Grantee, Privilege, Resource, ResourcePath, Scope};
use peerage_api::access::pools::PooledGuest;
use peerage_api::cluster::members::{RemoveMember, Removed, RenameMember, Renamed};
use peerage_api::cluster::node::{Departure, Join, Joined, Leave};
use peerage_api::guests::backups::JobFilter;
use peerage_api::guests::node_vms::{GetNodeVms, JobSelection, NodeVms, join_names};
use peerage_api::guests::{Guest, TagGuest, TagNode, Tagged};
use peerage_api::target::{Key, PoolReading, Subject, Target};
use peerage_api::{ApiResult, WithVmWarnings};
use peerage_backups::jobs::BackupJob;
use peerage_cluster::roster::is_same_name;
use peerage_inventory::{Engine, Health, Kind};
use peerage_types::id::NodeId;
use tracing::debug;

use crate::api::{Agent, Serve, VisibilityFilter};

impl Serve<GetNodeVms> for Agent {
    async fn serve(&self, caller: &Caller, request: GetNodeVms) -> ApiResult<NodeVms> {
        let node = self.resolve_node_id(&request.node)?;
        Ok(self.node_vms(caller, node).await)
    }
}

impl Serve<RenameMember> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: RenameMember,
    ) -> ApiResult<WithVmWarnings<Renamed>> {
        let node = request.node.clone();
        self.compare_selections(caller, &node, self.rename_member(caller, request)).await
    }
}

impl Serve<TagNode> for Agent {
    async fn serve(&self, caller: &Caller, request: TagNode) -> ApiResult<WithVmWarnings<Tagged>> {
        let node = request.node.clone();
        self.compare_selections(caller, &node, self.tag_node(caller, request)).await
    }
}

impl Serve<TagGuest> for Agent {
    async fn serve(&self, caller: &Caller, request: TagGuest) -> ApiResult<WithVmWarnings<Tagged>> {
        let node = request.node.clone();
        self.compare_selections(caller, &node, self.tag_guest(caller, request)).await
    }
}

impl Serve<RemoveMember> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: RemoveMember,
    ) -> ApiResult<WithVmWarnings<Removed>> {
        // The removal discards the node's inventory, so the VMs are read first.
        let mut vm_warnings = Vec::new();
        if let Ok(node) = self.resolve_node_id(&request.node) {
            vm_warnings = self.node_vms(caller, node).await.departure_warnings();
            vm_warnings.extend(self.lost_replica_warning(caller, node).await);
        }
        let result = self.remove_member(caller, request).await?;
        Ok(WithVmWarnings { result, vm_warnings })
    }
}

impl Serve<Leave> for Agent {
    async fn serve(&self, caller: &Caller, request: Leave) -> ApiResult<WithVmWarnings<Departure>> {
        let mut vm_warnings = self.node_vms(caller, self.node.id()).await.departure_warnings();
        vm_warnings.extend(self.lost_replica_warning(caller, self.node.id()).await);
        let result = self.leave(caller, request).await?;
        Ok(WithVmWarnings { result, vm_warnings })
    }
}

impl Serve<Join> for Agent {
    async fn serve(&self, caller: &Caller, request: Join) -> ApiResult<WithVmWarnings<Joined>> {
        let result = self.join(caller, request).await?;
        let vm_warnings =
            if result.already { Vec::new() } else { self.join_warnings(caller).await };
        Ok(WithVmWarnings { result, vm_warnings })
    }
}

impl Agent {
    /// Returns the VMs of a node. Does not ask that node if the cluster has no backup job.
    pub(in crate::api) async fn vms_for_jobs(&self, caller: &Caller, node: NodeId) -> NodeVms {
        if self.enabled_job_filters().await.is_empty() {
            return NodeVms::default();
        }
        self.node_vms(caller, node).await
    }

    /// Runs `change`, and compares what the jobs select on `node` before and after it.
    pub(in crate::api) async fn compare_selections<T>(
        &self,
        caller: &Caller,
        node: &str,
        change: impl Future<Output = ApiResult<T>>,
    ) -> ApiResult<WithVmWarnings<T>> {
        // The change has its own error for an unknown node.
        let Ok(node) = self.resolve_node_id(node) else {
            return Ok(WithVmWarnings { result: change.await?, vm_warnings: Vec::new() });
        };
        let before = self.vms_for_jobs(caller, node).await;
        let result = change.await?;
        let after = self.vms_for_jobs(caller, node).await;
        Ok(WithVmWarnings { result, vm_warnings: after.selection_warnings(&before) })
    }

    async fn node_vms(&self, caller: &Caller, node: NodeId) -> NodeVms {
        let (mut summary, vms) = self.fetch_vms(caller, node).await;
        if vms.is_empty() && !summary.incomplete {
            return summary;
        }

        let failover = self.vms.failover_records().await;
        summary.allows_failover = failover.is_ok_and(|records| records.nodes.contains_key(&node));

        let visibility = self.visibility_filter(caller);
        let policy = &visibility.policy;
        let sees_all_jobs = visibility.is_allowed(Privilege::GuestAudit.on(Resource::Root));
        let places: Vec<Placement> =
            policy.roster.others(node).map(|other| self.placement_on(other)).collect();
        for (job, filter) in self.enabled_job_filters().await {
            let mut selection = JobSelection::default();
            for vm in &vms {
                let pooled = &PooledGuest::new(vm, &policy.access);
                if !filter.matches(pooled) {
                    continue;
                }
                selection.vms.insert(vm.name.clone());
                if places.iter().any(|place| !filter.matches(&PlacedVm { vm: pooled, place })) {
                    selection.node_bound.insert(vm.name.clone());
                }
            }
            if sees_all_jobs || !selection.vms.is_empty() {
                summary.jobs.insert(job, selection);
            }
        }

        // A path is affected if it names the node, or one of its VMs under any host of that VM.
        summary.grantees = visibility.grantees_on(|path| {
            let Some(named) = path.node() else { return false };
            let Some(uuid) = path.vm_uuid() else { return named == node };
            let hosts = policy.access.pve_hosts().hosts_of(&named, Engine::of_uuid(uuid), uuid);
            hosts.contains(&node) && vms.iter().any(|vm| vm.key == uuid)
        });
        summary
    }

    /// Returns the visible VMs of a node, and a summary that has neither jobs nor grantees.
    async fn fetch_vms(&self, caller: &Caller, node: NodeId) -> (NodeVms, Vec<Guest>) {
        let target = Target::of_guests(&format!("node:{node}")).expect("an ID is a valid value");
        let Some(branch) = self.fetch_guest_tree(caller, &target).await.pop() else {
            return (NodeVms::default(), Vec::new());
        };
        let mut vms = branch.guests;
        vms.retain(Guest::is_manageable);
        let is_engine_failing = branch.engines.iter().any(|status| match status.engine {
            Engine::Libvirt => !matches!(status.health, Health::Ok | Health::Slow),
            Engine::Incus => matches!(status.health, Health::Hung | Health::Failed),
            _ => false,
        });
        let containers = vms.iter().filter(|guest| guest.kind == Kind::Container);
        let summary = NodeVms {
            node: branch.name,
            incomplete: !branch.known || is_engine_failing,
            vms: vms.iter().map(|vm| vm.name.clone()).collect(),
            containers: containers.map(|container| container.name.clone()).collect(),
            ..NodeVms::default()
        };
        (summary, vms)
    }

    /// Names the VMs that this node has brought, and what still refers to a former member that had
    /// its name.
    async fn join_warnings(&self, caller: &Caller) -> Vec<String> {
        let (summary, guests) = self.fetch_vms(caller, self.node.id()).await;
        let Some(vms) = join_names(&summary.vms) else { return Vec::new() };
        let node = &summary.node;
        let mut warnings = vec![format!(
            "these VMs have joined with {node}: {vms}; `peerage guest backup status` shows which \
             jobs back them up"
        )];

        let visibility = self.visibility_filter(caller);
        let members = visibility.policy.roster.all();
        let namesakes: Vec<NodeId> = members
            .filter(|member| !member.is_current() && is_same_name(&member.given_name, node))
            .map(|member| member.id)
            .collect();
        let places: Vec<Placement> = namesakes.iter().map(|old| self.placement_on(*old)).collect();
        for (job, filter) in self.enabled_job_filters().await {
            let mut lost = BTreeSet::new();
            for vm in &guests {
                let pooled = &PooledGuest::new(vm, &visibility.policy.access);
                if !filter.matches(pooled)
                    && places.iter().any(|place| filter.matches(&PlacedVm { vm: pooled, place }))
                {
                    lost.insert(vm.name.clone());
                }
            }
            if let Some(vms) = join_names(&lost) {
                warnings.push(format!(
                    "the backup job {job} selects by the ID or the tags of the former member \
                     {node}, so it misses these VMs: {vms}"
                ));
            }
        }

        let grantees = visibility.grantees_on(|path| {
            path.vm_uuid().is_none() && path.node().is_some_and(|named| namesakes.contains(&named))
        });
        if let Some(grantees) = join_names(&grantees) {
            warnings.push(format!(
                "the permissions of {grantees} on the former member {node} do not apply to this \
                 node or its VMs: add them again"
            ));
        }
        warnings
    }

    /// Returns the filters by job ID. A job whose filter is invalid selects nothing.
    async fn enabled_job_filters(&self) -> BTreeMap<String, JobFilter> {
        let mut filters = BTreeMap::new();
        let Some(membership) = self.node.membership() else { return filters };
        let jobs = membership.replica.read(BackupJob::all).await.unwrap_or_else(|error| {
            debug!(%error, "the backup jobs cannot be read, so no warning names them");
            BTreeMap::new()
        });
        for (id, job) in jobs {
            if job.enabled
                && let Ok(filter) = JobFilter::of(&job)
            {
                filters.insert(id, filter);
            }
        }
        filters
    }

    fn placement_on(&self, node: NodeId) -> Placement {
        let Some(membership) = self.node.membership() else { return Placement::default() };
        Placement {
            name: membership.roster().name_of(&node),
            id: node.to_string(),
            tags: membership.labels().tags_of_node(&node).to_vec(),
        }
    }
}

/// What a filter sees of a node.
#[derive(Default)]
struct Placement {
    name: String,
    id: String,
    tags: Vec<String>,
}

/// A VM as a filter would see it on another node.
struct PlacedVm<'a> {
    vm: &'a PooledGuest<'a>,
    place: &'a Placement,
}

impl Subject for PlacedVm<'_> {
    fn has(&self, key: Option<Key>, predicate: &dyn Fn(&str) -> bool) -> bool {
        match key {
            Some(Key::Node) => predicate(&self.place.name) || predicate(&self.place.id),
            Some(Key::NodeTag) => self.place.tags.iter().any(|tag| predicate(tag)),
            _ => self.vm.has(key, predicate),
        }
    }

    fn pool_labels(&self, reading: PoolReading) -> Vec<String> {
        self.vm.pool_labels(reading)
    }
}

impl VisibilityFilter {
    /// Returns who has a visible grant, deny rule or token scope on a path that `is_affected`.
    fn grantees_on(&self, is_affected: impl Fn(&ResourcePath) -> bool) -> BTreeSet<String> {
        let policy = &self.policy;
        let mut grantees = Vec::new();
        for grant in policy.access.grants() {
            if let Some(id) = grant.id
                && !grant.is_over_at(policy.now_ms)
                && is_affected(&grant.place)
                && self.is_allowed(Privilege::AccessAudit.on(Resource::Grant(&id.to_string())))
            {
                grantees.push(grant.to);
            }
        }
        for token in policy.access.tokens() {
            let mut scopes = token.scopes.iter();
            if token.is_valid_at(policy.now_ms)
                && scopes.any(|scope| matches!(scope, Scope::Role(_, path) if is_affected(path)))
                && self
                    .is_allowed(Privilege::AccessAudit.on(Resource::Token(&token.id.to_string())))
            {
                grantees.push(Grantee::Token(token.id));
            }
        }

        let names = grantees
            .iter()
            .map(|to| policy.access.name_of_grantee(to, |node| policy.roster.name_of(node)));
        names.collect()
    }
}
