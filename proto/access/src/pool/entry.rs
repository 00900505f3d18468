//! The record that puts a guest into a pool: `@access/pool-guest/NODE/HASH`.

use std::collections::BTreeSet;

use peerage_crdt::{Edit, Path, SignedChange};
use peerage_inventory::{GuestKey, guest_hash};
use peerage_settings::system_record;
use peerage_types::id::{NodeId, PoolId};
use serde::{Deserialize, Serialize};

use crate::record::Record;

const RECORDS: &str = "@access/pool-guest/";
const FIELD: &str = "entry";

/// The pool of a guest, as it is stored under one of the guest's hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolEntry {
    /// The node under which it is stored.
    pub node: NodeId,
    /// The guest.
    pub guest: GuestKey,
    /// The pool that each concurrent write has chosen. `None` is a write that took the guest out.
    pub(crate) choices: BTreeSet<Option<PoolId>>,
    /// Makes each write differ from the last. The replica ignores a write of the current value, even
    /// if that would end a conflict with a concurrent removal.
    pub(crate) revision: u64,
}

#[derive(Serialize, Deserialize)]
struct StoredEntry {
    guest: GuestKey,
    pools: BTreeSet<Option<PoolId>>,
    revision: u64,
}

impl PoolEntry {
    /// Returns `None` if no concurrent value is about the guest that the record's path names.
    pub(super) fn from_record(node: NodeId, hash: u64, record: &Record) -> Option<Self> {
        let mut guest = None;
        let mut choices = BTreeSet::new();
        let mut revision = 0_u64;
        for value in record.values_and_deletions(FIELD) {
            match value.and_then(|value| StoredEntry::deserialize(value).ok()) {
                Some(stored) if guest_hash(stored.guest.engine, &stored.guest.key) == hash => {
                    guest = Some(stored.guest);
                    choices.extend(stored.pools);
                    revision = revision.max(stored.revision);
                }
                // An unreadable value grants as little as a deletion.
                _ => choices.extend([None]),
            }
        }
        Some(Self { node, guest: guest?, choices, revision })
    }

    /// Returns the edit that stores the entry, or removes it if it names no pool.
    pub(crate) fn edit(&self) -> (Path, Edit) {
        let path = entry_path(self.node, guest_hash(self.guest.engine, &self.guest.key));
        if self.choices.iter().all(Option::is_none) {
            return system_record::remove(path);
        }
        let stored = StoredEntry {
            guest: self.guest.clone(),
            pools: self.choices.clone(),
            revision: self.revision.wrapping_add(1),
        };
        system_record::set(path, FIELD, &stored)
    }
}

/// Returns the pool into which a change has put a guest, if it has.
pub(super) fn joined_pool(change: &SignedChange) -> Option<PoolId> {
    // Only a change of an entry counts.
    parse_path(&change.path)?;
    let stored = StoredEntry::deserialize(change.set.get(FIELD)?).ok()?;
    match Vec::from_iter(stored.pools)[..] {
        [pool] => pool,
        _ => None,
    }
}

/// Returns the node and the guest's hash in the path of an entry, if it is spelled canonically.
pub(super) fn parse_path(path: &Path) -> Option<(NodeId, u64)> {
    let (node, hash) = path.as_str().strip_prefix(RECORDS)?.split_once('/')?;
    let node = node.parse().ok()?;
    let hash = u64::from_str_radix(hash, 16).ok()?;
    (entry_path(node, hash) == *path).then_some((node, hash))
}

fn entry_path(node: NodeId, hash: u64) -> Path {
    system_record::path(&format!("{RECORDS}{node}/{hash:016x}"))
}
