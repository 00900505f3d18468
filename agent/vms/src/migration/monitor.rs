//! Watches libvirt's Perform phase from a second connection: reports its progress, lets it
//! converge, and aborts it.

use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use peerage_engines::RunState;
use peerage_guest::vm::{ByteSize, VmError, VmErrorKind, VmEvent, VmId};
use peerage_vm::Result;
use peerage_vm::migration::{Convergence, Sample};

use crate::channel::Channel;
use crate::libvirt::Libvirt;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between lines about the progress in the task's output.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Runs `perform`, and returns its result or the reason for which it was aborted.
pub(super) fn watch<T>(
    channel: &Channel,
    id: &VmId,
    is_running: bool,
    perform: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (running, ended) = sync_channel(0);
    thread::scope(|scope| {
        let monitor = scope.spawn(move || run(channel, id, is_running, &ended));
        let result = perform();
        drop(running);
        let reason = monitor.join().unwrap_or_else(|it| std::panic::resume_unwind(it));
        result.map_err(|error| reason.unwrap_or(error))
    })
}

fn run(channel: &Channel, id: &VmId, is_running: bool, ended: &Receiver<()>) -> Option<VmError> {
    let libvirt = Libvirt::new().ok()?;
    let start = Instant::now();
    let mut convergence = Convergence::default();
    let mut reason = None;
    let mut reported = (start, 0);
    while ended.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        reason = reason.or_else(|| channel.check_cancelled().err());
        if reason.is_some() {
            let _ = libvirt.call(async |it| it.abort_job(id).await);
            continue;
        }
        if is_running
            && libvirt.call(async |it| it.run_state(id).await) == Ok(RunState::PausedByMigration)
        {
            channel.send(&VmEvent::Paused);
        }
        let Ok(Some(numbers)) = libvirt.call(async |it| it.job_statistics(id).await) else {
            continue;
        };
        let number = |name: &str| numbers.get(name).copied().unwrap_or_default();
        let sent = number("data_processed");
        let remaining = number("data_remaining");
        let sample = Sample {
            disk_backlog: number("disk_remaining"),
            passes: number("memory_iteration"),
            throttle: number("auto_converge_throttle"),
        };
        channel.progress(sent, sent.saturating_add(remaining));
        if reported.0.elapsed() >= REPORT_INTERVAL {
            let rate = ByteSize(
                (sent.saturating_sub(reported.1) as f64 / reported.0.elapsed().as_secs_f64())
                    as u64,
            );
            let line = format!(
                "copied {} of memory and disks at {rate}/s, and {} remain",
                ByteSize(sent),
                ByteSize(remaining)
            );
            match sample.throttle {
                0 => channel.report(line),
                throttle => {
                    channel.report(format_args!("{line}; the guest is throttled by {throttle} %"))
                }
            }
            reported = (Instant::now(), sent);
        }
        let before = convergence.downtime();
        reason = convergence
            .on_sample(sample, start.elapsed())
            .err()
            .map(|why| VmErrorKind::Failed.error(why));
        let downtime = convergence.downtime().as_millis() as u64;
        if convergence.downtime() != before
            && libvirt.call(async |it| it.set_max_downtime(id, downtime).await).is_ok()
        {
            channel.report(format_args!(
                "the guest is busy, so it may now be paused for up to {downtime} ms"
            ));
        }
    }
    reason
}
