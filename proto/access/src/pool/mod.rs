//! Pools: named sets of guests, which share permissions and backup jobs.
//!
//! A pool is the record `@access/pool/ID`. A guest's membership is an *entry* of its own, so that
//! concurrent moves of one guest conflict and those of different guests do not. Like a rule on the
//! guest, an entry is stored under a node, and applies on each node that has hosted the guest.
//!
//! After a conflict, a guest is *maybe* in each of the pools and *surely* in none. Grants need the
//! sure reading, and deny rules only the maybe reading. A removed pool is read in the same way.

mod entry;
mod expected;
mod quota;

use std::collections::BTreeMap;
use std::sync::Arc;

use peerage_crdt::{Edit, Path, Replica, SignedChange};
use peerage_inventory::{Engine, guest_hash};
use peerage_settings::system_record;
use peerage_types::id::{NodeId, PoolId};
use serde_json::json;

pub use self::entry::PoolEntry;
pub use self::expected::ExpectedVm;
pub use self::quota::{Allocation, Claim, LimitKind, PoolUsage, Quota, QuotaError};
use super::names::{Name, Named, find_by_name_or_id, impl_named, resolve_name_conflicts};
use super::record::{AuditStamp, COMMENT, NAME, REMOVED, Record, insert_or_remove, parse_field};
use super::resource_path::pool_path;

/// Maximum number of pools.
pub const POOLS_MAX: usize = 1000;

const RECORDS: &str = "@access/pool/";

/// A pool of guests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    /// Its ID, by which rules and backup jobs refer to it.
    pub id: PoolId,
    /// Its name.
    pub name: Name,
    /// An administrator's comment.
    pub comment: Option<String>,
    /// The most that its guests may have together.
    pub quota: Quota,
    pub(super) removed: bool,
}

impl Pool {
    /// Returns the permission path of the pool.
    pub fn path(&self) -> String {
        pool_path(&self.name.shown)
    }

    /// Returns the edit that creates a pool.
    pub fn create_edit(
        id: PoolId,
        name: &str,
        comment: Option<&str>,
        quota: Quota,
        stamp: &AuditStamp,
    ) -> (Path, Edit) {
        let mut edit = Edit::default();
        quota.add_to_edit(Quota::default(), &mut edit);
        edit.set.insert(parse_field(NAME), json!(name));
        if let Some(comment) = comment.filter(|comment| !comment.is_empty()) {
            edit.set.insert(parse_field(COMMENT), json!(comment));
        }
        (record_path(id), stamp.stamp_creation(edit))
    }

    /// Returns the edit that changes the name, the comment and the quota, unless nothing would
    /// change. An empty comment removes it.
    pub fn update_edit(
        &self,
        name: Option<&str>,
        comment: Option<&str>,
        quota: Quota,
    ) -> Option<(Path, Edit)> {
        let mut edit = Edit::default();
        quota.add_to_edit(self.quota, &mut edit);
        if let Some(name) = name.filter(|name| *name != self.name.shown) {
            edit.set.insert(parse_field(NAME), json!(name));
        }
        if let Some(comment) = comment
            && comment != self.comment.as_deref().unwrap_or_default()
        {
            if comment.is_empty() {
                edit.unset.insert(parse_field(COMMENT));
            } else {
                edit.set.insert(parse_field(COMMENT), json!(comment));
            }
        }
        (edit != Edit::default()).then(|| (record_path(self.id), edit))
    }

    /// Returns the edit that removes the pool. The entries of its guests stay, for a deny rule that
    /// is added concurrently.
    pub fn remove_edit(&self, stamp: &AuditStamp) -> (Path, Edit) {
        system_record::set(record_path(self.id), REMOVED, &stamp.to_json())
    }

    fn from_record(id: PoolId, record: &Record) -> Self {
        Self {
            id,
            name: Name::new(record.text(NAME).unwrap_or_default(), record.written_at(NAME)),
            comment: record.text(COMMENT),
            quota: Quota::from_record(record),
            removed: record.is_set_by_any(REMOVED),
        }
    }
}

impl_named!(Pool, removed);

/// The cluster's pools, and the entries of their guests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pools {
    pools: BTreeMap<PoolId, Arc<Pool>>,
    /// The entries by the hash of their guest's key, and then by their node.
    entries: Arc<BTreeMap<u64, BTreeMap<NodeId, Arc<PoolEntry>>>>,
}

impl Pools {
    /// Returns the pools, ordered by ID.
    pub fn all(&self) -> impl Iterator<Item = &Pool> {
        self.including_removed().filter(|pool| !pool.removed)
    }

    pub(super) fn including_removed(&self) -> impl Iterator<Item = &Pool> {
        self.pools.values().map(|pool| &**pool)
    }

    /// Returns a pool, unless it was removed.
    pub fn get(&self, id: &PoolId) -> Option<&Pool> {
        self.pools.get(id).map(|pool| &**pool).filter(|pool| !pool.removed)
    }

    /// Looks up a pool by name or ID.
    pub fn named(&self, text: &str) -> Option<&Pool> {
        find_by_name_or_id(self.all(), |pool| pool.id, text)
    }

    /// Returns a pool's name. That of a removed pool has a suffix, because it may have been reused.
    pub fn name_of(&self, id: &PoolId) -> String {
        match self.pools.get(id) {
            Some(pool) if pool.removed => format!("{}~{}", pool.name.given, id.short()),
            Some(pool) => pool.name.shown.clone(),
            None => id.short(),
        }
    }

    /// Returns the entries of all guests, including those that name only removed pools.
    pub fn entries(&self) -> impl Iterator<Item = &PoolEntry> {
        self.entries.values().flat_map(BTreeMap::values).map(|entry| &**entry)
    }

    /// Returns the nodes under which a guest with this key has an entry, whether or not they are
    /// hosts of the same guest.
    pub fn nodes_with(&self, engine: Engine, key: &str) -> impl Iterator<Item = NodeId> {
        self.entries_with(engine, key).map(|entry| entry.node)
    }

    pub(super) fn entries_with(
        &self,
        engine: Engine,
        key: &str,
    ) -> impl Iterator<Item = &PoolEntry> {
        let by_node = self.entries.get(&guest_hash(engine, key));
        let entries = by_node.into_iter().flat_map(BTreeMap::values).map(|entry| &**entry);
        entries.filter(move |entry| entry.guest.engine == engine && entry.guest.key == key)
    }

    /// Returns the edits that give the node `new` the entries of the member `old`, which it replaces.
    pub fn replace_node_edits(&self, old: NodeId, new: NodeId) -> Vec<(Path, Edit)> {
        let entries = self.entries().filter(|entry| entry.node == old);
        entries.map(|entry| PoolEntry { node: new, ..entry.clone() }.edit()).collect()
    }

    /// Updates the view for a changed document. Other paths are ignored.
    pub(super) fn reload(&mut self, replica: &Replica, path: &Path) {
        if let Some(id) = parse_record_path(path) {
            let pool = Record::load(replica, path).map(|record| Pool::from_record(id, &record));
            insert_or_remove(&mut self.pools, id, pool);
        } else if let Some((node, hash)) = entry::parse_path(path) {
            let entries = Arc::make_mut(&mut self.entries);
            let by_node = entries.entry(hash).or_default();
            let record = Record::load(replica, path);
            let entry = record.and_then(|record| PoolEntry::from_record(node, hash, &record));
            insert_or_remove(by_node, node, entry);
            if by_node.is_empty() {
                entries.remove(&hash);
            }
        }
    }

    pub(super) fn resolve_name_conflicts(&mut self) {
        resolve_name_conflicts(&mut self.pools);
    }

    /// Describes a change of a pool or an entry for the event feed. `what` happened to a pool.
    pub(super) fn describe_change(&self, change: &SignedChange, what: &str) -> Option<String> {
        if let Some(id) = parse_record_path(&change.path) {
            let name = &self.pools.get(&id)?.name.shown;
            return Some(format!("the pool {name} was {what}"));
        }
        let name = self.name_of(&entry::joined_pool(change)?);
        Some(format!("a guest was added to the pool {name}"))
    }
}

fn record_path(id: PoolId) -> Path {
    system_record::path(&format!("{RECORDS}{id}"))
}

/// Accepts only the canonical spelling of the ID.
fn parse_record_path(path: &Path) -> Option<PoolId> {
    let id = path.as_str().strip_prefix(RECORDS)?.parse().ok()?;
    (record_path(id) == *path).then_some(id)
}
