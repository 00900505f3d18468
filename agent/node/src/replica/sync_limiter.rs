//! Allows one large inbound sync at a time. Concurrent syncs of the same changes only slow each
//! other down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerage_types::id::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Maximum time that a member waits for other large syncs. It then syncs concurrently, so that a
/// slow peer cannot block it forever. The n-th waiting member waits n times as long.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Tracks the large inbound syncs in progress.
#[derive(Debug, Default)]
pub(super) struct SyncLimiter(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    in_progress: usize,
    /// The members whose sync was postponed and has not run since, each with the time at which its
    /// wait ends.
    waiting: BTreeMap<NodeId, Instant>,
}

/// A permit for one large sync, released on drop.
#[derive(Debug)]
pub(super) struct SyncPermit(Arc<SyncLimiter>);

impl SyncLimiter {
    /// Admits a sync from `peer`, with a permit if it is large. Returns `None` if it is large and
    /// must [wait](Self::wait_for_turn) for another one.
    pub(super) fn try_begin_sync(
        self: &Arc<Self>,
        peer: NodeId,
        is_large: bool,
    ) -> Option<Option<SyncPermit>> {
        let now = Instant::now();
        let is_admitted = self.0.send_if_modified(|state| {
            if is_large && state.in_progress > 0 {
                let last = state.waiting.values().copied().fold(now, Instant::max);
                if now < *state.waiting.entry(peer).or_insert(last + WAIT_MAX) {
                    return false;
                }
            }
            state.waiting.remove(&peer);
            state.in_progress += usize::from(is_large);
            true
        });
        if !is_admitted {
            return None;
        }
        Some(is_large.then(|| SyncPermit(self.clone())))
    }

    /// Waits up to [`WAIT_MAX`] until no large sync is running or the wait of `peer` has ended.
    /// Returns whether the sync with `peer` can be retried.
    pub(super) async fn wait_for_turn(&self, peer: NodeId) -> bool {
        let mut state = self.0.subscribe();
        let Some(end) = state.borrow().waiting.get(&peer).copied() else { return true };
        let limit = Instant::now() + WAIT_MAX;
        let free = state.wait_for(|state| state.in_progress == 0);
        timeout_at(end.min(limit), free).await.is_ok() || end <= limit
    }
}

impl Drop for SyncPermit {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| state.in_progress -= 1);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_syncs_run_one_at_a_time_without_starvation() {
        let here = Arc::new(SyncLimiter::default());
        let [one, two, three] = [1, 2, 3].map(|n| NodeId([n; 32]));
        let begun = Instant::now();
        let first = here.try_begin_sync(one, true).expect("no other sync is running");
        assert!(here.try_begin_sync(two, true).is_none());
        assert!(here.try_begin_sync(two, true).is_none(), "asking again does not help");
        assert!(
            matches!(here.try_begin_sync(three, false), Some(None)),
            "small syncs are always admitted"
        );

        let ends = async {
            sleep(WAIT_MAX / 3).await;
            drop(first);
        };
        assert!(tokio::join!(ends, here.wait_for_turn(two)).1);
        assert_eq!(begun.elapsed(), WAIT_MAX / 3);

        let _faster = here.try_begin_sync(three, true).expect("no other sync is running");
        assert!(here.try_begin_sync(two, true).is_none());
        assert!(here.try_begin_sync(one, true).is_none());
        let (_, is_admitted) = tokio::join!(here.wait_for_turn(one), async {
            assert!(here.wait_for_turn(two).await);
            assert_eq!(begun.elapsed(), WAIT_MAX);
            [one, two].map(|peer| here.try_begin_sync(peer, true).is_some())
        });
        assert_eq!(is_admitted, [false, true], "one after the other");
        assert!(here.wait_for_turn(one).await && begun.elapsed() == 2 * WAIT_MAX);
    }
}
