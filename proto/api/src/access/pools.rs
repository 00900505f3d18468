//! Pools: named sets of guests, which share permissions and backup jobs.
//!
//! The handlers check the pool's path.

use peerage_access_proto::{Access, GuestPools, Privilege, Requirement, Resource};
pub use peerage_access_proto::{Allocation, POOLS_PATH, PoolUsage, Quota, pool_path};
use peerage_inventory::{Engine, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Gone;
use crate::guests::Guest;
use crate::target::{Key, PoolReading, Subject};
use crate::{JsonResponse, Listed, Method, Operation, Recording, Restricted, TaskSpec};

/// A pool, with those of its guests that the caller may see.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "GuestPool")]
pub struct Pool {
    /// Its name, with a suffix if two pools have the same name.
    pub name: String,
    /// Its ID.
    pub id: String,
    /// Its comment. Null for a caller who may see only some of its guests.
    pub comment: Option<String>,
    /// Its quota. It has no limits for a caller who may see only some of its guests.
    #[serde(default)]
    pub quota: Quota,
    /// What counts towards its quota. Null for a caller who may see only some of its guests.
    #[serde(default)]
    pub usage: Option<PoolUsage>,
    /// Its guests, sorted by name.
    pub guests: Vec<PoolGuest>,
}

impl Restricted for Pool {
    /// Requires no further privilege, because the handler leaves out what the caller may not see.
    fn requirement(&self) -> Option<Requirement<'_>> {
        None
    }
}

/// A guest in a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PoolGuest {
    /// The name of its node.
    pub node: String,
    /// The ID of its node.
    pub node_id: String,
    /// Its engine.
    pub engine: Engine,
    /// The name of a container or the ID of a VM.
    pub key: String,
    /// Its name. Null if no node lists the guest.
    pub name: Option<String>,
    /// Its state.
    pub state: State,
    /// Whether it was also moved elsewhere during a network partition. Until it is added again, the
    /// pool's deny rules and backup jobs apply to it, and its grants do not.
    pub conflict: bool,
}

impl PoolGuest {
    /// Returns its name, or else its key.
    pub fn label(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.key)
    }
}

/// Lists the pools, sorted by name. They are those on which the caller has `guest.audit`, and those
/// of the guests that the caller may see.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListPools {}

impl Operation for ListPools {
    type Answer = Listed<Pool>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "pools";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Shows one pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetPool {
    /// Its name or ID.
    pub pool: String,
}

impl Operation for GetPool {
    type Answer = JsonResponse<Pool>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "pools/{pool}";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Adds an empty pool. It needs `pool.modify` on `/pools`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddPool {
    /// Its name.
    #[schemars(example = &"dev")]
    pub name: String,
    /// An optional comment.
    #[serde(default)]
    pub comment: Option<String>,
    /// Its quota.
    #[serde(default, skip_serializing_if = "Quota::is_empty")]
    pub quota: Quota,
}

impl Operation for AddPool {
    type Answer = JsonResponse<Pool>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "pools";
    const PRIVILEGE: Privilege = Privilege::PoolModify;
    const TASK: Recording = Recording::As("pool.add");

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        pool_task(Self::TASK, &self.name)
    }
}

/// Renames a pool, or changes its comment or quota. Its permissions and backup jobs follow a new name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetPool {
    /// Its name or ID.
    pub pool: String,
    /// The new name.
    #[serde(default)]
    pub name: Option<String>,
    /// The new comment; an empty string removes it.
    #[serde(default)]
    pub comment: Option<String>,
    /// The limits to change, which needs `pool.modify` on `/pools`.
    #[serde(default, skip_serializing_if = "Quota::is_empty")]
    pub quota: Quota,
}

impl Operation for SetPool {
    type Answer = JsonResponse<Pool>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "pools/{pool}";
    const PRIVILEGE: Privilege = Privilege::PoolModify;
    const TASK: Recording = Recording::As("pool.set");

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        pool_task(Self::TASK, &self.pool)
    }
}

/// Permanently removes a pool and its grants. Its guests are kept. It is refused while a deny rule or
/// a backup job names the pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemovePool {
    /// Its name or ID.
    pub pool: String,
}

impl Operation for RemovePool {
    type Answer = JsonResponse<Gone>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "pools/{pool}";
    const PRIVILEGE: Privilege = Privilege::PoolModify;
    const TASK: Recording = Recording::As("pool.remove");

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        pool_task(Self::TASK, &self.pool)
    }
}

/// Puts a guest into a pool. It needs `pool.modify` on the guest and on the pools, and
/// `access.modify` if that changes which permissions apply to the guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddPoolGuest {
    /// The name or ID of the pool.
    pub pool: String,
    /// The name or ID of the guest's node.
    pub node: String,
    /// The guest's engine.
    pub engine: Engine,
    /// The guest's key: the name of a container or the ID of a VM.
    pub key: String,
    /// Whether the guest may be taken out of another pool.
    #[serde(default)]
    pub allow_move: bool,
}

impl Operation for AddPoolGuest {
    type Answer = JsonResponse<PoolMove>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "pools/{pool}/guests";
    const PRIVILEGE: Privilege = Privilege::PoolModify;
    const TASK: Recording = Recording::As("pool.add-guest");

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        pool_task(Self::TASK, &self.pool)
    }
}

/// Takes a guest out of its pool. It needs the same privileges as adding one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemovePoolGuest {
    /// The name or ID of the pool.
    pub pool: String,
    /// The name or ID of the guest's node.
    pub node: String,
    /// The guest's engine.
    pub engine: Engine,
    /// The guest's key: the name of a container or the ID of a VM.
    pub key: String,
}

impl Operation for RemovePoolGuest {
    type Answer = JsonResponse<PoolMove>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "pools/{pool}/guests/{node}/{engine}/{key}";
    const PRIVILEGE: Privilege = Privilege::PoolModify;
    const TASK: Recording = Recording::As("pool.remove-guest");

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        pool_task(Self::TASK, &self.pool)
    }
}

/// The result of adding a guest to a pool, or of taking it out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PoolMove {
    /// The name of the pool that the guest is in now.
    pub pool: Option<String>,
    /// Whether the request has changed anything.
    pub changed: bool,
    /// What the caller should know, such as a backup job that no longer selects the guest.
    pub warnings: Vec<String>,
}

/// A guest together with its pool, for a selector to match.
pub struct PooledGuest<'a> {
    guest: &'a Guest,
    access: &'a Access,
}

impl<'a> PooledGuest<'a> {
    /// Looks the guest's pool up in `access`, once a selector asks for it.
    pub fn new(guest: &'a Guest, access: &'a Access) -> Self {
        Self { guest, access }
    }
}

impl Subject for PooledGuest<'_> {
    fn has(&self, key: Option<Key>, predicate: &dyn Fn(&str) -> bool) -> bool {
        self.guest.has(key, predicate)
    }

    fn pool_labels(&self, reading: PoolReading) -> Vec<String> {
        let Ok(node) = self.guest.node_id.parse() else { return Vec::new() };
        let pools = self.access.pools_of(node, self.guest.engine, &self.guest.key);
        pool_labels(self.access, &pools, reading)
    }
}

/// Returns the IDs of a guest's pools, and the names of those that exist.
pub fn pool_labels(access: &Access, pools: &GuestPools, reading: PoolReading) -> Vec<String> {
    let mut labels = Vec::new();
    for id in &pools.maybe {
        if reading == PoolReading::Maybe || pools.sure == Some(*id) {
            labels.push(id.to_string());
            labels.extend(access.pools().get(id).map(|pool| pool.name.shown.clone()));
        }
    }
    labels
}

/// Describes a task that is about a pool, and that is visible like those about permissions.
fn pool_task(recording: Recording, pool: &str) -> Option<TaskSpec<'_>> {
    Some(TaskSpec { target: Some(pool), subject: Some("access"), ..recording.spec()? })
}
