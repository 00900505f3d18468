//! Batches concurrent admissions.
//!
//! Each roster change makes every node verify a signature, commit and iterate over all members. A
//! ready joiner therefore waits for the others being served, so that their admissions share one
//! commit and one push. A single joiner never waits.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

/// A barrier that makes concurrently joining nodes wait for each other, so that their admissions
/// share one commit.
#[derive(Debug, Default)]
pub(super) struct AdmissionBatch {
    /// The number of joining nodes that are not ready yet.
    unready_count: AtomicUsize,
    /// Releases the joiners that are ready.
    release: Notify,
}

/// A joiner that is not ready yet. The batch stops waiting for it when this is dropped.
pub(super) struct BatchTicket<'a>(&'a AdmissionBatch);

impl AdmissionBatch {
    pub(super) fn add_joiner(&self) -> BatchTicket<'_> {
        self.unready_count.fetch_add(1, Ordering::Relaxed);
        BatchTicket(self)
    }
}

impl BatchTicket<'_> {
    /// Marks this joining node as ready. Waits until all others are ready too, or until one node in
    /// the batch has waited for `wait`.
    pub(super) async fn wait_for_batch(self, wait: Duration) {
        let release = &self.0.release;
        let released = release.notified();
        drop(self);
        if timeout(wait, released).await.is_err() {
            release.notify_waiters();
        }
    }
}

impl Drop for BatchTicket<'_> {
    fn drop(&mut self) {
        if self.0.unready_count.fetch_sub(1, Ordering::Relaxed) == 1 {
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

    /// Simulates a joining node that needs `needs_ms` to get ready. Returns the milliseconds until
    /// the batch releases it.
    async fn released_after_ms(batch: &AdmissionBatch, needs_ms: u64) -> u128 {
        let ticket = batch.add_joiner();
        let begun = Instant::now();
        sleep(Duration::from_millis(needs_ms)).await;
        ticket.wait_for_batch(WAIT).await;
        begun.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn batch_is_released_when_the_last_joiner_is_ready() {
        let batch = &AdmissionBatch::default();
        assert_eq!(
            join!(
                released_after_ms(batch, 10),
                released_after_ms(batch, 50),
                released_after_ms(batch, 30)
            ),
            (50, 50, 50)
        );
        assert_eq!(released_after_ms(batch, 10).await, 10);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_or_failed_joiner_causes_a_bounded_delay() {
        let batch = &AdmissionBatch::default();
        assert_eq!(
            join!(
                released_after_ms(batch, 10),
                released_after_ms(batch, 60),
                released_after_ms(batch, 900)
            ),
            (110, 110, 900)
        );
        let fails = timeout(Duration::from_millis(40), released_after_ms(batch, 900));
        assert_eq!(join!(released_after_ms(batch, 10), fails).0, 40);
    }
}
