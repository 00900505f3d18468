//! Adds up what counts towards the quota of each pool.

use std::collections::{BTreeMap, BTreeSet};

use peerage_cluster::roster::Roster;
use peerage_crdt::Replica;
use peerage_types::id::PoolId;

use crate::access_map::Access;
use crate::pool::{Allocation, Claim, PoolUsage};

impl Access {
    /// Adds up the guests and the `claims` of each pool. Those of removed nodes do not count.
    pub fn pool_usage(
        &self,
        replica: &Replica,
        roster: &Roster,
        claims: &[Claim],
    ) -> BTreeMap<PoolId, PoolUsage> {
        let mut usage: BTreeMap<PoolId, PoolUsage> = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for entry in self.pools().entries() {
            let guest = &entry.guest;
            let hosts = self.pve_hosts().hosts_of(&entry.node, guest.engine, &guest.key);
            // A guest can have an entry under each of its hosts.
            let first_member = hosts.into_iter().filter(|host| roster.is_current(host)).min();
            if first_member.is_none() || !seen.insert((first_member, guest)) {
                continue;
            }
            let size = Allocation::recorded(replica, &guest.key)
                .filter(|_| guest.engine.is_manageable(&guest.key));
            for id in self.charged_pools(entry.node, guest.engine, &guest.key) {
                let usage = usage.entry(id).or_default();
                match size {
                    Some(size) => usage.add(size),
                    None => usage.uncounted += 1,
                }
            }
        }
        for claim in claims.iter().filter(|claim| roster.is_current(&claim.node)) {
            for id in &claim.pools {
                usage.entry(*id).or_default().add(claim.growth);
            }
        }
        usage
    }
}
