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

    /// Periodically compares this node's digest with those in the members' gossiped metadata.
    pub(crate) async fn run(
        self,
        members: Members,
        replica: ReplicaHandle,
        node_meta: NodeMetaHandle,
        clock: Clock,
    ) {
        let mut ticks = interval(CHECK_INTERVAL);
        let mut last_metadata = AllNodeMeta::default();
        let mut last_digest = None;
        loop {
            ticks.tick().await;
            let metadata = node_meta.all().borrow().clone();
            let digest = replica.progress().borrow().digest.clone();
            if Arc::ptr_eq(&metadata, &last_metadata) && last_digest.as_ref() == Some(&digest) {
                continue;
            }

            let now_ms = clock.now().wall_ms;
            self.record(out_of_sync_members(&members, &metadata, &digest), now_ms);
            last_metadata = metadata;
            last_digest = Some(digest);
        }
    }

    /// Replaces the set of lagging members. One that was already lagging keeps its time.
    fn record(&self, lagging: Vec<NodeId>, now_ms: u64) {
        let mut since = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = std::mem::take(&mut *since);
        for node in lagging {
            since.insert(node, previous.get(&node).copied().unwrap_or(now_ms));
        }
    }
}

/// Returns the other members whose digest is unknown or differs from ours.
fn out_of_sync_members(members: &Members, metadata: &AllNodeMeta, hex_digest: &str) -> Vec<NodeId> {
    let ours = HEXLOWER.decode(hex_digest.as_bytes()).ok();
    let mut others: Vec<NodeId> = members.roster().others(members.me).collect();
    others.retain(|node| {
        let theirs = metadata.get(node).and_then(|entry| entry.vitals.digest.as_ref());
        theirs.is_none() || theirs != ours.as_ref()
    });
    others
}
