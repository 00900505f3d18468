//! The quotas of pools, and the ledger that they are checked against.
//!
//! A guest's node keeps its size in `@pool-size/UUID`, so the guest counts while that node is down,
//! and only once if it moves. A task that enlarges a pool holds a claim, `@pool-claim/NODE/ID`, until
//! its guest's size is recorded.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::{NodeId, PoolId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Pools;
use crate::record::{Record, parse_field};

const SIZES: &str = "@pool-size/";
const CLAIMS: &str = "@pool-claim/";
const FIELD: &str = "record";

/// The fields of a pool's record. Each limit has its own, so that changes of two do not conflict.
const LIMIT_FIELDS: [&str; 3] = ["quota:cores", "quota:memory", "quota:disk"];

/// The most that the guests of a pool may have together. In a request, a limit that is left out
/// stays as it is, and 0 removes it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "PoolQuota")]
pub struct Quota {
    /// The number of cores. Null if it is not limited.
    pub cores: Option<u64>,
    /// The bytes of memory. Null if they are not limited.
    pub memory: Option<u64>,
    /// The bytes of all disks. Null if they are not limited.
    pub disk: Option<u64>,
}

impl Quota {
    /// Returns whether it has no limit.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn from_record(record: &Record) -> Self {
        let [cores, memory, disk] =
            LIMIT_FIELDS.map(|field| record.value(field).and_then(Value::as_u64));
        Self { cores, memory, disk }
    }

    /// Adds the changes that a request asks for to the edit of a pool that has the quota `current`.
    pub(crate) fn add_to_edit(self, current: Self, edit: &mut Edit) {
        let changes = self.limits().into_iter().zip(current.limits());
        for (field, (new, old)) in LIMIT_FIELDS.into_iter().zip(changes) {
            match new {
                Some(0) if old.is_some() => edit.unset.extend([parse_field(field)]),
                Some(limit @ 1..) if new != old => {
                    edit.set.insert(parse_field(field), json!(limit));
                }
                _ => {}
            }
        }
    }

    fn limits(self) -> [Option<u64>; 3] {
        [self.cores, self.memory, self.disk]
    }
}

/// What guests are configured with, whether or not they run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Allocation {
    /// The number of cores.
    pub cores: u64,
    /// The bytes of memory.
    pub memory: u64,
    /// The bytes of all disks, as the guests see them.
    pub disk: u64,
}

impl Allocation {
    /// Returns by how much each amount exceeds that of `before`.
    #[must_use]
    pub fn growth_since(self, before: Self) -> Self {
        self.combine(before, u64::saturating_sub)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            cores: operation(self.cores, other.cores),
            memory: operation(self.memory, other.memory),
            disk: operation(self.disk, other.disk),
        }
    }

    /// Returns the recorded size of a guest.
    pub fn recorded(replica: &Replica, uuid: &str) -> Option<Self> {
        system_record::read(replica.document(&size_path(uuid)?)?, FIELD)
    }

    /// Returns the edit that records the size of a guest, or with `None` forgets it.
    pub fn edit(replica: &Replica, uuid: &str, size: Option<Self>) -> Option<(Path, Edit)> {
        let path = size_path(uuid).filter(|_| Self::recorded(replica, uuid) != size)?;
        Some(match size {
            Some(size) => system_record::set(path, FIELD, &size),
            None => system_record::remove(path),
        })
    }
}

fn size_path(uuid: &str) -> Option<Path> {
    format!("{SIZES}{uuid}").parse().ok()
}

/// What counts towards the quota of a pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "GuestPoolUsage")]
pub struct PoolUsage {
    /// What its guests have, and what running tasks are adding.
    pub allocated: Allocation,
    /// The number of its guests whose size is unknown, such as those that peerage does not manage.
    pub uncounted: u32,
}

/// What a running task adds to the pools of its guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The node that runs the task.
    pub node: NodeId,
    /// A random number. Of concurrent claims that do not all fit, the highest yield.
    pub id: u64,
    /// The pools. There are several if the guest's pool is in conflict.
    pub pools: BTreeSet<PoolId>,
    /// What is added.
    pub growth: Allocation,
}

impl Claim {
    /// Returns the stored claims.
    pub fn all(replica: &Replica) -> Vec<Self> {
        let documents = replica.documents(CLAIMS);
        documents.filter_map(|(_, document)| system_record::read(document, FIELD)).collect()
    }

    /// Returns the edit that stores it.
    pub fn create_edit(&self) -> (Path, Edit) {
        system_record::set(self.path(), FIELD, self)
    }

    /// Returns the edit that removes it.
    pub fn remove_edit(&self) -> (Path, Edit) {
        system_record::remove(self.path())
    }

    fn path(&self) -> Path {
        system_record::path(&format!("{CLAIMS}{}/{:016x}", self.node, self.id))
    }

    /// Checks that it fits beside `usage`. An amount that does not grow always fits.
    ///
    /// # Errors
    /// The first limit that it would exceed.
    pub fn check(
        &self,
        pools: &Pools,
        usage: &BTreeMap<PoolId, PoolUsage>,
    ) -> Result<(), QuotaError> {
        let growth = self.growth;
        for pool in self.pools.iter().filter_map(|id| pools.get(id)) {
            let used = usage.get(&pool.id).map(|usage| usage.allocated).unwrap_or_default();
            for (kind, limit, used, needed) in [
                (LimitKind::Cores, pool.quota.cores, used.cores, growth.cores),
                (LimitKind::Memory, pool.quota.memory, used.memory, growth.memory),
                (LimitKind::Disk, pool.quota.disk, used.disk, growth.disk),
            ] {
                let Some(limit) = limit else { continue };
                let left = limit.saturating_sub(used);
                if needed > left {
                    let pool = pool.name.shown.clone();
                    return Err(QuotaError { pool, kind, limit, left, needed });
                }
            }
        }
        Ok(())
    }
}

/// One of the limits of a [`Quota`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitKind {
    /// The cores.
    Cores,
    /// The memory.
    Memory,
    /// The disks.
    Disk,
}

/// A limit that a claim would exceed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaError {
    /// The name of the pool.
    pub pool: String,
    /// Which limit it is.
    pub kind: LimitKind,
    /// Its value.
    pub limit: u64,
    /// What is left of it.
    pub left: u64,
    /// What the claim needs.
    pub needed: u64,
}

impl PoolUsage {
    pub(crate) fn add(&mut self, size: Allocation) {
        self.allocated = self.allocated.combine(size, u64::saturating_add);
    }
}
