//! The tasks of a membership, which all end with it.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

/// How long [`Tasks::stop`] waits for the tasks to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The cancellation scope for a membership's tasks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tasks {
    stop: CancellationToken,
    tracker: TaskTracker,
}

impl Tasks {
    /// Spawns a task that is cancelled when the membership ends.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Boxed, because each wrapping future would otherwise embed a copy of it.
        self.tracker.spawn(self.stop.clone().run_until_cancelled_owned(task.boxed()));
    }

    /// Ends all tasks, and waits for them, up to [`STOP_TIMEOUT`].
    pub(super) async fn stop(&self) {
        self.stop.cancel();
        self.tracker.close();
        if timeout(STOP_TIMEOUT, self.tracker.wait()).await.is_err() {
            warn!("some tasks of the membership are slow to end");
        }
    }
}
