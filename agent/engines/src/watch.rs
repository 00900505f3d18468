//! The list-and-watch loop for one engine: list its guests, follow its events, and list again after
//! any interruption.
//!
//! A *session* lasts for one connection to the engine. Between sessions the loop waits, either for
//! a backoff or until the modification times of the engine's files show a change.

use std::time::Duration;

use peerage_base::task::spawn_blocking;
use peerage_inventory::{GUESTS_MAX, Guest, Health, Report, State};
use peerage_types::backoff::Backoff;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::discovery::EngineSite;
use super::driver::{Driver, EngineError};

/// Timeout for one call to an engine. A guest listing is allowed to take longer, but is then
/// reported as slow.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for listing an engine's guests.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between pings to the engine, and the maximum interval between reports.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// Polling interval for modification times. Also the listing interval while a guest starts or
/// stops, because not every engine sends an event when that finishes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between listings while guests run and no event arrives, in case one was lost.
const RELIST_INTERVAL: Duration = Duration::from_secs(300);

/// Time for which events are coalesced into one listing.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// Backoff after an engine error. It ends early if the engine restarts.
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));

/// Backoff after the event stream ends. It is also the polling interval for an engine that always
/// closes the stream.
const REOPEN: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// The reason why a session with an engine ended.
enum EngineSessionEnd {
    /// The watcher disconnected so that the idle engine can exit. File modification times will
    /// reveal the next change.
    Idle,
    /// The event stream ended, or is no longer needed.
    Broken,
}

/// The state of the loop for one engine.
struct EngineWatcher<'w> {
    site: &'w EngineSite,
    reports: &'w mpsc::Sender<Report>,
    last: Option<Report>,
    last_sent: Instant,
    /// Number of consecutive attempts that failed or ended immediately.
    failures: u32,
}

/// When an engine may be left without a connection, so that it can exit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IdleExit {
    /// The engine does not exit when it is idle.
    Never,
    WhileNoGuestRuns,
    /// Its files reveal even the changes to running guests.
    Always,
}

/// Watches an engine and sends reports, until the engine denies access to this user.
pub(super) async fn watch_with(
    mut driver: impl Driver,
    site: &EngineSite,
    reports: &mpsc::Sender<Report>,
) -> EngineError {
    let mut watcher =
        EngineWatcher { site, reports, last: None, last_sent: Instant::now(), failures: 0 };
    loop {
        let begun = Instant::now();
        let startup_mtimes = watcher.read_blocking(EngineSite::startup_mtimes).await;
        let mtimes = watcher.read_blocking(EngineSite::change_mtimes).await;
        let idle_exit = match &mtimes {
            None => IdleExit::Never,
            Some(mtimes) if site.mtimes_reveal_all_changes(mtimes) => IdleExit::Always,
            Some(_) => IdleExit::WhileNoGuestRuns,
        };
        let outcome = watcher.run_session(&mut driver, idle_exit).await;
        let _ = timeout(POLL_INTERVAL, driver.disconnect()).await;

        let has_lasted = begun.elapsed() > 2 * CALL_TIMEOUT && watcher.is_healthy();
        let earlier_failures = if has_lasted { 0 } else { watcher.failures };
        // Count this attempt as failed, unless an arm below resets the count.
        watcher.failures = earlier_failures.saturating_add(1);
        match outcome {
            Ok(EngineSessionEnd::Idle) => {
                watcher.failures = 0;
                watcher.wait_for_change(EngineSite::change_mtimes, mtimes).await;
            }
            Ok(EngineSessionEnd::Broken) => sleep(REOPEN.wait(earlier_failures)).await,
            Err(error) if error.health == Health::Denied => return error,
            Err(EngineError { health, why }) => {
                watcher.report_if_changed(Report::Trouble { health, why }).await;
                let restart = watcher.wait_for_change(EngineSite::startup_mtimes, startup_mtimes);
                if timeout(RETRY.wait(earlier_failures), restart).await.is_ok() {
                    watcher.failures = 0;
                }
            }
        }
    }
}

impl EngineWatcher<'_> {
    /// Lists the guests and follows events.
    async fn run_session(
        &mut self,
        driver: &mut impl Driver,
        idle_exit: IdleExit,
    ) -> Result<EngineSessionEnd, EngineError> {
        with_call_timeout(driver.connect()).await?;
        let mut is_subscribed = idle_exit == IdleExit::Never;
        if is_subscribed {
            with_call_timeout(driver.subscribe()).await?;
        }
        loop {
            let guests = match self.list_and_report_guests(driver).await {
                // An engine that is shutting down aborts its calls. Reconnect to find out its
                // state, instead of reporting an error.
                Err(error) if error.health == Health::Absent && self.is_healthy() => {
                    return Ok(EngineSessionEnd::Broken);
                }
                listed => listed?,
            };
            let is_active = guests.iter().any(|guest| !guest.state.is_off());
            let is_transitioning =
                guests.iter().any(|guest| matches!(guest.state, State::Starting | State::Stopping));
            let may_disconnect = match idle_exit {
                IdleExit::Never => false,
                IdleExit::WhileNoGuestRuns => !is_active,
                IdleExit::Always => true,
            };
            if may_disconnect {
                // If events were followed, the saved modification times are stale. End as `Broken`,
                // so that they are read again.
                return Ok(if is_subscribed {
                    EngineSessionEnd::Broken
                } else {
                    EngineSessionEnd::Idle
                });
            }
            if !is_subscribed {
                // List again, since a change before the subscription has sent no event.
                with_call_timeout(driver.subscribe()).await?;
                is_subscribed = true;
                continue;
            }

            // Wait for a reason to list again, and ping the engine meanwhile.
            let listed_at = Instant::now();
            let wait = if is_transitioning { POLL_INTERVAL } else { PING_INTERVAL };
            loop {
                match timeout(wait, driver.wait_for_change()).await {
                    Ok(has_changed) if has_changed => {
                        sleep(DEBOUNCE).await;
                        break;
                    }
                    Ok(_) => return Ok(EngineSessionEnd::Broken),
                    Err(_) if is_transitioning => break,
                    Err(_) if is_active && listed_at.elapsed() >= RELIST_INTERVAL => break,
                    Err(_) => with_call_timeout(driver.ping()).await?,
                }
                self.send_keepalive().await;
            }
        }
    }

    async fn list_and_report_guests(
        &mut self,
        driver: &mut impl Driver,
    ) -> Result<Vec<Guest>, EngineError> {
        let mut listing = std::pin::pin!(driver.list_guests());
        let (guests, is_slow) = match timeout(CALL_TIMEOUT, &mut listing).await {
            Ok(listed) => (listed?, false),
            Err(_) => {
                if self.last.is_none() || self.is_healthy() {
                    let why = format!(
                        "listing its guests takes longer than {} s",
                        CALL_TIMEOUT.as_secs()
                    );
                    self.report_if_changed(Report::Trouble { health: Health::Slow, why }).await;
                }
                let listed = timeout(LIST_TIMEOUT - CALL_TIMEOUT, listing).await;
                (listed.map_err(|_| EngineError::timed_out(LIST_TIMEOUT))??, true)
            }
        };
        let guests: Vec<Guest> =
            guests.into_iter().take(GUESTS_MAX + 1).map(Guest::bounded).collect();
        self.report_if_changed(Report::Listed { guests: guests.clone(), is_slow }).await;
        Ok(guests)
    }

    /// Waits until `read` returns something other than `before`.
    async fn wait_for_change<T: Default + PartialEq + Send + 'static>(
        &mut self,
        read: fn(&EngineSite) -> T,
        before: T,
    ) {
        loop {
            sleep(POLL_INTERVAL).await;
            if self.read_blocking(read).await != before {
                return;
            }
            self.send_keepalive().await;
        }
    }

    fn read_blocking<T: Default + Send + 'static>(
        &self,
        read: fn(&EngineSite) -> T,
    ) -> impl Future<Output = T> + use<T> {
        let site = self.site.clone();
        async move { spawn_blocking(move || read(&site)).await.unwrap_or_default() }
    }

    fn is_healthy(&self) -> bool {
        matches!(self.last, Some(Report::Listed { .. }))
    }

    async fn report_if_changed(&mut self, report: Report) {
        if self.last.as_ref() == Some(&report) {
            return self.send_keepalive().await;
        }
        self.send_report(report.clone()).await;
        self.last = Some(report);
    }

    /// Reports periodically that the last report is still valid.
    async fn send_keepalive(&mut self) {
        if self.last_sent.elapsed() >= PING_INTERVAL {
            self.send_report(Report::Unchanged).await;
        }
    }

    async fn send_report(&mut self, report: Report) {
        self.last_sent = Instant::now();
        // If the receiver is gone, the caller drops this whole future.
        let _ = self.reports.send(report).await;
    }
}

async fn with_call_timeout(
    call: impl Future<Output = Result<(), EngineError>>,
) -> Result<(), EngineError> {
    timeout(CALL_TIMEOUT, call).await.map_err(|_| EngineError::timed_out(CALL_TIMEOUT))?
}
