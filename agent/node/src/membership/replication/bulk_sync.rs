//! Distributes commits that are too large to push, through a sync session with each member.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerage_types::id::NodeId;
use tokio::sync::{Notify, Semaphore};

use crate::membership::members::Members;
use crate::membership::sessions::Sessions;
use crate::membership::tasks::Tasks;

/// Maximum number of concurrent sessions for large commits.
const SESSIONS_MAX: usize = 8;

/// Syncs with every reachable member after a commit that was too large to push. Each member has one
/// session at a time, followed by another if a further large commit arrived meanwhile.
pub(crate) async fn sync_large_commits(
    large_commit_signal: Arc<Notify>,
    members: Members,
    sessions: Sessions,
    tasks: Tasks,
) {
    let session_slots = Arc::new(Semaphore::new(SESSIONS_MAX));
    // The members with a pending or running session, and whether they need another one.
    let pending_syncs: Arc<PendingSyncs> = Arc::default();
    loop {
        large_commit_signal.notified().await;
        for peer in members.reachable_members() {
            if lock_pending_syncs(&pending_syncs).insert(peer, true).is_some() {
                continue;
            }
            let sessions = sessions.clone();
            let session_slots = session_slots.clone();
            let pending_syncs = pending_syncs.clone();
            tasks.spawn(async move {
                while take_pending_sync(&pending_syncs, peer) {
                    let Ok(_permit) = session_slots.acquire().await else { return };
                    // Errors are ignored, because periodic anti-entropy repairs whatever a failed
                    // session missed.
                    let _ = sessions.synchronise(peer).await;
                }
            });
        }
    }
}

type PendingSyncs = Mutex<BTreeMap<NodeId, bool>>;

/// Returns whether `peer` needs another sync session, and clears its flag. If it needs none,
/// removes it from the map.
fn take_pending_sync(pending: &PendingSyncs, peer: NodeId) -> bool {
    let mut pending = lock_pending_syncs(pending);
    match pending.get_mut(&peer) {
        Some(needs_sync @ true) => {
            *needs_sync = false;
            true
        }
        _ => {
            pending.remove(&peer);
            false
        }
    }
}

fn lock_pending_syncs(pending: &PendingSyncs) -> MutexGuard<'_, BTreeMap<NodeId, bool>> {
    pending.lock().unwrap_or_else(PoisonError::into_inner)
}
