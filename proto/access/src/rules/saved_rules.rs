//! The grants and deny rules in the backup of a guest, and those that a restored guest gets.
//!
//! A revocation is permanent, so a grant that has ended with its guest returns under a new ID. That
//! ID follows from the old one. A later restore of the same backup can therefore follow the IDs, and
//! see that a user has revoked the grant in the meantime.

use std::collections::BTreeSet;

use peerage_crdt::{Edit, Path, Replica};
use peerage_inventory::GuestKey;
use peerage_types::id::{GrantId, NodeId, PoolId};
use serde::{Deserialize, Serialize};

use crate::access_map::Access;
use crate::grant::{Grant, Grantee};
use crate::record::{AuditStamp, Record, Subject};
use crate::resource_path::ResourcePath;
use crate::role::RoleRef;

/// A grant or a deny rule on a guest, as its backup stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedRule {
    id: GrantId,
    to: Grantee,
    role: RoleRef,
    propagate: bool,
    forbid: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    until_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

impl SavedRule {
    /// Returns the rules on a guest of `node` itself. Those of its node and its pool are not among them.
    pub fn all_on(access: &Access, node: NodeId, guest: &GuestKey) -> Vec<Self> {
        let mut rules = Vec::new();
        for rule in rules_on(access, node, guest) {
            let Grant { id: Some(id), to, role, propagate, forbid, until_ms, reason, .. } =
                rule.clone()
            else {
                continue;
            };
            rules.push(Self { id, to, role, propagate, forbid, until_ms, reason });
        }
        rules
    }

    /// Returns the node under which the rule is in force now. In a rebuilt cluster, that is the
    /// replacement of the node that had the guest.
    pub fn current_node(&self, access: &Access) -> Option<NodeId> {
        access.grant_including_revoked(&self.id).filter(|rule| !rule.ended)?.place.node()
    }

    /// Returns whether its grantee and its role still exist.
    fn is_usable(&self, access: &Access) -> bool {
        let has_grantee = match self.to {
            Grantee::User(id) => access.account(&id).is_some(),
            Grantee::Group(id) => access.groups().any(|group| group.id == id),
            Grantee::Token(id) => access.token(&id).is_some(),
            Grantee::Local(..) => true,
        };
        let has_role = match self.role {
            RoleRef::BuiltIn(_) => true,
            RoleRef::Custom(id) => access.custom_roles().any(|role| role.id == id),
        };
        has_grantee && has_role
    }
}

/// Computes the rules of a guest that a restore creates.
pub struct RestoredRules<'a> {
    /// The replica.
    pub replica: &'a Replica,
    /// Its view.
    pub access: &'a Access,
    /// The guest of the backup.
    pub original: &'a GuestKey,
    /// The new guest, which is `original` again if that comes back as itself.
    pub guest: &'a GuestKey,
    /// The rules in the backup, if its signature is trusted.
    pub saved: &'a [SavedRule],
    /// The stamp of the new rules. It names the node of the new guest.
    pub stamp: &'a AuditStamp,
}

impl RestoredRules<'_> {
    /// Returns the edits that bring back the grants which have ended with the guest, or which this
    /// cluster has never had.
    pub fn grant_edits(&self) -> Vec<(Path, Edit)> {
        let grants = self.missing_rules().into_iter().filter(|(_, rule)| !rule.forbid);
        grants.map(|(id, grant)| self.create_edit(id, &grant)).collect()
    }

    /// Returns the edits after which each deny rule of the original applies to the new guest, which is
    /// going to join `pool`. Once they are written, a second call returns none.
    pub fn deny_edits(
        &self,
        pool: Option<PoolId>,
        mut new_id: impl FnMut() -> GrantId,
    ) -> Vec<(Path, Edit)> {
        let Self { access, original, guest, stamp, .. } = *self;
        let current_pools = access.pools_of(stamp.by, guest.engine, &guest.key);
        let pool = pool.or(current_pools.sure);
        let mut pools = BTreeSet::new();
        for node in access.pools().nodes_with(original.engine, &original.key) {
            pools.extend(access.pools_of(node, original.engine, &original.key).maybe);
        }

        let mut wanted = Vec::new();
        for (id, rule) in self.missing_rules().into_iter().filter(|(_, rule)| rule.forbid) {
            wanted.push(((original == guest).then_some(id), rule));
        }
        for rule in access.grants().filter(|rule| rule.forbid && !rule.is_over_at(stamp.at_ms)) {
            // A guest is in one pool only, so it needs a rule of its own for those of another.
            let reaches = |pool: &PoolId| rule.place.reaches_pool(*pool, rule.propagate);
            let is_left_behind =
                pool.is_some_and(|pool| !reaches(&pool)) && pools.iter().any(reaches);
            if is_left_behind || is_on(rule, original) {
                wanted.push((None, rule.clone()));
            }
        }

        let mut edits = Vec::new();
        let mut in_force: Vec<Grant> = rules_on(access, stamp.by, guest).cloned().collect();
        for (id, rule) in wanted {
            if !in_force.iter().any(|other| has_same_effect(other, &rule)) {
                edits.push(self.create_edit(id.unwrap_or_else(&mut new_id), &rule));
                in_force.push(rule);
            }
        }

        // Until the guest has joined its pool, it has the deny rules of the pool, and no grants.
        let mut denying = pool.map_or(pools, |pool| BTreeSet::from([pool]));
        denying.retain(|pool| access.has_deny_rule_through(*pool));
        if !denying.is_subset(&current_pools.maybe) {
            edits.extend(access.deny_through_pool_edits(stamp.by, guest, &denying));
        }
        edits
    }

    /// Returns the saved rules that are neither in force nor ended on purpose, each with an unused ID.
    fn missing_rules(&self) -> Vec<(GrantId, Grant)> {
        let mut missing = Vec::new();
        for saved in self.saved.iter().filter(|saved| saved.is_usable(self.access)) {
            let rule = Grant {
                propagate: saved.propagate,
                forbid: saved.forbid,
                until_ms: saved.until_ms,
                reason: saved.reason.clone(),
                ..Grant::new(saved.to, saved.role, ResourcePath::root())
            };
            if !rule.is_over_at(self.stamp.at_ms)
                && let Some(id) = self.unused_id(saved.id)
            {
                missing.push((id, rule));
            }
        }
        missing
    }

    /// Follows a rule through the removals of its guest. Returns `None` if it is in force, or was revoked
    /// for another reason.
    fn unused_id(&self, mut id: GrantId) -> Option<GrantId> {
        while let Some(record) = Record::load(self.replica, &Subject::Grant(id).path()) {
            if !Grant::from_record(id, &record)?.ended_with_guest {
                return None;
            }
            id = successor(id);
        }
        Some(id)
    }

    fn create_edit(&self, id: GrantId, rule: &Grant) -> (Path, Edit) {
        let GuestKey { engine, key } = self.guest;
        let place = format!("/nodes/{}/guests/{engine}/{key}", self.stamp.by);
        let place = ResourcePath::parse_stored(&place).expect("a managed guest has a valid path");
        (Subject::Grant(id).path(), Grant { place, ..rule.clone() }.create_edit(self.stamp))
    }
}

/// Returns the next value of a linear congruential generator. It has the full period (Hull and Dobell),
/// so the IDs of a rule never repeat.
fn successor(id: GrantId) -> GrantId {
    const MULTIPLIER: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
    GrantId(u128::from_be_bytes(id.0).wrapping_mul(MULTIPLIER).wrapping_add(1).to_be_bytes())
}

/// Returns the rules on a guest of `node`, under each node that has hosted it.
fn rules_on<'a>(
    access: &'a Access,
    node: NodeId,
    guest: &'a GuestKey,
) -> impl Iterator<Item = &'a Grant> {
    let hosts = access.pve_hosts().hosts_of(&node, guest.engine, &guest.key);
    access.grants().filter(move |rule| {
        is_on(rule, guest) && rule.place.node().is_some_and(|host| hosts.contains(&host))
    })
}

fn is_on(rule: &Grant, guest: &GuestKey) -> bool {
    rule.place.guest() == Some((guest.engine, guest.key.as_str()))
}

fn has_same_effect(one: &Grant, other: &Grant) -> bool {
    one.to == other.to
        && one.role == other.role
        && one.forbid == other.forbid
        && one.until_ms == other.until_ms
}
