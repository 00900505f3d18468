//! Chooses and authorizes the pool of a new VM.
//!
//! `guest.create` on a pool allows creating its VMs on any node on which no rule denies that.

use peerage_access_proto::{Caller, Pool, Privilege, Resource};
use peerage_api::guests::vms::Capabilities;
use peerage_api::{ApiResult, AtField as _};
use peerage_inventory::{Engine, Kind};
use peerage_types::features::Feature;
use peerage_types::id::{NodeId, PoolId};

use super::AUDIT;
use crate::api::failure::{bad_request, refused_error, require_membership};
use crate::api::{Agent, VisibilityFilter};

const CREATE: Privilege = Privilege::GuestCreate;
const KINDS: [Kind; 2] = [Kind::Vm, Kind::Container];

/// Maximum number of pools that an error names.
const POOLS_LISTED_MAX: usize = 12;

/// What a request says about a new VM.
#[derive(Clone, Copy)]
pub(super) struct NewVm<'a> {
    pub(super) kind: Kind,
    /// The name or ID of its node.
    pub(super) node: &'a str,
    /// The pool that the request names. An empty name stands for none.
    pub(super) pool: Option<&'a str>,
    /// Whether it is started now, or when its host boots.
    pub(super) starts: bool,
}

/// Returns the resource of a new guest. It has no UUID yet, so a wildcard stands for that.
pub(super) fn any_guest(node: &str, kind: Kind) -> Resource<'_> {
    let engine = Capabilities::of(kind).engine;
    Resource::Guest { node, engine: engine.as_str(), key: "*" }
}

impl VisibilityFilter {
    /// Authorizes a new VM, and returns its pool. If the request names none and the caller may not
    /// create VMs on the node, that is `preferred` or the only pool in which the caller may.
    pub(super) fn place_new_vm(
        &self,
        vm: NewVm<'_>,
        preferred: Option<PoolId>,
    ) -> ApiResult<Option<PoolId>> {
        let pool = match vm.pool {
            Some("") => None,
            Some(name) => Some(self.find_pool(name, CREATE).at_field("pool")?),
            None if self.is_allowed(CREATE.on(Resource::Node(vm.node))) => None,
            None => self.default_pool(vm, preferred)?,
        };
        match pool {
            Some(pool) => self.authorize_new_vm_in(pool, vm)?,
            None => self.authorize_new_vm(vm)?,
        }
        Ok(pool.map(|pool| pool.id))
    }

    /// Returns the pools in which the caller may create this kind of guest on `node`.
    pub(super) fn pools_for_new_vms(&self, node: &str, kind: Kind) -> Vec<&Pool> {
        let vm = NewVm { kind, node, pool: None, starts: false };
        let pools = self.policy.access.pools().all();
        pools.filter(|pool| self.authorize_new_vm_in(pool, vm).is_ok()).collect()
    }

    /// Returns whether the caller may create a guest on `node` in some pool.
    pub(in crate::api) fn may_create_in_pool(&self, node: &str) -> bool {
        KINDS.into_iter().any(|kind| !self.pools_for_new_vms(node, kind).is_empty())
    }

    /// Returns the pool of a VM that has run on the node with this ID.
    pub(super) fn pool_of_vm(&self, node_id: &str, uuid: &str) -> Option<PoolId> {
        self.policy.access.pools_of(node_id.parse().ok()?, Engine::of_uuid(uuid), uuid).sure
    }

    fn default_pool(&self, vm: NewVm<'_>, preferred: Option<PoolId>) -> ApiResult<Option<&Pool>> {
        let pools = self.pools_for_new_vms(vm.node, vm.kind);
        if let Some(pool) = pools.iter().find(|pool| Some(pool.id) == preferred) {
            return Ok(Some(pool));
        }
        if pools.len() <= 1 {
            return Ok(pools.first().copied());
        }
        let mut names: Vec<&str> = pools.iter().map(|pool| pool.name.shown.as_str()).collect();
        names.sort_unstable();
        names.truncate(POOLS_LISTED_MAX);
        let names = names.join(", ");
        let message = format!("the VM needs a pool: choose one of {names} with --pool");
        Err(bad_request(message).at("pool"))
    }

    fn authorize_new_vm_in(&self, pool: &Pool, new_vm: NewVm<'_>) -> ApiResult<()> {
        let NewVm { kind, node, starts, .. } = new_vm;
        let path = pool.path();
        let of_pool = Resource::Path(&path);
        let vm = any_guest(node, kind);
        self.authorize(CREATE.on(of_pool))?;
        self.check_not_denied(CREATE.on(Resource::Node(node)))?;
        self.check_not_denied(CREATE.on(vm))?;
        if starts {
            let power = Privilege::GuestPower;
            if !self.is_allowed(power.on(vm)) {
                self.authorize(power.on(of_pool))?;
            }
            self.check_not_denied(power.on(of_pool))?;
            self.check_not_denied(power.on(vm))?;
        }
        self.check_not_denied(AUDIT.on(of_pool))?;
        self.check_not_denied(AUDIT.on(vm))
    }
}

impl Agent {
    /// Keeps a new guest from a node that would ignore the quota of its pool. Placement would
    /// otherwise choose that node whenever all others refuse.
    pub(super) fn check_enforces_quota(&self, node: NodeId, pool: Option<PoolId>) -> ApiResult<()> {
        let policy = self.sign_in.rights().policy();
        let pool = pool.and_then(|id| policy.access.pools().get(&id));
        // Quotas rely on the barrier that this feature stands for.
        if pool.is_some_and(|pool| !pool.quota.is_empty())
            && require_membership(&self.node)?.lacks_feature(&node, Feature::Vmids)
        {
            let name = policy.roster.name_of(&node);
            let message = format!("{name} cannot enforce the quota of the pool");
            return Err(refused_error(message).hint("upgrade it, or choose another node"));
        }
        Ok(())
    }

    /// Returns the sorted names of the pools in which the caller may create some guest on `node`.
    pub fn pool_names_for_new_vms(&self, caller: &Caller, node: &str) -> Vec<String> {
        let visibility = self.visibility_filter(caller);
        let pools = KINDS.into_iter().flat_map(|kind| visibility.pools_for_new_vms(node, kind));
        let mut names: Vec<String> = pools.map(|pool| pool.name.shown.clone()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }
}
