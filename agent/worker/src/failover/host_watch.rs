//! Times how long the other hosts of a lockspace have been silent, by this host's own clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use peerage_vm::Result;
use peerage_vm::failover::sanlock::LivingHosts;
use peerage_vm::failover::{HostId, OwnerView};

use crate::lease::lockspace::Lockspace;

#[derive(Default)]
pub(super) struct HostWatch(BTreeMap<HostId, WatchedHost>);

struct WatchedHost {
    digest: blake3::Hash,
    changed_at: Instant,
    has_renewed: bool,
    /// Since when the mesh has lost it.
    unreachable_since: Option<Instant>,
    /// Since when sanlock regards it as dead or gone.
    expired_since: Option<Instant>,
}

impl HostWatch {
    /// Reads the host leases of `owners`, and forgets all other hosts.
    pub(super) fn update(
        &mut self,
        lockspace: &Lockspace,
        owners: &BTreeSet<HostId>,
        unreachable: &BTreeSet<HostId>,
        living: Option<&LivingHosts>,
    ) -> Result<()> {
        self.0.retain(|host_id, _| owners.contains(host_id));
        for host_id in owners {
            let digest = lockspace.read_host_lease(*host_id)?;
            let now = Instant::now();
            let host = self.0.entry(*host_id).or_insert(WatchedHost {
                digest,
                changed_at: now,
                has_renewed: false,
                unreachable_since: None,
                expired_since: None,
            });
            if host.digest != digest {
                host.digest = digest;
                host.changed_at = now;
                host.has_renewed = true;
            }

            let is_unreachable = unreachable.contains(host_id);
            let is_expired = living.is_some_and(|living| !living.has(*host_id));
            host.unreachable_since =
                is_unreachable.then_some(host.unreachable_since.unwrap_or(now));
            host.expired_since = is_expired.then_some(host.expired_since.unwrap_or(now));
        }
        Ok(())
    }

    /// Returns the view of a VM's owner. `record_age` is the time since the VM's record has changed.
    pub(super) fn view(&self, host_id: HostId, record_age: Duration) -> OwnerView {
        let Some(host) = self.0.get(&host_id) else { return OwnerView::default() };
        OwnerView {
            silent_for: host.changed_at.elapsed().min(record_age),
            // A renewal since then shows that only the mesh or the agent has failed.
            is_suspected: host.unreachable_since.is_some_and(|since| since >= host.changed_at),
            expired_for: host.expired_since.map(|since| since.elapsed()),
        }
    }

    pub(super) fn has_renewed(&self, host_id: HostId) -> bool {
        self.0.get(&host_id).is_some_and(|host| host.has_renewed)
    }
}
