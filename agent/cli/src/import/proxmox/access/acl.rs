//! Computes effective privileges by the rules of Proxmox VE (pve-access-control, `roles` in
//! AccessControl.pm and `compile_acl_path` in RPCEnvironment.pm):
//!
//! - From the root down, the roles on a path replace the inherited ones.
//! - On one path, a user's roles replace those of the user's groups.
//! - A guest or storage also gets the roles on its pools.
//! - NoAccess cancels all other roles.

use std::collections::{BTreeMap, BTreeSet};

use super::privileges::{ALL, Privileges};

/// The user who may do everything, whatever the ACL says.
pub(super) const SUPERUSER: &str = "root@pam";

/// A role in an ACL entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct AclRole {
    /// `None` if the role is unknown.
    pub(super) privileges: Option<Privileges>,
    pub(super) propagate: bool,
}

/// The roles of one subject on one path, by name.
pub(super) type AclRoles = BTreeMap<String, AclRole>;

/// A user, with their groups as `@NAME`.
#[derive(Debug)]
pub(super) struct Principal {
    pub(super) name: String,
    pub(super) groups: Vec<String>,
}

/// The access control list, with the pools that it refers to.
#[derive(Debug, Default)]
pub(super) struct Acl {
    /// The roles by path and subject.
    pub(super) entries: BTreeMap<String, BTreeMap<String, AclRoles>>,
    /// The paths of the pools that contain a guest or storage, by its path.
    pools: BTreeMap<String, BTreeSet<String>>,
}

impl Acl {
    pub(super) fn add_role(&mut self, path: &str, subject: &str, name: &str, role: AclRole) {
        let subjects = self.entries.entry(path.to_owned()).or_default();
        subjects.entry(subject.to_owned()).or_default().insert(name.to_owned(), role);
    }

    pub(super) fn add_pool_member(&mut self, pool: &str, path: String) {
        let pools = self.pools.entry(path.clone()).or_default();
        // A guest is in one pool only, the first that names it.
        if pools.is_empty() || !path.starts_with("/vms/") {
            pools.insert(format!("/pool/{pool}"));
        }
    }

    /// Returns the paths of the pools that contain `path`.
    pub(super) fn pools_of<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a String> + use<'a> {
        self.pools.get(path).into_iter().flatten()
    }

    /// Returns the paths of the guests in the pool with this path.
    pub(super) fn guests_of(&self, pool: &str) -> impl Iterator<Item = &String> {
        let members = self.pools.iter().filter(move |(_, pools)| pools.contains(pool));
        members.map(|(path, _)| path).filter(|path| path.starts_with("/vms/"))
    }

    /// Returns the paths on which privileges can differ from the inherited ones.
    pub(super) fn paths(&self) -> BTreeSet<&str> {
        self.entries.keys().chain(self.pools.keys()).map(String::as_str).collect()
    }

    pub(super) fn effective_privileges(&self, user: &Principal, path: &str) -> Privileges {
        if user.name == SUPERUSER {
            return ALL;
        }
        let paths = self.pools_of(path).map(String::as_str).chain([path]);
        let mut privileges = 0;
        for source in paths {
            // NoAccess on the path or on one of its pools cancels everything.
            let Some(inherited) = self.inherited_privileges(user, source) else { return 0 };
            privileges |= inherited;
        }
        privileges
    }

    /// Returns the privileges on `path` without those from pools, or `None` for NoAccess.
    fn inherited_privileges(&self, user: &Principal, path: &str) -> Option<Privileges> {
        // For `/vms/100`, these are `/` and `/vms`.
        let parents = path.match_indices('/').map(|(at, _)| &path[..at.max(1)]);
        for level in parents.chain([path]).rev() {
            let Some(subjects) = self.entries.get(level) else { continue };
            let mut roles = Vec::new();
            // The user's own entries replace those of their groups.
            for names in [std::slice::from_ref(&user.name), &user.groups] {
                if roles.is_empty() {
                    let all = names.iter().filter_map(|name| subjects.get(name)).flatten();
                    roles.extend(all.filter(|(_, role)| role.propagate || level == path));
                }
            }
            if roles.iter().any(|(name, _)| *name == "NoAccess") {
                return None;
            }
            if !roles.is_empty() {
                // Unknown roles alone count as NoAccess: a newer Proxmox VE may restrict with them.
                return roles.iter().filter_map(|(_, role)| role.privileges).reduce(|a, b| a | b);
            }
        }
        Some(0)
    }
}

/// Returns whether `path` is strictly below `ancestor`.
pub(super) fn is_below(path: &str, ancestor: &str) -> bool {
    let rest = path.strip_prefix(ancestor.trim_end_matches('/'));
    path != ancestor && rest.is_some_and(|rest| rest.starts_with('/'))
}
