//! Allows one large inbound sync at a time. Concurrent syncs of the same changes only slow each
//! other down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerage_types::id::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Maximum time that a member waits for other large syncs. It then syncs concurrently, so that a
/// slow peer cannot block it forever. Each further waiting member is delayed by this much more.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Tracks the large inbound syncs in progress.
#[derive(Debug, Default)]
pub(super) struct Bringing(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    under_way: usize,
    /// Members that were deferred and have had no session since, with the end of their wait.
    waiting: BTreeMap<NodeId, Instant>,
}

/// A permit for one large sync, released on drop.
#[derive(Debug)]
pub(super) struct Turn(Arc<Bringing>);

impl Bringing {
    /// Admits a sync from `peer`, with a permit if it is large. Returns `None` if it is large and
    /// must [wait](Self::until_turn_of) for another one.
    pub(super) fn begin(self: &Arc<Self>, peer: NodeId, is_much: bool) -> Option<Option<Turn>> {
        let now = Instant::now();
        let may = self.0.send_if_modified(|state| {
            if is_much && state.under_way > 0 {
                let last = state.waiting.values().copied().fold(now, Instant::max);
                if now < *state.waiting.entry(peer).or_insert(last + WAIT_MAX) {
                    return false;
                }
            }
            state.waiting.remove(&peer);
            state.under_way += usize::from(is_much);
            true
        });
        may.then(|| is_much.then(|| Turn(self.clone())))
    }

    /// Waits up to [`WAIT_MAX`] until no large sync is running or the deferred peer's wait has
    /// ended. Returns whether the peer may retry.
    pub(super) async fn until_turn_of(&self, peer: NodeId) -> bool {
        let mut state = self.0.subscribe();
        let Some(end) = state.borrow().waiting.get(&peer).copied() else { return true };
        let limit = Instant::now() + WAIT_MAX;
        let free = state.wait_for(|state| state.under_way == 0);
        timeout_at(end.min(limit), free).await.is_ok() || end <= limit
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| state.under_way -= 1);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn of_members_that_bring_much_one_does_and_none_is_kept_out_for_long() {
        let here = Arc::new(Bringing::default());
        let [one, two, three] = [1, 2, 3].map(|n| NodeId([n; 32]));
        let (begun, first) = (Instant::now(), here.begin(one, true).expect("no other sync is running"));
        assert!(here.begin(two, true).is_none());
        assert!(here.begin(two, true).is_none(), "asking again does not help");
        assert!(matches!(here.begin(three, false), Some(None)), "small syncs are always admitted");

        let ends = async {
            sleep(WAIT_MAX / 3).await;
            drop(first);
        };
        assert!(tokio::join!(ends, here.until_turn_of(two)).1);
        assert_eq!(begun.elapsed(), WAIT_MAX / 3);

        let _faster = here.begin(three, true).expect("no other sync is running");
        assert!(here.begin(two, true).is_none());
        assert!(here.begin(one, true).is_none());
        let (_, may) = tokio::join!(here.until_turn_of(one), async {
            assert!(here.until_turn_of(two).await);
            assert_eq!(begun.elapsed(), WAIT_MAX);
            [one, two].map(|peer| here.begin(peer, true).is_some())
        });
        assert_eq!(may, [false, true], "one after the other");
        assert!(here.until_turn_of(one).await && begun.elapsed() == 2 * WAIT_MAX);
    }
}
