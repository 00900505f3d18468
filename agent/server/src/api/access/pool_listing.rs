//! Handlers that list pools with their guests.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::{Caller, Claim, Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::access::pools as api;
use peerage_api::access::pools::{GetPool, ListPools, PoolGuest};
use peerage_api::guests::{Branch, Guest};
use peerage_api::target::Target;
use peerage_inventory::State;
use peerage_types::id::{NodeId, PoolId};

use super::write::not_found_error;
use crate::api::failure::read_replica;
use crate::api::{Agent, List, Serve, VisibilityFilter};

const AUDIT: Privilege = Privilege::GuestAudit;

type UsageByPool = BTreeMap<PoolId, api::PoolUsage>;

impl Serve<ListPools> for Agent {
    async fn serve(&self, caller: &Caller, _: ListPools) -> ApiResult<List<api::Pool>> {
        Ok(List::from_vec(self.fetch_pools(caller).await))
    }
}

impl Serve<GetPool> for Agent {
    async fn serve(&self, caller: &Caller, GetPool { pool }: GetPool) -> ApiResult<api::Pool> {
        let visibility = self.visibility_filter(caller);
        let found = visibility.policy.access.pools().named(&pool);
        let id = found.map(|found| found.id.to_string());
        let mut pools = self.fetch_pools(caller).await.into_iter();
        pools
            .find(|visible| Some(&visible.id) == id.as_ref())
            .ok_or_else(|| not_found_error("pool", &pool))
    }
}

impl Agent {
    /// Returns the pools at once, with what `tree` says of their guests, and without their usage.
    pub fn pools_of_tree(&self, caller: &Caller, tree: &[Branch]) -> Vec<api::Pool> {
        let guests: Vec<&Guest> = tree.iter().flat_map(|branch| &branch.guests).collect();
        self.visibility_filter(caller).visible_pools(&guests, None)
    }

    async fn fetch_pools(&self, caller: &Caller) -> Vec<api::Pool> {
        let has_guests = self.sign_in.rights().policy().access.pools().entries().next().is_some();
        let mut tree = Vec::new();
        if has_guests {
            tree = self.fetch_guest_tree(caller, &Target::default()).await;
        }
        let visibility = self.visibility_filter(caller);
        let guests: Vec<&Guest> = tree.iter().flat_map(|branch| &branch.guests).collect();
        let usage = self.read_pool_usage(&visibility).await;
        visibility.visible_pools(&guests, usage.as_ref())
    }

    async fn read_pool_usage(&self, visibility: &VisibilityFilter) -> Option<UsageByPool> {
        let policy = visibility.policy.clone();
        let membership = self.node.membership()?;
        let read = read_replica(&membership, move |replica| {
            policy.access.pool_usage(replica, &policy.roster, &Claim::all(replica))
        });
        read.await.ok()
    }
}

impl VisibilityFilter {
    /// Returns the pools that the caller may see, or of which the caller may see or manage something.
    fn visible_pools(&self, guests: &[&Guest], usage: Option<&UsageByPool>) -> Vec<api::Pool> {
        let mut members = self.members_by_pool(guests);
        let mut pools = Vec::new();
        for pool in self.policy.access.pools().all() {
            let path = pool.path();
            let resource = Resource::Path(&path);
            let sees_pool = self.is_allowed(AUDIT.on(resource))
                || self.is_allowed(Privilege::PoolModify.on(resource));
            let mut guests = members.remove(&pool.id).unwrap_or_default();
            if !sees_pool && guests.is_empty() {
                continue;
            }
            guests.sort_by(|a, b| (a.label(), &a.node).cmp(&(b.label(), &b.node)));
            pools.push(api::Pool {
                name: pool.name.shown.clone(),
                id: pool.id.to_string(),
                comment: pool.comment.clone().filter(|_| sees_pool),
                quota: if sees_pool { pool.quota } else { api::Quota::default() },
                usage: usage
                    .filter(|_| sees_pool)
                    .map(|usage| usage.get(&pool.id).copied().unwrap_or_default()),
                guests,
            });
        }
        pools.sort_by(|a, b| a.name.cmp(&b.name));
        pools
    }

    /// Returns the members among `guests`, and the visible members that are not among them.
    fn members_by_pool(&self, guests: &[&Guest]) -> BTreeMap<PoolId, Vec<PoolGuest>> {
        let access = &self.policy.access;
        let mut members: BTreeMap<PoolId, Vec<PoolGuest>> = BTreeMap::new();
        // The guests that were added, under each of their hosts.
        let mut added = BTreeSet::new();

        for guest in guests {
            let Ok(node) = guest.node_id.parse::<NodeId>() else { continue };
            let pools = access.pools_of(node, guest.engine, &guest.key);
            // Concurrent writes can name several pools. The guest is listed in each, as a conflict.
            for id in &pools.maybe {
                members.entry(*id).or_default().push(PoolGuest {
                    node: guest.node.clone(),
                    node_id: guest.node_id.clone(),
                    engine: guest.engine,
                    key: guest.key.clone(),
                    name: Some(guest.name.clone()),
                    state: guest.state,
                    conflict: pools.sure.is_none(),
                });
                let hosts = access.pve_hosts().hosts_of(&node, guest.engine, &guest.key);
                added.extend(hosts.into_iter().map(|host| (host, guest.engine, &guest.key)));
            }
        }

        for entry in access.pools().entries() {
            let engine = entry.guest.engine;
            let key = &entry.guest.key;
            let node_id = entry.node.to_string();
            let resource = Resource::Guest { node: &node_id, engine: engine.as_str(), key };
            if added.contains(&(entry.node, engine, key))
                || !self.policy.roster.is_current(&entry.node)
                || !self.is_allowed(AUDIT.on(resource))
            {
                continue;
            }
            let Some(id) = access.pools_of(entry.node, engine, key).sure else { continue };
            members.entry(id).or_default().push(PoolGuest {
                node: self.policy.roster.name_of(&entry.node),
                node_id,
                engine,
                key: key.clone(),
                name: None,
                state: State::Unknown,
                conflict: false,
            });
            let hosts = access.pve_hosts().hosts_of(&entry.node, engine, key);
            added.extend(hosts.into_iter().map(|host| (host, engine, key)));
        }
        members
    }
}
