//! Builds the tree of nodes and guests, filtered by the caller's privileges.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_access_proto::{Caller, Policy, Privilege, Resource, decide};
use peerage_api::access::pools::PooledGuest;
use peerage_api::cluster::members::MemberState;
use peerage_api::guests::{Branch, EngineStatus, Guest, Host};
use peerage_api::target::Target;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_guests::NodeGuests;
use peerage_host::clock::rfc3339;
use peerage_inventory::vmids::Vmids;
use peerage_inventory::{
    Engine, Guest as ListedGuest, GuestKey, Health, Labels, Load, SourceStatus, State, hosts,
};
use peerage_types::id::NodeId;

use crate::api::{Agent, VisibilityFilter, members};

const AUDIT: Privilege = Privilege::GuestAudit;

/// A node of the tree, without its guests.
pub(in crate::api) struct TreeNode {
    pub(in crate::api) id: NodeId,
    pub(in crate::api) name: String,
    pub(in crate::api) state: MemberState,
}

impl Agent {
    /// Returns the nodes that can match `target`, with their guests. Waits at most one second for
    /// inventories.
    pub(in crate::api) async fn fetch_guest_tree(
        &self,
        caller: &Caller,
        target: &Target,
    ) -> Vec<Branch> {
        let tree_nodes = self.matching_nodes(target);
        let mut node_guests = self.fetch_guests_of(&tree_nodes).await;

        // A VM of a dead node may have been recovered on a node that the target leaves out.
        let mut later_hosts = Vec::new();
        for node in &tree_nodes {
            if node.state == MemberState::Down
                && let Some(list) = node_guests.get(&node.id)
            {
                later_hosts.extend(self.online_hosts_of(&list.inventory.guests));
            }
        }
        later_hosts.retain(|host| tree_nodes.iter().all(|node| node.id != *host));
        later_hosts.sort_unstable();
        later_hosts.dedup();
        if !later_hosts.is_empty() {
            node_guests.extend(self.guests.fetch_guests(&later_hosts).await);
        }
        self.build_branches(caller, target, tree_nodes, &node_guests)
    }

    pub(super) async fn fetch_guests_of(&self, nodes: &[TreeNode]) -> BTreeMap<NodeId, NodeGuests> {
        let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
        self.guests.fetch_guests(&ids).await
    }

    /// Returns the online members that have hosted one of the manageable guests among `guests`.
    fn online_hosts_of(&self, guests: &[ListedGuest]) -> Vec<NodeId> {
        let policy = self.sign_in.rights().policy();
        let mut hosts = Vec::new();
        for guest in guests {
            hosts.extend(policy.access.pve_hosts().vms().all(guest.key()));
        }
        if !hosts.is_empty() {
            let mut online = self.all_nodes();
            online.retain(|node| node.state == MemberState::Alive);
            hosts.retain(|host| online.iter().any(|node| node.id == *host));
        }
        hosts
    }

    /// Returns the tree of nodes and guests immediately, from cached inventories. Missing
    /// inventories are fetched in the background and trigger a change notification when they
    /// arrive.
    pub fn cached_tree(&self, caller: &Caller, target: &Target) -> Vec<Branch> {
        if !decide(&self.sign_in.rights().policy(), caller, AUDIT.on(Resource::Anywhere)).allows() {
            return Vec::new();
        }
        let tree_nodes = self.matching_nodes(target);
        let ids: Vec<NodeId> = tree_nodes.iter().map(|node| node.id).collect();
        let node_guests = self.guests.cached_guests(&ids);
        self.build_branches(caller, target, tree_nodes, &node_guests)
    }

    /// Parses a guest selector.
    ///
    /// # Errors
    /// The selector is malformed or names an unknown node or pool.
    pub(super) fn parse_selector(&self, text: &str) -> ApiResult<Target> {
        let target = Target::of_guests(text)?;
        for name in target.named_pools() {
            if self.sign_in.rights().policy().access.pools().named(&name).is_none() {
                let error =
                    ApiError::new(ErrorCode::NotFound, format!("there is no pool {name:?}"));
                return Err(error.hint("`peerage pool list` shows them"));
            }
        }

        let nodes = self.all_nodes();
        for name in target.named_nodes() {
            if !nodes
                .iter()
                .any(|node| node.name.to_lowercase() == name || node.id.to_string() == name)
            {
                return Err(ApiError::new(
                    ErrorCode::NotFound,
                    format!("there is no node {name:?}"),
                )
                .hint("`peerage node list` lists the members"));
            }
        }
        Ok(target)
    }

    pub(super) fn all_nodes(&self) -> Vec<TreeNode> {
        self.matching_nodes(&Target::default())
    }

    /// Returns this node and the current members, sorted by name, as far as `target` can match them.
    pub(in crate::api) fn matching_nodes(&self, target: &Target) -> Vec<TreeNode> {
        let me = self.node.id();
        let mut tree_nodes =
            vec![TreeNode { id: me, name: self.node.name(), state: MemberState::Alive }];
        let labels = self.node_and_guest_labels();
        if let Some(membership) = self.node.membership() {
            let roster = membership.roster();
            let statuses = membership.members.statuses();
            tree_nodes.extend(roster.current().filter(|member| member.id != me).map(|member| {
                let state = statuses
                    .get(&member.id)
                    .map_or(MemberState::Suspect, |status| members::state_to_api(status.state));
                TreeNode { id: member.id, name: member.name.clone(), state }
            }));
        }
        tree_nodes.retain(|node| {
            target.may_match_node(&node.name, &node.id.to_string(), labels.tags_of_node(&node.id))
        });
        tree_nodes.sort_by(|a, b| a.name.cmp(&b.name));
        tree_nodes
    }

    pub(super) fn node_and_guest_labels(&self) -> std::sync::Arc<Labels> {
        self.node.membership().map(|membership| membership.labels()).unwrap_or_default()
    }

    fn build_branches(
        &self,
        caller: &Caller,
        target: &Target,
        tree_nodes: Vec<TreeNode>,
        node_guests: &BTreeMap<NodeId, NodeGuests>,
    ) -> Vec<Branch> {
        let known = self.guests.known_inventories();
        let inventories =
            Vec::from_iter(known.iter().map(|(node, inventory)| (*node, &**inventory)));
        let builder = TreeBuilder {
            virtual_members: hosts(&inventories),
            policy: &self.sign_in.rights().policy(),
            labels: &self.node_and_guest_labels(),
            vmids: &self.vms.vmids(),
            now_ms: self.now_ms(),
            caller,
            target,
            node_guests,
        };
        tree_nodes.into_iter().filter_map(|node| builder.build_branch(node)).collect()
    }
}

impl VisibilityFilter {
    pub(super) fn may_audit_guest(&self, node: &str, engine: Engine, key: &str) -> bool {
        self.is_allowed(AUDIT.on(Resource::Guest { node, engine: engine.as_str(), key }))
    }
}

/// The inputs for building a guest tree response. A branch of the tree is one node with its guests.
struct TreeBuilder<'d> {
    policy: &'d Policy,
    caller: &'d Caller,
    target: &'d Target,
    labels: &'d Labels,
    vmids: &'d Vmids,
    /// For each cluster member that is itself a VM or container: the node that hosts it, and its
    /// guest key there.
    virtual_members: BTreeMap<NodeId, (NodeId, GuestKey)>,
    node_guests: &'d BTreeMap<NodeId, NodeGuests>,
    now_ms: u64,
}

impl TreeBuilder<'_> {
    /// Builds the tree entry for a node and its guests. Returns `None` if the caller is allowed to
    /// see neither the whole node nor any of its guests.
    fn build_branch(&self, TreeNode { id: node, name, state }: TreeNode) -> Option<Branch> {
        let node_guests = self.node_guests.get(&node);
        let age = node_guests.and_then(|node_guests| node_guests.age);
        let host = self.virtual_members.get(&node).filter(|(host, guest)| {
            self.can_see_guest(&host.to_string(), guest.engine, &guest.key)
        });
        let mut branch = Branch {
            tags: self.labels.tags_of_node(&node).to_vec(),
            maintenance: self.labels.maintenance(&node).cloned(),
            host: host.map(|(host, guest)| Host {
                node: self.policy.roster.name_of(host),
                engine: guest.engine,
                key: guest.key.clone(),
            }),
            known: node_guests.is_some(),
            age_s: age.map(rounded_seconds),
            engines: Vec::new(),
            guests: Vec::new(),
            name,
            id: node.to_string(),
            state,
        };

        let sees_all =
            decide(self.policy, self.caller, AUDIT.on(Resource::Node(&branch.id))).allows();
        let Some(NodeGuests { inventory, loads, .. }) = node_guests else {
            return sees_all.then_some(branch);
        };

        let members_here: Vec<_> =
            self.virtual_members.iter().filter(|(_, (host, _))| *host == node).collect();
        let mut visible_sources = Vec::new();
        for (index, guest) in inventory.guests.iter().enumerate() {
            if !self.can_see_guest(&branch.id, guest.engine, guest.key()) {
                continue;
            }
            if !visible_sources.contains(&guest.source()) {
                visible_sources.push(guest.source());
            }
            let hosts = self.policy.access.pve_hosts().hosts_of(&node, guest.engine, guest.key());
            // The last known list of a dead node still has the VMs that were recovered elsewhere.
            let other_hosts = &hosts[1..];
            if branch.state == MemberState::Down && self.is_listed_now(other_hosts, guest) {
                continue;
            }

            let status = inventory.status(guest.source());
            let load = loads.get(index).copied().unwrap_or_default();
            let mut api_guest = self.guest_to_api(&branch, guest, status, load);
            let member = members_here
                .iter()
                .find(|(_, (_, key))| key.engine == guest.engine && key.key == guest.key());
            api_guest.member = member.map(|(member, _)| self.policy.roster.name_of(member));
            let assigned_tags = self.labels.tags_across(&hosts, guest.engine, guest.key());
            api_guest
                .tags
                .extend(assigned_tags.into_iter().filter(|tag| !guest.tags.contains(tag)));
            if self.target.matches(&PooledGuest::new(&api_guest, &self.policy.access)) {
                branch.guests.push(api_guest);
            }
        }
        branch.guests.sort_by(|a, b| (&a.name, a.engine).cmp(&(&b.name, b.engine)));

        for status in &inventory.sources {
            if sees_all || visible_sources.contains(&status.source) {
                branch.engines.push(self.engine_status_to_api(status, sees_all));
            }
        }
        (sees_all || !visible_sources.is_empty()).then_some(branch)
    }

    /// Returns whether `guest` is manageable, and is in a current inventory (one without an age) of
    /// one of `hosts`.
    fn is_listed_now(&self, hosts: &[NodeId], guest: &ListedGuest) -> bool {
        let mut known = hosts.iter().filter_map(|host| self.node_guests.get(host));
        guest.is_manageable()
            && known
                .any(|list| list.age.is_none() && list.inventory.guest(&guest.full_key()).is_some())
    }

    fn guest_to_api(
        &self,
        branch: &Branch,
        guest: &ListedGuest,
        status: Option<&SourceStatus>,
        load: Load,
    ) -> Guest {
        let health = status.map_or(Health::Ok, |status| status.health);
        let age_s = status.and_then(|status| self.status_age_seconds(status)).or(branch.age_s);
        let is_unknown = branch.state == MemberState::Down || health == Health::Absent;
        let is_stale = branch.age_s.is_some();
        let load = if is_stale || is_unknown { Load::default() } else { load };
        Guest {
            node: branch.name.clone(),
            node_id: branch.id.clone(),
            name: guest.name.clone(),
            engine: guest.engine,
            id: guest.id.clone(),
            key: guest.key().to_owned(),
            kind: guest.kind,
            state: if is_unknown { State::Unknown } else { guest.state },
            engine_state: guest.word.clone(),
            since: guest.since_ms.map(rfc3339),
            cpu_percent: load.cpu_percent(),
            memory_bytes: load.memory_bytes(),
            addresses: guest.addresses.iter().map(ToString::to_string).collect(),
            macs: guest.macs.clone(),
            image: guest.image.clone(),
            managed_by: guest.manager.clone(),
            tags: guest.tags.clone(),
            node_tags: branch.tags.clone(),
            engine_health: health,
            vmid: self
                .vmids
                .get(guest.key())
                .filter(|_| guest.is_manageable())
                .map(|held| held.vmid),
            age_s,
            member: None,
        }
    }

    fn engine_status_to_api(&self, status: &SourceStatus, sees_all: bool) -> EngineStatus {
        EngineStatus {
            engine: status.source.engine,
            user: status.source.user,
            health: status.health,
            message: Some(status.why.clone()).filter(|why| !why.is_empty()),
            age_s: self.status_age_seconds(status),
            running: status.running.filter(|_| sees_all),
        }
    }

    fn status_age_seconds(&self, status: &SourceStatus) -> Option<f64> {
        let age_ms = self.now_ms.saturating_sub(status.known_ms?);
        Some(rounded_seconds(Duration::from_millis(age_ms)))
    }

    fn can_see_guest(&self, node: &str, engine: Engine, key: &str) -> bool {
        let guest = Resource::Guest { node, engine: engine.as_str(), key };
        decide(self.policy, self.caller, AUDIT.on(guest)).allows()
    }
}

/// Converts a duration to seconds, rounded to one decimal place.
fn rounded_seconds(age: Duration) -> f64 {
    (age.as_secs_f64() * 10.0).round() / 10.0
}
