//! Batches concurrent admissions.
//!
//! Each roster change makes every node verify a signature, commit and iterate over all members. A
//! ready joiner therefore waits for the others being served, so that their admissions share one
//! commit and one push. A single joiner never waits.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

/// A barrier for the joiners that are being admitted here.
#[derive(Debug, Default)]
pub(super) struct Together {
    /// How many of them are not ready yet.
    preparing: AtomicUsize,
    /// Releases the joiners that are ready.
    release: Notify,
}

/// A joiner that is not ready yet. The batch stops waiting for it when this is dropped.
pub(super) struct Preparing<'a>(&'a Together);

impl Together {
    /// Adds a joiner to the batch.
    pub(super) fn prepare(&self) -> Preparing<'_> {
        self.preparing.fetch_add(1, Ordering::Relaxed);
        Preparing(self)
    }
}

impl Preparing<'_> {
    /// Marks the joiner as ready. Waits until all others are ready, or any of them has waited for
    /// `wait`.
    pub(super) async fn ready(self, wait: Duration) {
        let release = &self.0.release;
        let released = release.notified();
        drop(self);
        if timeout(wait, released).await.is_err() {
            release.notify_waiters();
        }
    }
}

impl Drop for Preparing<'_> {
    fn drop(&mut self) {
        if self.0.preparing.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.0.release.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::join;
    use tokio::time::{Instant, sleep};

    use super::*;

    const WAIT: Duration = Duration::from_millis(100);

    /// Returns after how many milliseconds a joiner is released that takes `needs_ms` to get ready.
    async fn goes_on(together: &Together, needs_ms: u64) -> u128 {
        let (preparing, begun) = (together.prepare(), Instant::now());
        sleep(Duration::from_millis(needs_ms)).await;
        preparing.ready(WAIT).await;
        begun.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn joiners_go_on_when_the_last_one_is_ready_and_one_alone_at_once() {
        let it = &Together::default();
        assert_eq!(join!(goes_on(it, 10), goes_on(it, 50), goes_on(it, 30)), (50, 50, 50));
        assert_eq!(goes_on(it, 10).await, 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_joiner_holds_the_others_up_for_a_bounded_time_and_one_that_fails_no_longer() {
        let it = &Together::default();
        assert_eq!(join!(goes_on(it, 10), goes_on(it, 60), goes_on(it, 900)), (110, 110, 900));
        let fails = timeout(Duration::from_millis(40), goes_on(it, 900));
        assert_eq!(join!(goes_on(it, 10), fails).0, 40);
    }
}
