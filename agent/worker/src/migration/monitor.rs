//! Watches libvirt's Perform phase from a second connection: reports its progress, lets it
//! converge, and aborts it.
//!
//! Perform is the call on the source that copies a running VM, and it blocks the worker's own
//! connection. A migration converges once the rest can be copied within the allowed downtime.

use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use peerage_engines::RunState;
use peerage_guest::vm::{ByteSize, VmError, VmErrorKind, VmEvent, VmId};
use peerage_vm::Result;
use peerage_vm::migration::{Convergence, DOWNTIME_DEFAULT, Sample};
use tracing::{Span, warn};

use crate::channel::Channel;
use crate::hypervisor::Hypervisor;
use crate::libvirt::Libvirt;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between lines about the progress in the task's output.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The state of the guest when its migration begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GuestState {
    Running,
    Paused,
}

/// Calls `perform` while a second thread monitors the migration. If the monitor has aborted the
/// migration, its reason replaces the error of `perform`.
pub(super) fn run_monitored<T>(
    channel: &Channel,
    id: &VmId,
    initial_state: GuestState,
    perform: impl FnOnce() -> Result<T>,
) -> Result<T> {
    // Without the monitor, the migration could be neither cancelled nor made to converge. So it
    // must be connected before the migration begins, which `Libvirt` does at its first call.
    let hypervisor = Libvirt::new()?;
    let first_downtime = Convergence::default().downtime();
    hypervisor.migration().set_max_downtime(id, first_downtime.as_millis() as u64)?;

    // Nothing is sent on this channel. Dropping the sender stops the monitor.
    let (stop_sender, stop_receiver) = sync_channel(0);
    let result = thread::scope(|scope| {
        let span = Span::current();
        let monitor = scope.spawn(move || {
            span.in_scope(|| monitor_job(&hypervisor, channel, id, initial_state, &stop_receiver))
        });
        let result = perform();
        drop(stop_sender);
        let abort_reason = monitor.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        result.map_err(|error| abort_reason.unwrap_or(error))
    });

    // QEMU keeps the limit, which would also apply to a later `virsh migrate`.
    if result.is_err()
        && let Ok(hypervisor) = Libvirt::new()
    {
        set_max_downtime(&hypervisor, channel, id, DOWNTIME_DEFAULT);
    }
    result
}

/// Samples libvirt's job until `stop_receiver` is closed. If it aborts the job, it returns why.
fn monitor_job(
    hypervisor: &dyn Hypervisor,
    channel: &Channel,
    id: &VmId,
    initial_state: GuestState,
    stop_receiver: &Receiver<()>,
) -> Option<VmError> {
    let start = Instant::now();
    let mut convergence = Convergence::default();
    let mut accepted_downtime = convergence.downtime();
    let mut abort_reason: Option<VmError> = None;
    let mut progress = ProgressReporter { channel, last_line_at: start, sent_at_last_line: 0 };

    while stop_receiver.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        if abort_reason.is_none() {
            abort_reason = channel.check_cancelled().err();
        }
        if abort_reason.is_some() {
            // A failed abort is repeated at each interval, until the job ends.
            if let Err(error) = hypervisor.abort_job(id) {
                warn!(vm = %id, %error, "cannot abort the migration job");
            }
            continue;
        }

        if initial_state == GuestState::Running {
            notify_agent_if_paused(hypervisor, channel, id);
        }

        let Some(statistics) = read_statistics(hypervisor, id) else { continue };
        let sample = statistics.sample;
        progress.report(statistics.sent_bytes, statistics.remaining_bytes, sample.throttle);

        // If the guest is too busy, `convergence` raises the allowed downtime, or gives up.
        if let Err(why) = convergence.on_sample(sample, start.elapsed()) {
            abort_reason = Some(VmErrorKind::Failed.error(why));
        }
        let downtime = convergence.downtime();
        if downtime != accepted_downtime && set_max_downtime(hypervisor, channel, id, downtime) {
            accepted_downtime = downtime;
        }
    }
    abort_reason
}

/// Notifies the agent if QEMU has paused the guest. The agent then lifts its bandwidth limit.
fn notify_agent_if_paused(hypervisor: &dyn Hypervisor, channel: &Channel, id: &VmId) {
    if hypervisor.run_state(id) == Ok(RunState::PausedByMigration) {
        channel.send(&VmEvent::Paused);
    }
}

struct JobStatistics {
    sent_bytes: u64,
    remaining_bytes: u64,
    /// The numbers that show whether the migration converges.
    sample: Sample,
}

/// Returns the statistics of the VM's job, or `None` if it has no job or libvirt fails.
fn read_statistics(hypervisor: &dyn Hypervisor, id: &VmId) -> Option<JobStatistics> {
    let statistics = match hypervisor.job_statistics(id) {
        Ok(Some(statistics)) => statistics,
        Ok(None) => return None,
        Err(error) => {
            warn!(vm = %id, %error, "cannot sample the migration job");
            return None;
        }
    };
    let statistic = |name: &str| statistics.get(name).copied().unwrap_or_default();
    Some(JobStatistics {
        sent_bytes: statistic("data_processed"),
        remaining_bytes: statistic("data_remaining"),
        sample: Sample {
            disk_backlog: statistic("disk_remaining"),
            passes: statistic("memory_iteration"),
            throttle: statistic("auto_converge_throttle"),
        },
    })
}

/// Lets QEMU pause the guest for up to `limit`, and reports a limit above QEMU's default. Returns
/// whether libvirt has accepted it.
fn set_max_downtime(
    hypervisor: &dyn Hypervisor,
    channel: &Channel,
    id: &VmId,
    limit: Duration,
) -> bool {
    let downtime = limit.as_millis() as u64;
    if let Err(error) = hypervisor.migration().set_max_downtime(id, downtime) {
        warn!(vm = %id, %error, "cannot raise the downtime limit");
        return false;
    }
    if limit > DOWNTIME_DEFAULT {
        channel.report(format_args!(
            "the guest is busy, so it may now be paused for up to {downtime} ms"
        ));
    }
    true
}

/// Updates the task's progress, and adds a line to its output once per `REPORT_INTERVAL`.
struct ProgressReporter<'a> {
    channel: &'a Channel,
    last_line_at: Instant,
    sent_at_last_line: u64,
}

impl ProgressReporter<'_> {
    /// Reports one sample. `sent` and `remaining` are in bytes, and `throttle` is in percent.
    fn report(&mut self, sent: u64, remaining: u64, throttle: u64) {
        self.channel.progress(sent, sent.saturating_add(remaining));
        let elapsed = self.last_line_at.elapsed();
        if elapsed < REPORT_INTERVAL {
            return;
        }

        let newly_sent = sent.saturating_sub(self.sent_at_last_line);
        let rate = ByteSize((newly_sent as f64 / elapsed.as_secs_f64()) as u64);
        let line = format!(
            "copied {} of memory and disks at {rate}/s, and {} remain",
            ByteSize(sent),
            ByteSize(remaining)
        );
        if throttle == 0 {
            self.channel.print(line);
        } else {
            self.channel.print(format_args!("{line}; the guest is throttled by {throttle} %"));
        }
        self.last_line_at = Instant::now();
        self.sent_at_last_line = sent;
    }
}
