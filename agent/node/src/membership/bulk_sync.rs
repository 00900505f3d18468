//! Distributes commits that are too large to push, through a sync session with each member.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerage_types::id::NodeId;
use tokio::sync::{Notify, Semaphore};

use super::members::Members;
use super::sessions::Sessions;
use super::tasks::Tasks;

/// Maximum number of concurrent sessions for large commits.
const SESSIONS_MAX: usize = 8;

/// Syncs with every reachable member after a commit that was too large to push. Each member has one
/// session at a time, followed by another if a further large commit arrived meanwhile.
pub(super) async fn sync_large_commits(
    large: Arc<Notify>,
    members: Members,
    sessions: Sessions,
    tasks: Tasks,
) {
    let session_slots = Arc::new(Semaphore::new(SESSIONS_MAX));
    // The members with a pending or running session, and whether they need another one.
    let under_way: Arc<PendingSyncs> = Arc::default();
    loop {
        large.notified().await;
        for peer in members.reachable() {
            if locked(&under_way).insert(peer, true).is_some() {
                continue;
            }
            let (sessions, session_slots, under_way) =
                (sessions.clone(), session_slots.clone(), under_way.clone());
            tasks.spawn(async move {
                while take_due(&under_way, peer) {
                    let Ok(_place) = session_slots.acquire().await else { return };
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
fn take_due(due: &PendingSyncs, peer: NodeId) -> bool {
    let mut due = locked(due);
    match due.get_mut(&peer) {
        Some(news @ true) => {
            *news = false;
            true
        }
        _ => {
            due.remove(&peer);
            false
        }
    }
}

fn locked(due: &PendingSyncs) -> MutexGuard<'_, BTreeMap<NodeId, bool>> {
    due.lock().unwrap_or_else(PoisonError::into_inner)
}
