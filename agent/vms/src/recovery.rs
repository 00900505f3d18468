//! Has a worker finish or undo what dead workers have left, and retries until nothing remains.
//!
//! A *worker* is a process of this host's privileged helper that carries out one request about a VM
//! or an image. Problems that persist are shown as a health notice.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use peerage_guest::vm::{VmError, VmErrorKind, VmOutcome, VmRequest};
use peerage_helper::FILE as DEFAULT_ALLOWLIST;
use peerage_helper::vms::state_dir;
use peerage_inventory::{Engine, GuestKey};
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_types::backoff::Backoff;
use tokio::sync::{Notify, OnceCell};
use tokio::time::timeout;
use tracing::warn;

use super::Vms;
use super::identity::{IdentityError, guest_key};
use super::worker::unexpected_outcome;

const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(120));

/// The number of failed attempts after which a notice is raised. A restart of libvirt takes fewer.
const FAILURES_BEFORE_NOTICE: u32 = 4;

/// An attempt that takes this long also raises the notice. No second one starts meanwhile.
const SLOW_ATTEMPT: Duration = Duration::from_secs(120);

/// The name of a cache file that exists once this agent has started a worker that changes the host.
/// The helper's state directory is a second sign of that, but the agent can find the directory only
/// if the helper's allowlist (its configuration file) is at the default path.
const MARKER: &str = "vms";

#[derive(Default)]
pub(super) struct RecoveryState {
    requested: Notify,
    marker_written: OnceCell<()>,
}

/// Why a recovery runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    /// The agent has started, and there may be nothing to recover.
    Startup,
    /// Work is known to be unfinished.
    Request,
}

/// What is left after an attempt at a recovery.
struct AttemptReport {
    problems: Vec<String>,
    /// Whether to try again even without problems, such as when another worker is still at work.
    must_repeat: bool,
}

impl AttemptReport {
    fn from_error(error: VmError, trigger: Trigger) -> Self {
        // A refusal at startup is no problem to report: root may have denied VMs for good, or the
        // helper is not listening yet.
        let is_expected = error.kind == VmErrorKind::NotAllowed && trigger == Trigger::Startup;
        let problems = if is_expected { Vec::new() } else { vec![error.message] };
        Self { problems, must_repeat: true }
    }
}

impl Vms {
    /// Starts a recovery soon.
    pub fn request_recovery(&self) {
        self.0.recovery.requested.notify_one();
    }

    /// Recovers now if this host has ever had VMs or images, and then on request. Never returns.
    pub async fn run_recovery(self) {
        let ended_task = None;
        self.release_reservations(ended_task).await;
        if self.has_run_workers().await {
            self.recover(Trigger::Startup).await;
        }
        loop {
            self.0.recovery.requested.notified().await;
            self.recover(Trigger::Request).await;
        }
    }

    /// Returns whether this host has ever had VMs or images.
    pub(super) async fn has_run_workers(&self) -> bool {
        if state_dir(Path::new(DEFAULT_ALLOWLIST)).exists() {
            return true;
        }
        let marker: Vec<bool> = self.0.guests.cache().read_items(MARKER).await;
        !marker.is_empty()
    }

    /// Writes the [`MARKER`] once, so that the agent runs a recovery whenever it starts.
    pub(super) async fn enable_recovery_at_start(&self) {
        let written = &self.0.recovery.marker_written;
        written.get_or_init(|| self.0.guests.cache().write_items(MARKER, vec![true])).await;
    }

    /// Repeats the recovery, with a backoff, until nothing is left.
    async fn recover(&self, mut trigger: Trigger) {
        let mut backoff_step = 0_u32;
        let mut failures_in_a_row = 0_u32;
        let mut reported = Vec::new();
        loop {
            let report = match self.attempt_and_report_delay(&mut reported).await {
                Ok(report) => report,
                Err(error) => AttemptReport::from_error(error, trigger),
            };

            if report.problems.is_empty() {
                failures_in_a_row = 0;
                // An empty list clears the notice.
                self.report_problems(&mut reported, Vec::new()).await;
                if !report.must_repeat {
                    return;
                }
            } else {
                failures_in_a_row = failures_in_a_row.saturating_add(1);
                if failures_in_a_row >= FAILURES_BEFORE_NOTICE {
                    self.report_problems(&mut reported, report.problems).await;
                }
            }

            // A new request ends the wait, and resets the backoff.
            match timeout(RETRY.wait(backoff_step), self.0.recovery.requested.notified()).await {
                Ok(()) => {
                    backoff_step = 0;
                    trigger = Trigger::Request;
                }
                Err(_) => backoff_step = backoff_step.saturating_add(1),
            }
        }
    }

    /// Makes one attempt. After [`SLOW_ATTEMPT`], it reports a problem and keeps waiting.
    async fn attempt_and_report_delay(
        &self,
        reported: &mut Vec<String>,
    ) -> Result<AttemptReport, VmError> {
        let mut attempt = pin!(self.attempt_recovery());
        if let Ok(result) = timeout(SLOW_ATTEMPT, &mut attempt).await {
            return result;
        }
        let problems = vec!["libvirt or a storage does not answer".to_owned()];
        self.report_problems(reported, problems).await;
        attempt.await
    }

    /// Runs one recovery worker, and forgets the VMs that it reports as removed.
    async fn attempt_recovery(&self) -> Result<AttemptReport, VmError> {
        let settings = self.settings().await.map_err(|error| VmErrorKind::Failed.error(error))?;

        let context = settings.context_with_inactive();

        let VmOutcome::Recovered { removed, mut problems, mut is_busy, has_migrations } =
            self.run_unattended(VmRequest::Recover, context.clone()).await?
        else {
            return Err(VmErrorKind::Failed.error(unexpected_outcome()));
        };
        // Interrupted migrations need the other node, so a separate task finishes or undoes them.
        if has_migrations {
            self.request_settlement();
        }

        let removed: Vec<_> = removed.iter().map(guest_key).collect();
        if !removed.is_empty()
            && let Err(error) = self.forget_removed_vms(removed).await
        {
            problems.push(error.to_string());
        }
        if problems.is_empty() && !is_busy {
            match self.finish_pending_restorations(&context).await {
                Ok(is_running) => is_busy = is_running,
                Err(error) => problems.push(error.message),
            }
        }
        Ok(AttemptReport { problems, must_repeat: is_busy })
    }

    /// Waits until removed VMs leave the list of guests, and deletes what is tied to their UUIDs.
    async fn forget_removed_vms(&self, mut removed: Vec<GuestKey>) -> Result<(), IdentityError> {
        let guests = &self.0.guests;
        for engine in [Engine::Libvirt, Engine::Incus] {
            guests
                .wait_for_listing(engine, |inventory| {
                    removed.iter().all(|key| key.engine != engine || inventory.guest(key).is_none())
                })
                .await;
        }
        // Root may have defined a domain with the same UUID since.
        removed.retain(|key| guests.inventory().guest(key).is_none());
        self.end_identities(removed).await
    }

    /// Records a task and updates the notice, unless `problems` equals `reported`, the list from
    /// the previous call. Every user can see the notice, so only the task names storages and VMs.
    async fn report_problems(&self, reported: &mut Vec<String>, problems: Vec<String>) {
        if *reported == problems {
            return;
        }
        for why in &problems {
            warn!("work on a VM or an image is unfinished: {why}");
        }

        let (status, output) = if problems.is_empty() {
            (TaskStatus::Ok, "the interrupted work was finished or undone".to_owned())
        } else {
            (TaskStatus::Failed, problems.join("\n"))
        };
        let task =
            TaskRecord::new("guest.recover", &self.0.node.name(), "settings/storage".to_owned());
        self.0.node.tasks().record(task, status, &output);
        self.0.guests.set_recovery_failing(!problems.is_empty()).await;
        *reported = problems;
    }
}
