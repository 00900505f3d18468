//! Plans the grants for the ACL entries.

use std::collections::{BTreeMap, BTreeSet};

use super::acl::{Acl, AclRole, AclRoles, Principal, SUPERUSER, is_below};
use super::privileges::{ALL, Privileges, TargetRole, UNMAPPED};
use super::scopes::Scope;
use super::user_cfg::UserConfig;
use crate::import::report::Report;

/// A grant that the ACL justifies.
#[derive(Debug)]
pub(super) struct PlannedGrant<'a> {
    /// `user:NAME` or `group:NAME`.
    pub(super) to: String,
    pub(super) role: &'static TargetRole,
    pub(super) scope: &'a Scope,
}

/// The users and groups that may receive grants.
#[derive(Debug, Default)]
pub(super) struct Grantees {
    pub(super) users: BTreeSet<String>,
    pub(super) groups: BTreeSet<String>,
}

/// Returns the grants that give each grantee as much as possible of what they had, and no more.
pub(super) fn plan_grants<'a>(
    config: &'a UserConfig,
    scopes: &'a [Scope],
    grantees: &'a Grantees,
    report: &mut Report,
) -> Vec<PlannedGrant<'a>> {
    let mut users = BTreeMap::new();
    for name in &grantees.users {
        let groups = config.groups.iter().filter(|(_, group)| group.users.contains(name));
        let groups = groups.map(|(group, _)| format!("@{group}")).collect();
        users.insert(name.as_str(), Principal { name: name.clone(), groups });
    }

    let mut planner = Planner { acl: &config.acl, scopes, grantees, grants: BTreeMap::new() };
    if let Some(root) = users.get(SUPERUSER) {
        let role = AclRole { privileges: Some(ALL), propagate: true };
        let roles = AclRoles::from([("Administrator".to_owned(), role)]);
        planner.plan_entry("/", SUPERUSER, &roles, &[root], report);
    }
    for (path, subjects) in &config.acl.entries {
        for (subject, roles) in subjects {
            let mut holders = Vec::from_iter(users.values());
            holders.retain(|user| user.name == *subject || user.groups.contains(subject));
            let is_group =
                subject.strip_prefix('@').is_some_and(|group| grantees.groups.contains(group));
            if holders.is_empty() && !is_group {
                let reason = "it applies to a token, or to no imported and enabled user";
                report.skip(&format!("acl {path} {subject}"), reason);
            } else {
                planner.plan_entry(path, subject, roles, &holders, report);
            }
        }
    }
    planner.grants.into_values().flatten().collect()
}

struct Planner<'a> {
    acl: &'a Acl,
    scopes: &'a [Scope],
    grantees: &'a Grantees,
    /// The grants so far, by grantee.
    grants: BTreeMap<String, Vec<PlannedGrant<'a>>>,
}

impl<'a> Planner<'a> {
    /// Plans the grants for the `roles` of `subject` on `path`, and reports what they cannot express.
    /// `holders` are the users that the subject stands for.
    fn plan_entry(
        &mut self,
        path: &str,
        subject: &str,
        roles: &AclRoles,
        holders: &[&Principal],
        report: &mut Report,
    ) {
        let item = format!("acl {path} {subject}");
        let mut is_mapped = false;
        for scope in self.scopes {
            let offered = self.offered_privileges(path, roles, scope);
            let Some(offered_role) = scope.role_for(offered) else { continue };
            is_mapped = true;

            // Each candidate is a grantee, the groups whose grant would make its own needless, and a role.
            let mut candidates = Vec::new();
            if let Some((name, role)) = self.group_role(subject, holders, scope, offered) {
                candidates.push((format!("group:{name}"), Vec::<String>::new(), role));
            }
            for user in holders {
                let role = self.role_of(user, scope, offered);
                if role != Some(offered_role) {
                    let reason = format!(
                        "other entries restrict {}, who therefore gets fewer privileges",
                        user.name
                    );
                    report.skip(&item, &reason);
                }
                let groups = user.groups.iter().map(|group| group.replacen('@', "group:", 1));
                if let Some(role) = role {
                    candidates.push((format!("user:{}", user.name), groups.collect(), role));
                }
            }

            for (grantee, groups, role) in candidates {
                if self.has_grant(&grantee, role, scope)
                    || groups.iter().any(|group| self.has_grant(group, role, scope))
                {
                    continue;
                }
                match &scope.problem {
                    Some(problem) => report.skip(&item, problem),
                    None => {
                        let grant = PlannedGrant { to: grantee, role, scope };
                        self.grants.entry(grant.to.clone()).or_default().push(grant);
                    }
                }
            }
        }

        let names = Vec::from_iter(roles.keys().map(String::as_str)).join(", ");
        let privileges = roles.values().filter_map(|role| role.privileges).fold(0, |a, b| a | b);
        let is_full_administrator = privileges == ALL && path == "/";
        if roles.contains_key("NoAccess") {
            report.skip(&item, "NoAccess needs no deny rule: the grants leave out what it hides");
        } else if !is_mapped {
            report.skip(&item, &format!("{names} has no equivalent on this path"));
        } else if privileges & UNMAPPED != 0 && !is_full_administrator {
            report.skip(&item, &format!("some privileges of {names} have no equivalent"));
        }
    }

    /// Returns the name and the role of `subject`, if it is a group whose members all had that role.
    fn group_role<'s>(
        &self,
        subject: &'s str,
        members: &[&Principal],
        scope: &Scope,
        offered: Privileges,
    ) -> Option<(&'s str, &'static TargetRole)> {
        let name = subject.strip_prefix('@').filter(|name| self.grantees.groups.contains(*name))?;
        // A group's grant also goes to whoever joins it later.
        let newcomer = Principal { name: String::new(), groups: vec![subject.to_owned()] };
        let role = self.role_of(&newcomer, scope, offered)?;
        let mut member_roles = members.iter().map(|user| self.role_of(user, scope, offered));
        member_roles
            .all(|held| held.is_some_and(|held| implies(held, role)))
            .then_some((name, role))
    }

    /// Returns the role for those `offered` privileges that the user has everywhere in `scope`.
    fn role_of(
        &self,
        user: &Principal,
        scope: &Scope,
        offered: Privileges,
    ) -> Option<&'static TargetRole> {
        let held = scope.covered.iter().map(|path| self.acl.effective_privileges(user, path));
        scope.role_for(held.fold(offered, |common, held| common & held))
    }

    /// Returns the privileges that an entry on `path` gives in `scope`, unless others replace it.
    fn offered_privileges(&self, path: &str, roles: &AclRoles, scope: &Scope) -> Privileges {
        if scope.is_for_pool_entries && path != "/pool" && !is_below(path, "/pool") {
            return 0;
        }
        let applicable = roles.values().filter(|role| {
            let mut targets = self.acl.pools_of(&scope.source).chain([&scope.source]);
            targets.any(|target| target == path || (role.propagate && is_below(target, path)))
        });
        applicable.filter_map(|role| role.privileges).fold(0, |a, b| a | b)
    }

    /// Returns whether a planned grant already gives `role` in `scope`.
    fn has_grant(&self, to: &str, role: &TargetRole, scope: &Scope) -> bool {
        self.grants.get(to).into_iter().flatten().any(|grant| {
            let is_inside = grant.scope.propagate && is_below(&scope.path, &grant.scope.path);
            let is_in_pool = scope.pool.as_ref() == Some(&grant.scope.path);
            (is_inside || is_in_pool || grant.scope.path == scope.path) && implies(grant.role, role)
        })
    }
}

fn implies(stronger: &TargetRole, weaker: &TargetRole) -> bool {
    stronger.requires & weaker.requires == weaker.requires
}
