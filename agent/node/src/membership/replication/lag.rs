//! Tracks since when each member has been out of sync with this node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use data_encoding::HEXLOWER;
use peerage_host::clock::Clock;
use peerage_types::id::NodeId;
use tokio::time::interval;

use crate::membership::members::Members;
use crate::membership::node_meta::{AllNodeMeta, NodeMetaHandle};
use crate::replica::ReplicaHandle;

/// Interval for comparing the members' digests with ours. It is also the precision of the reported
/// out-of-sync times.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maps each out-of-sync member to when its digest began to differ, in Unix milliseconds by this
/// node's clock.
#[derive(Debug, Clone, Default)]
pub struct LagTracker(Arc<Mutex<BTreeMap<NodeId, u64>>>);

impl LagTracker {
    /// Returns since when a member has been out of sync. `None` if it is in sync or has not been
    /// checked.
    pub fn since(&self, node: &NodeId) -> Option<u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(node).copied()
    }

    /// Periodically compares the digests of all members with ours.
    pub(crate) async fn run(
        self,
        members: Members,
        replica: ReplicaHandle,
        node_meta: NodeMetaHandle,
        clock: Clock,
    ) {
        let mut ticks = interval(CHECK_INTERVAL);
        let mut seen = AllNodeMeta::default();
        let mut seen_own = None;
        loop {
            ticks.tick().await;
            let all = node_meta.all().borrow().clone();
            let own = replica.progress().borrow().digest.clone();
            // Skip the comparison if neither the members' metadata nor our digest has changed.
            if Arc::ptr_eq(&all, &seen) && seen_own.as_ref() == Some(&own) {
                continue;
            }
            seen = all.clone();
            let own = HEXLOWER.decode(seen_own.insert(own).as_bytes()).ok();
            let now_ms = clock.now().wall_ms;
            let mut differing: Vec<NodeId> = members.roster().others(members.me).collect();
            differing.retain(|node| {
                let digest = all.get(node).and_then(|entry| entry.vitals.digest.as_ref());
                digest.is_none() || digest != own.as_ref()
            });

            let mut since = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let before = std::mem::take(&mut *since);
            for node in differing {
                since.insert(node, before.get(&node).copied().unwrap_or(now_ms));
            }
        }
    }
}
