//! The list-and-watch loop for one engine: list its guests, follow its events, and list again after
//! any interruption.

use std::time::Duration;

use peerage_model::guests::{GUESTS_MAX, Guest, Health, Report, State};
use peerage_types::backoff::Backoff;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::driver::{Driver, Trouble};
use super::finding::Site;

/// Timeout for one call. A listing that takes longer is reported as slow.
const CALL_MAX: Duration = Duration::from_secs(5);

/// Timeout for a listing.
const LIST_MAX: Duration = Duration::from_secs(30);

/// Interval between pings to the engine, and the maximum interval between reports.
const PING_EVERY: Duration = Duration::from_secs(5);

/// Polling interval for modification times. Also the listing interval while a guest starts or
/// stops, because not every engine sends an event when that finishes.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Interval between listings while guests run and no event arrives, in case one was lost.
const LIST_EVERY: Duration = Duration::from_secs(300);

/// Time for which events are coalesced into one listing.
const SETTLE: Duration = Duration::from_millis(100);

/// Backoff after an engine error. It ends early if the engine restarts.
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));

/// Backoff after the event stream ends. It is also the polling interval for an engine that always
/// closes the stream.
const REOPEN: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// The reason why a session with an engine ended.
enum Parting {
    /// The engine may exit now; modification times will reveal the next change.
    Idle,
    /// The event stream ended, or is no longer needed.
    Broken,
}

/// The state of the loop for one engine.
pub(super) struct Watch<'w> {
    site: &'w Site,
    reports: &'w mpsc::Sender<Report>,
    last: Option<Report>,
    told: Instant,
    /// Number of consecutive attempts that failed or ended immediately.
    failures: u32,
}

impl<'w> Watch<'w> {
    /// Runs until the engine denies access to this user.
    pub(super) async fn run(
        site: &'w Site,
        mut driver: impl Driver,
        reports: &'w mpsc::Sender<Report>,
    ) -> Trouble {
        let mut watch = Self { site, reports, last: None, told: Instant::now(), failures: 0 };
        loop {
            let begun = Instant::now();
            let (life, signs) =
                (watch.read(Site::signs_of_life).await, watch.read(Site::signs_of_change).await);
            let sleeps = signs.as_ref().map(|signs| site.tells_all(signs));
            let parting = watch.attend(&mut driver, sleeps).await;
            let _ = timeout(LOOK_EVERY, driver.disconnect()).await;
            let has_lasted = begun.elapsed() > 2 * CALL_MAX && watch.is_well();
            let failures = if has_lasted { 0 } else { watch.failures };
            watch.failures = failures.saturating_add(1);
            match parting {
                Ok(Parting::Idle) => {
                    watch.failures = 0;
                    watch.until_other(Site::signs_of_change, signs).await;
                }
                Ok(Parting::Broken) => sleep(REOPEN.wait(failures)).await,
                Err(trouble) if trouble.health == Health::Denied => return trouble,
                Err(Trouble { health, why }) => {
                    watch.tell(Report::Trouble { health, why }).await;
                    if timeout(RETRY.wait(failures), watch.until_other(Site::signs_of_life, life))
                        .await
                        .is_ok()
                    {
                        watch.failures = 0;
                    }
                }
            }
        }
    }

    /// Lists the guests and follows events. `sleeps` is `Some` for an engine that exits when idle,
    /// and says whether it may do so while guests run.
    async fn attend(
        &mut self,
        driver: &mut impl Driver,
        sleeps: Option<bool>,
    ) -> Result<Parting, Trouble> {
        bounded(driver.connect()).await?;
        let mut follows = sleeps.is_none();
        if follows {
            bounded(driver.follow()).await?;
        }
        loop {
            let guests = match self.list(driver).await {
                // A stopping engine aborts its calls. The next attempt determines its state.
                Err(trouble) if trouble.health == Health::Absent && self.is_well() => {
                    return Ok(Parting::Broken);
                }
                listed => listed?,
            };
            let is_active = guests.iter().any(|guest| !guest.state.is_off());
            let is_turning =
                guests.iter().any(|it| matches!(it.state, State::Starting | State::Stopping));
            if sleeps.is_some_and(|always| always || !is_active) {
                // After following events, the modification times are stale and must be read again.
                return Ok(if follows { Parting::Broken } else { Parting::Idle });
            }
            if !follows {
                bounded(driver.follow()).await?;
                follows = true;
                continue;
            }
            let listed = Instant::now();
            let wait = if is_turning { LOOK_EVERY } else { PING_EVERY };
            loop {
                match timeout(wait, driver.changed()).await {
                    Ok(true) => break sleep(SETTLE).await,
                    Ok(false) => return Ok(Parting::Broken),
                    Err(_) if is_turning || (is_active && listed.elapsed() >= LIST_EVERY) => break,
                    Err(_) => bounded(driver.ping()).await?,
                }
                self.hold().await;
            }
        }
    }

    async fn list(&mut self, driver: &mut impl Driver) -> Result<Vec<Guest>, Trouble> {
        let mut listing = std::pin::pin!(driver.list());
        let (guests, is_slow) = match timeout(CALL_MAX, &mut listing).await {
            Ok(listed) => (listed?, false),
            Err(_) => {
                if self.last.is_none() || self.is_well() {
                    let why = format!("its list takes longer than {} s", CALL_MAX.as_secs());
                    self.tell(Report::Trouble { health: Health::Slow, why }).await;
                }
                (timeout(LIST_MAX - CALL_MAX, listing).await.map_err(|_| hung(LIST_MAX))??, true)
            }
        };
        let guests: Vec<Guest> =
            guests.into_iter().take(GUESTS_MAX + 1).map(Guest::bounded).collect();
        self.tell(Report::Listed { guests: guests.clone(), is_slow }).await;
        Ok(guests)
    }

    /// Waits until `read` returns something other than `before`.
    async fn until_other<T: Default + PartialEq + Send + 'static>(
        &mut self,
        read: fn(&Site) -> T,
        before: T,
    ) {
        loop {
            sleep(LOOK_EVERY).await;
            if self.read(read).await != before {
                return;
            }
            self.hold().await;
        }
    }

    fn read<T: Default + Send + 'static>(
        &self,
        read: fn(&Site) -> T,
    ) -> impl Future<Output = T> + use<T> {
        let site = self.site.clone();
        async move { spawn_blocking(move || read(&site)).await.unwrap_or_default() }
    }

    fn is_well(&self) -> bool {
        matches!(self.last, Some(Report::Listed { .. }))
    }

    async fn tell(&mut self, report: Report) {
        if self.last.as_ref() == Some(&report) {
            return self.hold().await;
        }
        self.send(report.clone()).await;
        self.last = Some(report);
    }

    /// Reports periodically that the last report is still valid.
    async fn hold(&mut self) {
        if self.told.elapsed() >= PING_EVERY {
            self.send(Report::Unchanged).await;
        }
    }

    async fn send(&mut self, report: Report) {
        self.told = Instant::now();
        // If the receiver is gone, the caller drops this whole future.
        let _ = self.reports.send(report).await;
    }
}

async fn bounded(call: impl Future<Output = Result<(), Trouble>>) -> Result<(), Trouble> {
    timeout(CALL_MAX, call).await.map_err(|_| hung(CALL_MAX))?
}

fn hung(after: Duration) -> Trouble {
    Trouble::new(Health::Hung, format!("it does not answer within {} s", after.as_secs()))
}
