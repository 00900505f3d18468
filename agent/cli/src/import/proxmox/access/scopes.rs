//! The paths that grants can be given on, each with the paths of Proxmox VE that it covers.

use std::collections::{BTreeMap, BTreeSet};

use peerage_api::access::pools::pool_path;

use super::acl::{Acl, is_below};
use super::privileges::{
    ALL_STORAGE_ROLES, CLUSTER_ROLES, GUEST_ROLES, MIXED_POOL_ROLES, NODE_ROLES,
    POOL_STORAGE_ROLES, Privileges, ROOT_ROLES, STORAGE_ROLES, TargetRole, VM_POOL_ROLES,
    ZONE_ROLES,
};

/// What exists to give grants on.
#[derive(Debug)]
pub(crate) struct Inventory {
    /// The nodes of the Proxmox VE cluster, each with the IDs of its guests.
    pub(crate) nodes: BTreeMap<String, BTreeSet<String>>,
    /// The names of our members.
    pub(crate) members: BTreeSet<String>,
    /// The paths of the imported storages and zones.
    pub(crate) resources: Vec<String>,
    /// The path for grants on the imported copy of each VM, by VMID.
    pub(crate) copies: BTreeMap<String, String>,
    /// The imported pools, by their names in Proxmox VE.
    pub(crate) pools: BTreeMap<String, ImportedPool>,
}

/// A pool that has been imported.
#[derive(Debug)]
pub(crate) struct ImportedPool {
    /// Its name here.
    pub(crate) name: String,
    /// The IDs of the guests that are in it, or whose copies will be.
    pub(crate) guests: BTreeSet<String>,
    pub(crate) has_containers: bool,
}

/// A path to give grants on.
#[derive(Debug)]
pub(super) struct Scope {
    pub(super) path: String,
    pub(super) propagate: bool,
    /// The corresponding path of Proxmox VE. A last segment `*` stands for any child.
    pub(super) source: String,
    /// The paths of Proxmox VE on which a holder must have had the privileges.
    pub(super) covered: Vec<String>,
    roles: &'static [TargetRole],
    /// Why no grant can be given here, if so.
    pub(super) problem: Option<String>,
    /// For a guest, the path of its pool, whose grants reach it.
    pub(super) pool: Option<String>,
    /// Whether only the entries on pools lead to grants here.
    pub(super) is_for_pool_entries: bool,
}

impl Scope {
    fn single(path: String, source: String, roles: &'static [TargetRole]) -> Self {
        Self {
            path,
            propagate: false,
            covered: vec![source.clone()],
            source,
            roles,
            problem: None,
            pool: None,
            is_for_pool_entries: false,
        }
    }

    /// Creates the scope for all children of `parent`.
    fn subtree(path: String, parent: &str, roles: &'static [TargetRole], acl: &Acl) -> Self {
        let mut scope = Self { propagate: true, ..Self::single(path, any_child(parent), roles) };
        for path in acl.paths().into_iter().filter(|path| is_below(path, parent)) {
            scope.covered.push(path.to_owned());
        }
        // A role that does not propagate can hide a restriction on the children.
        let parents = acl.entries.keys().filter(|path| is_below(path, parent));
        let parents = parents.filter(|path| !is_below(path, "/vms") && !is_below(path, "/storage"));
        scope.covered.extend(parents.map(|path| any_child(path)));
        scope
    }

    fn of_all_guests(node: &str, acl: &Acl) -> Self {
        Self::subtree(format!("/nodes/{node}/guests/pve"), "/vms", GUEST_ROLES, acl)
    }

    /// Creates the scope for the pool that Proxmox VE calls `name`.
    fn of_pool(name: &str, pool: &ImportedPool, acl: &Acl) -> Self {
        let roles = if pool.has_containers { MIXED_POOL_ROLES } else { VM_POOL_ROLES };
        let mut scope = Self::single(pool_path(&pool.name), format!("/pool/{name}"), roles);
        scope.covered.extend(acl.guests_of(&scope.source).cloned());
        Self { propagate: true, is_for_pool_entries: true, ..scope }
    }

    fn of_guest(path: String, id: &str, inventory: &Inventory) -> Self {
        let pool = inventory.pools.values().find(|pool| pool.guests.contains(id));
        let pool = pool.map(|pool| pool_path(&pool.name));
        Self { pool, ..Self::single(path, format!("/vms/{id}"), GUEST_ROLES) }
    }

    fn covering(mut self, path: &str) -> Self {
        self.covered.push(path.to_owned());
        self
    }

    fn with_problem(self, problem: Option<String>) -> Self {
        Self { problem, ..self }
    }

    /// Returns the strongest role that these privileges justify here.
    pub(super) fn role_for(&self, privileges: Privileges) -> Option<&'static TargetRole> {
        self.roles.iter().find(|role| privileges & role.requires == role.requires)
    }
}

fn any_child(path: &str) -> String {
    format!("{}/*", path.trim_end_matches('/'))
}

/// Returns the names of the children of `parent` that the ACL mentions.
fn named_below<'a>(acl: &'a Acl, parent: &str) -> Vec<&'a str> {
    let ids = acl.paths().into_iter().filter_map(|path| path.strip_prefix(parent));
    ids.filter(|id| !id.contains('/')).collect()
}

impl Inventory {
    /// Returns why no grant can name the node, if it is not a member.
    fn node_problem(&self, node: &str) -> Option<String> {
        (!self.members.contains(node)).then(|| format!("{node} is not a member"))
    }
}

/// Returns all scopes, each before those that it contains.
pub(super) fn list_scopes(inventory: &Inventory, acl: &Acl) -> Vec<Scope> {
    let mut scopes = vec![
        Scope::subtree("/".into(), "/", ROOT_ROLES, acl).covering("/"),
        Scope::single("/".into(), "/".into(), CLUSTER_ROLES),
        Scope::subtree("/settings/storage".into(), "/storage", ALL_STORAGE_ROLES, acl)
            .covering("/storage"),
    ];

    // A grant on a node does not propagate, because here the node's guests are below it.
    let nodes = inventory.nodes.keys().map(String::as_str).chain(named_below(acl, "/nodes/"));
    for node in BTreeSet::from_iter(nodes) {
        let path = format!("/nodes/{node}");
        let scope = Scope::single(path.clone(), path, NODE_ROLES);
        scopes.push(scope.with_problem(inventory.node_problem(node)));
    }

    // Other members may belong to another Proxmox VE cluster, where the same IDs mean other guests.
    for node in inventory.nodes.keys() {
        scopes.push(Scope::of_all_guests(node, acl).with_problem(inventory.node_problem(node)));
    }
    if inventory.nodes.is_empty() {
        let problem = "the directory has neither nodes/ nor .vmlist to locate guests";
        scopes.push(Scope::of_all_guests("?", acl).with_problem(Some(problem.to_owned())));
    }
    scopes.extend(inventory.pools.iter().map(|(name, pool)| Scope::of_pool(name, pool, acl)));
    let guests =
        inventory.nodes.values().flatten().map(String::as_str).chain(named_below(acl, "/vms/"));
    for id in BTreeSet::from_iter(guests) {
        let (node, problem) = match inventory.nodes.iter().find(|(_, ids)| ids.contains(id)) {
            Some((node, _)) => (node.as_str(), inventory.node_problem(node)),
            None => ("?", Some(format!("guest {id} is in neither nodes/ nor .vmlist"))),
        };
        let path = format!("/nodes/{node}/guests/pve/{id}");
        scopes.push(Scope::of_guest(path, id, inventory).with_problem(problem));
    }

    for (id, path) in &inventory.copies {
        scopes.push(Scope::of_guest(path.clone(), id, inventory));
    }

    add_resource_scopes(inventory, acl, &mut scopes);
    scopes
}

/// Adds the scopes of single storages and zones.
fn add_resource_scopes(inventory: &Inventory, acl: &Acl, scopes: &mut Vec<Scope>) {
    for (section, parent, roles) in
        [("storage/", "/storage/", STORAGE_ROLES), ("network/", "/sdn/zones/", ZONE_ROLES)]
    {
        let imported_ids = inventory.resources.iter().filter_map(|path| path.strip_prefix(section));
        // Proxmox VE's zone IDs have no hyphen, so this suffix is one that the import added.
        let imported_by_pve_id = BTreeMap::from_iter(imported_ids.map(|id| match section {
            "network/" => (id.trim_end_matches("-zone").to_owned(), id),
            _ => (id.to_owned(), id),
        }));
        let ids = imported_by_pve_id.keys().map(String::as_str);
        let named: Vec<&str> = named_below(acl, parent);
        for id in BTreeSet::from_iter(ids.chain(named)) {
            let name = imported_by_pve_id.get(id);
            let problem = name.is_none().then(|| format!("{section}{id} was not imported"));
            let path = format!("/settings/{section}{}", name.copied().unwrap_or(id));
            let source = format!("{parent}{id}");
            // A pool has no storages here, so its users get the use of each.
            if problem.is_none() && acl.pools_of(&source).next().is_some() {
                let scope = Scope::single(path.clone(), source.clone(), POOL_STORAGE_ROLES);
                scopes.push(Scope { is_for_pool_entries: true, ..scope });
            }
            scopes.push(Scope::single(path, source, roles).with_problem(problem));
        }
    }
}
