//! The task that watches one guest engine, such as libvirt or Docker. If the agent is denied
//! access, it watches through the privileged helper.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use peerage_engines::{self as engines, EngineSite};
use peerage_helper::HelperClient;
use peerage_inventory::{Health, Report, Source};
use peerage_types::backoff::Backoff;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::dispatch::configured_path;

/// Backoff after the privileged helper refuses a request. It is needed because each request starts
/// a helper process. The wait ends early if the helper's files change.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(600));

/// Interval at which the privileged helper's files are checked for changes while waiting to retry.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Forwards an engine's reports until the future is dropped.
pub(super) async fn watch_engine(
    site: EngineSite,
    helper: HelperClient,
    collector: mpsc::Sender<(Source, Report)>,
) {
    let (reports, mut report_rx) = mpsc::channel(1);
    let forwarding = async {
        while let Some(report) = report_rx.recv().await {
            collector.send((site.source, report)).await.ok()?;
        }
        Some(())
    };
    tokio::select! {
        _ = forwarding => {}
        _ = watch_with_fallback(&site, &helper, &reports) => {}
    }
}

async fn watch_with_fallback(
    site: &EngineSite,
    helper: &HelperClient,
    reports: &mpsc::Sender<Report>,
) -> Option<()> {
    let paths = helper.paths_to_watch();
    let mut refusals = 0;
    loop {
        let denied = engines::watch(site, reports).await?;
        let mtimes = modification_times(&paths);
        match helper.watch_guests(site.source, configured_path(site)).await {
            Ok(mut helper_reports) => {
                let mut has_listed = false;
                while let Some(report) = helper_reports.next().await {
                    has_listed |= matches!(report, Report::Listed { .. });
                    reports.send(report).await.ok()?;
                }
                if has_listed {
                    refusals = 0;
                } else {
                    let why = "the privileged helper exited without listing this engine's guests"
                        .to_owned();
                    reports.send(Report::Trouble { health: Health::Failed, why }).await.ok()?;
                }
            }
            Err(remedy) => {
                let why = format!("{denied}; {remedy}");
                reports.send(Report::Trouble { health: Health::Denied, why }).await.ok()?;
            }
        }

        // Root may allow the engine meanwhile, which changes one of the helper's files.
        let retry_at = Instant::now() + RETRY.wait(refusals);
        while Instant::now() < retry_at && modification_times(&paths) == mtimes {
            sleep(POLL_INTERVAL.min(retry_at - Instant::now())).await;
        }
        refusals =
            if modification_times(&paths) == mtimes { refusals.saturating_add(1) } else { 0 };
    }
}

fn modification_times(paths: &[PathBuf]) -> Vec<Option<SystemTime>> {
    paths.iter().map(|path| fs::metadata(path).ok()?.modified().ok()).collect()
}
