//! Detects a migration that has stalled.
//!
//! The watchdog runs in the source's agent, and not in the worker process that sends the VM. The
//! worker depends on libvirt and QEMU, which can block on a data connection that the target no
//! longer reads. The guest can block on it too.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_guest::vm::{DataChannel, VmEvent};
use tokio::time::{Instant, sleep};

/// The timeout while a running VM is sent. Its guest may be waiting for the target.
const LIVE_TIMEOUT: Duration = Duration::from_secs(120);

/// The timeout at other times. It allows for a storage that flushes a large cache.
const TIMEOUT: Duration = Duration::from_secs(600);

/// qemu-img sends nothing while it reads zeros, and reports only whole percents. So [`TIMEOUT`] is
/// extended by the time for 1 % of the disk at this rate, in bytes per second.
const READ_RATE_MIN: u64 = 20 << 20;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Watchdog(Mutex<Activity>);

/// What the workers have reported. Any change restarts the timeout.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Activity {
    /// Counts the worker's messages to the target, and the frames from the target.
    steps: u64,
    /// The bytes done, from the worker's last progress report.
    done: u64,
    timeout_extension: Duration,
    /// Whether a running VM is being sent.
    is_live: bool,
}

impl Watchdog {
    /// Records an event of this node's worker. Lines of output do not count as activity, because
    /// the worker keeps printing them during a stall.
    pub(super) fn on_event(&self, event: &VmEvent) {
        let mut activity = self.lock();
        match event {
            VmEvent::Progress(done, total) => {
                activity.done = *done;
                // The total of a live migration also grows during a stall.
                if !activity.is_live {
                    let one_percent = total / 100;
                    activity.timeout_extension = Duration::from_secs(one_percent / READ_RATE_MIN);
                }
            }
            // The worker opens a data connection. Every kind but `Copy` belongs to a running VM.
            VmEvent::Stream(kind) => activity.is_live = *kind != DataChannel::Copy,
            // The worker sends a message to the target's worker.
            VmEvent::Peer(_) => {
                activity.steps += 1;
                activity.is_live = false;
            }
            _ => {}
        }
    }

    /// Records a frame from the target.
    pub(super) fn on_frame(&self) {
        self.lock().steps += 1;
    }

    /// Waits until neither the activity nor `bytes_sent` has changed for a whole timeout. Returns
    /// the length of that timeout.
    pub(super) async fn wait_for_stall(&self, bytes_sent: impl Fn() -> u64) -> Duration {
        let mut last = None;
        let mut unchanged_since = Instant::now();
        loop {
            let activity = *self.lock();
            let timeout =
                if activity.is_live { LIVE_TIMEOUT } else { TIMEOUT + activity.timeout_extension };
            let current = Some((activity, bytes_sent()));
            if current != last {
                last = current;
                unchanged_since = Instant::now();
            } else if unchanged_since.elapsed() >= timeout {
                return timeout;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Activity> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which a stall is found. `each_second` returns the bytes sent by then.
    async fn stall_time(kind: DataChannel, each_second: impl Fn(&Watchdog, u64) -> u64) -> u64 {
        let watchdog = Watchdog::default();
        let start = Instant::now();
        watchdog.on_event(&VmEvent::Stream(kind));
        let stall = watchdog.wait_for_stall(|| each_second(&watchdog, start.elapsed().as_secs()));
        tokio::time::timeout(100 * TIMEOUT, stall).await.unwrap();
        start.elapsed().as_secs()
    }

    /// Incus 3933: an evacuation failed on an NBD connection that had stalled.
    #[tokio::test(start_paused = true)]
    async fn slow_transfer_goes_on_until_it_stalls() {
        let slow = |_: &Watchdog, second: u64| second.min(1000) / 100;
        assert_eq!(stall_time(DataChannel::Mirror, slow).await, 1120);
        assert_eq!(stall_time(DataChannel::Copy, slow).await, 1600);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_without_progress_do_not_hide_a_stall() {
        let report = |watchdog: &Watchdog, second: u64| {
            watchdog.on_event(&VmEvent::Progress(0, second << 32));
            watchdog.on_event(&VmEvent::Output("copied 0 B".to_owned()));
            watchdog.on_event(&VmEvent::Paused);
            0
        };
        assert_eq!(stall_time(DataChannel::Memory, report).await, 120);
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_sends_no_data_is_not_a_stall() {
        let read_zeros = |watchdog: &Watchdog, second: u64| {
            watchdog.on_event(&VmEvent::Progress(second.min(9000) / 3000, 10 << 40));
            0
        };
        assert!(stall_time(DataChannel::Copy, read_zeros).await > 9000);
        let zero_target = |watchdog: &Watchdog, second: u64| {
            if second < 9000 {
                watchdog.on_frame();
            }
            0
        };
        assert_eq!(stall_time(DataChannel::Copy, zero_target).await, 9600);
    }
}
