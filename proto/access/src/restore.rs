//! Restores the RBAC configuration of a backup into a new cluster.
//!
//! Users, groups, roles and grants keep their IDs. A disabled default grant stays disabled, or
//! users would regain rights. Group memberships and rights with unresolved conflicts are skipped
//! and reported. If several entries have the same name, the one that displays it without a suffix is
//! written first, so that it keeps the name.

use std::collections::BTreeSet;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Edit, Path};
use peerage_types::id::{GroupId, NodeId};

use super::access_map::{Access, CustomRole};
use super::account::{Account, AccountUpdate, Group, Groups};
use super::grant::{Grant, Grantee};
use super::realm::RealmTrust;
use super::record::{AuditStamp, Subject};
use super::role::{BuiltInRole, RoleRef};
use crate::credentials::totp::TotpState;

/// The edits that restore the RBAC configuration in the new cluster.
#[derive(Debug, Default)]
pub struct AccessRestorePlan {
    /// The edits, one per record.
    pub edits: Vec<(Path, Edit)>,
    /// Descriptions of what was skipped.
    pub left_out: Vec<String>,
}

impl Access {
    /// Plans the restore of these users, groups, roles and grants. `roster` is the old cluster's,
    /// and `replacement_of` maps an old node to its replacement.
    pub fn plan_restore(
        &self,
        roster: &Roster,
        replacement_of: impl Fn(&NodeId) -> Option<NodeId>,
        stamp: &AuditStamp,
    ) -> AccessRestorePlan {
        let mut plan = AccessRestorePlan::default();
        self.restore_groups_and_users(&mut plan, stamp);
        plan.edits.extend(RealmTrust::default().edits_to(self.realms().trust()));
        for realm in self.realms().all() {
            let (path, edit) = realm.edit(None);
            plan.edits.push((path, stamp.stamp_creation(edit)));
        }
        self.restore_roles(&mut plan, stamp);
        plan.edits.extend(self.restore_pool_edits(&replacement_of, stamp));
        for grant in self.all_grants() {
            match self.restore_grant_edit(grant, &replacement_of, stamp) {
                Some(edit) => {
                    let id = grant.id.expect("only the defaults have none");
                    plan.edits.push((Subject::Grant(id).path(), edit));
                }
                None if grant.ended => {}
                None => {
                    let to = self.name_of_grantee(&grant.to, |id| roster.name_of(id));
                    let role = self.name_of_role(&grant.role);
                    let place = self.format_resource_path(&grant.place, roster);
                    let owner_label = if grant.forbid { "forbid" } else { "grant" };
                    plan.left_out.push(format!("the {owner_label} of {role} to {to} on {place}"));
                }
            }
        }
        plan
    }

    fn restore_groups_and_users(&self, plan: &mut AccessRestorePlan, stamp: &AuditStamp) {
        let mut groups: Vec<&Group> = self.groups().collect();
        groups.sort_by_key(|group| group.name.has_suffix());
        let restored_groups: BTreeSet<GroupId> = groups.iter().map(|group| group.id).collect();
        for group in groups {
            let label = format!("the group {}", group.name.shown);
            let update = AccountUpdate {
                name: Some(group.name.given.clone()),
                comment: group.comment.clone(),
                enters: plan.restorable_groups(&group.groups, &restored_groups, &label),
                ..AccountUpdate::default()
            };
            plan.edits.push((Subject::Group(group.id).path(), update.create_edit(stamp)));
        }

        let mut accounts: Vec<&Account> = self.accounts().collect();
        accounts.sort_by_key(|account| account.name.has_suffix());
        for account in accounts {
            let label = format!("the user {}", account.name.shown);
            let update = AccountUpdate {
                name: Some(account.name.given.clone()),
                comment: account.comment.clone(),
                mail: account.mail.clone(),
                expires_ms: account.expires_ms.map(Some),
                enabled: Some(!account.disabled),
                password: account.password.clone(),
                generation: Some(account.generation.clone()),
                enters: plan.restorable_groups(&account.groups, &restored_groups, &label),
                quits: Vec::new(),
            };
            let mut edit = update.create_edit(stamp);
            let codes = account.codes.as_ref().map(TotpState::restore_edit);
            edit.set.extend(codes.into_iter().flat_map(|codes| codes.set));
            if let Some(link) = self.realms().link(&account.id) {
                link.write(None, &mut edit);
            }
            plan.edits.push((Subject::User(account.id).path(), edit));
        }
    }

    fn restore_roles(&self, plan: &mut AccessRestorePlan, stamp: &AuditStamp) {
        let mut roles: Vec<&CustomRole> = self.custom_roles().collect();
        roles.sort_by_key(|role| role.name.has_suffix());
        for role in roles {
            if role.sure != role.maybe {
                let name = &role.name.shown;
                plan.left_out.push(format!("privileges of the role {name} that are in conflict"));
            }
            let name = Some(&*role.name.given);
            let comment = role.comment.as_deref();
            let edit = CustomRole::update_edit(None, name, comment, Some(role.sure));
            plan.edits.push((Subject::Role(role.id).path(), stamp.stamp_creation(edit)));
        }
        for role in BuiltInRole::ALL {
            if self.grants().any(|grant| grant.role == role.reference()) {
                plan.edits.extend(role.record_edit(stamp));
            }
        }
    }

    /// Returns the edit that recreates a grant, or `None` if it was revoked or refers to something
    /// that is not restored.
    fn restore_grant_edit(
        &self,
        grant: &Grant,
        replacement_of: &impl Fn(&NodeId) -> Option<NodeId>,
        stamp: &AuditStamp,
    ) -> Option<Edit> {
        let to = match grant.to {
            Grantee::User(id) => Grantee::User(self.account(&id)?.id),
            Grantee::Group(id) => Grantee::Group(self.groups().find(|group| group.id == id)?.id),
            Grantee::Token(_) => return None,
            Grantee::Local(rank, None) => Grantee::Local(rank, None),
            Grantee::Local(rank, Some(node)) => Grantee::Local(rank, Some(replacement_of(&node)?)),
        };
        // A grant on `/` to local users disables their default grant even after it is revoked, so
        // it must be restored too.
        let is_grant_on_root = !grant.forbid && grant.place.is_root();
        let ends_default = is_grant_on_root && matches!(to, Grantee::Local(..));
        // A backup of the guest can still have a revoked rule on it, and must not bring that back.
        if grant.ended && !ends_default && grant.place.vm_uuid().is_none() {
            return None;
        }
        // Require the role to exist only for active grants, because the role of a revoked grant
        // might have been removed.
        if let RoleRef::Custom(id) = grant.role
            && !grant.ended
            && !self.custom_roles().any(|role| role.id == id)
        {
            return None;
        }
        let place = match grant.place.node() {
            // A VM outlives its node, so its rules wait for it under the old ID.
            Some(node) if grant.place.vm_uuid().is_some() => {
                grant.place.with_node(replacement_of(&node).unwrap_or(node))
            }
            Some(node) => grant.place.with_node(replacement_of(&node)?),
            None => grant.place.clone(),
        };
        let mut edit = Grant { to, place, ..grant.clone() }.create_edit(stamp);
        if grant.ended_with_guest {
            edit.set.extend(Grant::revoke_with_guest_edit(stamp).set);
        } else if grant.ended {
            edit.set.extend(Grant::revoke_edit(stamp).set);
        }
        Some(edit)
    }
}

impl AccessRestorePlan {
    /// Returns the undisputed group memberships whose groups are restored too.
    fn restorable_groups(
        &mut self,
        groups: &Groups,
        restored_groups: &BTreeSet<GroupId>,
        owner_label: &str,
    ) -> Vec<GroupId> {
        if groups.sure != groups.maybe {
            self.left_out.push(format!("groups of {owner_label} that are in conflict"));
        }
        groups.sure.intersection(restored_groups).copied().collect()
    }
}
