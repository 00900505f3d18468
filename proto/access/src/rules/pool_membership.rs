//! Which pool a guest is in, which rules reach it through that, and what a move changes.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Edit, Path};
use peerage_inventory::{Engine, GuestKey};
use peerage_types::id::{NodeId, PoolId};

use crate::access_map::Access;
use crate::grant::Grant;
use crate::pool::{Pool, PoolEntry};
use crate::record::AuditStamp;
use crate::resource_path::{ResolvedResource, ResourcePath};
use crate::token::Scope;

/// How a disputed membership is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    /// For a grant or a token's scope: all concurrent writes must agree.
    Sure,
    /// For a deny rule: one write is enough.
    Maybe,
}

/// The pools of one guest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GuestPools {
    /// The pool whose grants apply. All concurrent writes agree on it, and it still exists.
    pub sure: Option<PoolId>,
    /// The pools whose deny rules apply: those that any concurrent write names.
    pub maybe: BTreeSet<PoolId>,
}

impl GuestPools {
    fn only(pool: Option<PoolId>) -> Self {
        Self { sure: pool, maybe: pool.into_iter().collect() }
    }

    fn is_reached_by(&self, path: &ResourcePath, propagates: bool, reading: Reading) -> bool {
        match reading {
            Reading::Sure => self.sure.iter().any(|pool| path.reaches_pool(*pool, propagates)),
            Reading::Maybe => self.maybe.iter().any(|pool| path.reaches_pool(*pool, propagates)),
        }
    }
}

/// What moving a guest does to the rules that apply to it.
#[derive(Debug, Default)]
pub struct PoolChange<'a> {
    /// Whether a grant, a deny rule or a token's scope starts to apply, or a scope ends.
    pub changes_rules_of_guest: bool,
    /// The grants and deny rules that no longer apply.
    pub lifted: Vec<&'a Grant>,
}

impl Access {
    /// Returns the pools of a guest of `node`.
    pub fn pools_of(&self, node: NodeId, engine: Engine, key: &str) -> GuestPools {
        let mut choices = BTreeSet::new();
        for entry in self.pool_entries_of(node, engine, key) {
            choices.extend(entry.choices.iter().copied());
        }
        let agreed = if choices.len() == 1 { choices.first().copied().flatten() } else { None };
        GuestPools {
            sure: agreed.filter(|id| self.pools().get(id).is_some()),
            maybe: choices.into_iter().flatten().collect(),
        }
    }

    /// Returns the pools towards whose quotas a guest counts. One that is in a pool only for its deny
    /// rules counts in none.
    pub fn charged_pools(&self, node: NodeId, engine: Engine, key: &str) -> BTreeSet<PoolId> {
        let choices = self.pool_entries_of(node, engine, key).flat_map(|entry| &entry.choices);
        choices.copied().collect::<Option<_>>().unwrap_or_default()
    }

    /// Returns the edits that put a guest into a pool, or into none. They overwrite each entry that
    /// it has, so that they conflict with any concurrent move, even one on another of its hosts.
    pub fn move_guest_edits(
        &self,
        node: NodeId,
        guest: &GuestKey,
        pool: Option<PoolId>,
    ) -> Vec<(Path, Edit)> {
        self.entry_edits(node, guest, &BTreeSet::from([pool]))
    }

    /// Returns the edits that take a removed guest out of its pool. The pool's deny rules keep
    /// applying, because they still hide the guest's tasks and backups.
    pub fn removed_guest_edits(&self, node: NodeId, guest: &GuestKey) -> Vec<(Path, Edit)> {
        let mut choices = BTreeSet::from([None]);
        for pool in self.pools_of(node, guest.engine, &guest.key).maybe {
            if self.has_deny_rule_through(pool) {
                choices.insert(Some(pool));
            }
        }
        self.entry_edits(node, guest, &choices)
    }

    /// Returns the edits after which the deny rules of these pools apply to a guest, and their grants
    /// do not.
    pub fn deny_through_pool_edits(
        &self,
        node: NodeId,
        guest: &GuestKey,
        pools: &BTreeSet<PoolId>,
    ) -> Vec<(Path, Edit)> {
        let denying = pools.iter().filter(|pool| self.has_deny_rule_through(**pool));
        let mut choices = BTreeSet::from_iter(denying.copied().map(Some));
        if choices.is_empty() {
            return Vec::new();
        }
        choices.insert(None);
        self.entry_edits(node, guest, &choices)
    }

    /// Returns whether a deny rule applies to the guests of a pool because they are in it.
    pub fn has_deny_rule_through(&self, pool: PoolId) -> bool {
        self.grants().any(|rule| rule.forbid && rule.place.reaches_pool(pool, rule.propagate))
    }

    /// Compares the rules on a guest with those that it would have in `pool`, or in none. A suspended
    /// rule counts, because it is going to return.
    pub fn pool_change(
        &self,
        before: &GuestPools,
        pool: Option<PoolId>,
        now_ms: u64,
    ) -> PoolChange<'_> {
        let after = GuestPools::only(pool);
        let mut change = PoolChange::default();
        for rule in self.grants().filter(|rule| !rule.is_over_at(now_ms)) {
            let reading = if rule.forbid { Reading::Maybe } else { Reading::Sure };
            let applied = before.is_reached_by(&rule.place, rule.propagate, reading);
            let will_apply = after.is_reached_by(&rule.place, rule.propagate, reading);
            if applied && !will_apply {
                change.lifted.push(rule);
            }
            change.changes_rules_of_guest |= will_apply && !applied;
        }

        let tokens = self.tokens().filter(|token| token.is_valid_at(now_ms));
        for scope in tokens.flat_map(|token| &token.scopes) {
            if let Scope::Role(_, path) = scope {
                let propagates = true;
                let applied = before.is_reached_by(path, propagates, Reading::Sure);
                let will_apply = after.is_reached_by(path, propagates, Reading::Sure);
                change.changes_rules_of_guest |= applied != will_apply;
            }
        }
        change
    }

    /// Whether a rule on `path` applies to `target` because that is a guest in a pool.
    pub(crate) fn covers_through_pool(
        &self,
        path: &ResourcePath,
        propagates: bool,
        target: ResolvedResource<'_>,
        reading: Reading,
    ) -> bool {
        if !path.is_of_pools() {
            return false;
        }
        let Some((node, engine, key)) = guest_of(target) else { return false };
        self.pools_of(node, engine, key).is_reached_by(path, propagates, reading)
    }

    /// Returns the edits that restore the pools and their entries into a new cluster.
    ///
    /// An entry also keeps its old node, because a host that joins again can still have its ID.
    pub(crate) fn restore_pool_edits(
        &self,
        replacement_of: &impl Fn(&NodeId) -> Option<NodeId>,
        stamp: &AuditStamp,
    ) -> Vec<(Path, Edit)> {
        let mut pools: Vec<&Pool> = self.pools().including_removed().collect();
        pools.retain(|pool| !pool.removed || self.has_deny_rule_through(pool.id));
        // Of several pools with one name, the first to be written keeps it.
        pools.sort_by_key(|pool| pool.name.shown != pool.name.given);

        let mut edits = Vec::new();
        for pool in &pools {
            let (path, mut edit) = Pool::create_edit(
                pool.id,
                &pool.name.given,
                pool.comment.as_deref(),
                pool.quota,
                stamp,
            );
            if pool.removed {
                let (_, removal) = pool.remove_edit(stamp);
                edit.set.extend(removal.set);
            }
            edits.push((path, edit));
        }

        let restored: BTreeSet<PoolId> = pools.iter().map(|pool| pool.id).collect();
        let mut entries = BTreeMap::new();
        for entry in self.pools().entries() {
            if !entry.choices.iter().flatten().any(|pool| restored.contains(pool)) {
                continue;
            }
            for node in [entry.node].into_iter().chain(replacement_of(&entry.node)) {
                let (path, edit) = PoolEntry { node, ..entry.clone() }.edit();
                entries.insert(path, edit);
            }
        }
        edits.extend(entries);
        edits
    }

    /// Returns the entries of a guest of `node`, under each node that has hosted it.
    fn pool_entries_of(
        &self,
        node: NodeId,
        engine: Engine,
        key: &str,
    ) -> impl Iterator<Item = &PoolEntry> {
        self.pools().entries_with(engine, key).filter(move |entry| {
            entry.node == node
                || self.pve_hosts().has_moved_between([&entry.node, &node], engine.as_str(), key)
        })
    }

    /// Returns the edits that store `choices` in a guest's entries. `None` stands for no pool.
    /// Several choices are read as a conflict: the deny rules of each pool apply, and no grants.
    fn entry_edits(
        &self,
        node: NodeId,
        guest: &GuestKey,
        choices: &BTreeSet<Option<PoolId>>,
    ) -> Vec<(Path, Edit)> {
        let mut edits = Vec::new();
        let mut has_entry = false;
        for entry in self.pool_entries_of(node, guest.engine, &guest.key) {
            has_entry = true;
            if entry.choices != *choices {
                edits.push(PoolEntry { choices: choices.clone(), ..entry.clone() }.edit());
            }
        }
        if !has_entry && choices.iter().any(Option::is_some) {
            let entry =
                PoolEntry { node, guest: guest.clone(), choices: choices.clone(), revision: 0 };
            edits.push(entry.edit());
        }
        edits
    }
}

/// Returns the node, the engine and the key of `target`, if it is a guest of a known node.
fn guest_of(target: ResolvedResource<'_>) -> Option<(NodeId, Engine, &str)> {
    match target {
        ResolvedResource::Guest(node, name, key) => {
            let engine = Engine::ALL.into_iter().find(|engine| engine.as_str() == name)?;
            Some((node?, engine, key))
        }
        ResolvedResource::Place(path) => {
            let (engine, key) = path.guest()?;
            Some((path.node()?, engine, key))
        }
        _ => None,
    }
}
