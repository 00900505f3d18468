//! Starts qemu-img or qemu-nbd, collects its output, and ends it after a stall or a cancellation.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_base::process::Runner;
use peerage_helper::program::clean_command;
use peerage_vm::{Result, fail};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Exit, OUTPUT_BYTES_MAX, Program, QemuImg, TIMEOUT};
use crate::channel::{Channel, cancelled};

const CANCEL_INTERVAL: Duration = Duration::from_millis(50);

/// The approximate length of a progress line: `    (42.00/100%)` and a carriage return.
const PROGRESS_BYTES: u64 = 16;

/// The most output that is kept of a copy, apart from its progress lines.
const COPY_OUTPUT_BYTES_MAX: usize = OUTPUT_BYTES_MAX * 8;

/// The most output that is kept of other commands. `qemu-img info` lists all snapshots.
const READ_BYTES_MAX: usize = 1 << 20;

/// qemu-nbd allocates a buffer for each request. By default glibc returns each to the kernel, and the page
/// faults of the next one take two thirds of the program's time.
const MALLOC_TUNABLES: &str =
    "glibc.malloc.mmap_threshold=8388608:glibc.malloc.trim_threshold=67108864";

impl QemuImg {
    /// Runs the program until it exits, stalls or is cancelled, and reports a copy's progress.
    pub(super) async fn supervise(&self, arguments: &[&str]) -> Result<Exit> {
        let program = match self.program {
            Program::QemuImg => "qemu-img",
            Program::QemuNbd { .. } => "qemu-nbd",
        };
        let mut command = clean_command(program);
        command.args(arguments).env("GLIBC_TUNABLES", MALLOC_TUNABLES);

        let copy_bytes = self.copy_bytes;
        let is_copy = copy_bytes.is_some();
        let output = Arc::new(Mutex::new(String::new()));
        // Each piece of output signals activity, which restarts the stall timeout. The callback
        // gets only a clone of the sender: on a closed channel, `changed` would return at once.
        let (activity_sender, mut activity) = watch::channel(());
        let running = {
            let output = output.clone();
            let channel = self.channel.clone();
            let activity_sender = activity_sender.clone();
            Runner::new(command, TIMEOUT).stream_lines(PROGRESS_BYTES, move |part| {
                activity_sender.send_replace(());
                let mut text = output.lock().unwrap_or_else(PoisonError::into_inner);
                match copy_bytes {
                    Some(total) => {
                        append_below_limit(&mut text, part, COPY_OUTPUT_BYTES_MAX);
                        take_and_report_progress(&mut text, &channel, total.get());
                    }
                    None => append_below_limit(&mut text, part, READ_BYTES_MAX),
                }
            })
        };

        let cancellation = wait_for_cancellation(&self.channel);
        let stall = wait_for_silence(&mut activity, self.stall_timeout);
        let status = tokio::select! {
            status = running => status.map_err(|error| self.failed(error))?,
            // Only a copy is safe to interrupt, because its half-written target is then deleted.
            () = cancellation, if is_copy => return Err(cancelled()),
            () = stall => fail!(
                Failed,
                "the copy to {} made no progress for {} s: check its storage, and that of the \
                 source",
                self.subject,
                self.stall_timeout.as_secs()
            ),
        };

        let output = output.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Ok(Exit { code: status.code(), output })
    }
}

async fn wait_for_cancellation(channel: &Channel) {
    while channel.check_cancelled().is_ok() {
        tokio::time::sleep(CANCEL_INTERVAL).await;
    }
}

/// Returns once no activity has been signalled for `duration`.
async fn wait_for_silence(activity: &mut watch::Receiver<()>, duration: Duration) {
    while timeout(duration, activity.changed()).await.is_ok() {}
}

fn append_below_limit(output: &mut String, part: &[u8], limit: usize) {
    if output.len() < limit {
        output.push_str(&String::from_utf8_lossy(part));
    }
}

fn take_and_report_progress(output: &mut String, channel: &Channel, total_bytes: u64) {
    if let Some(percent) = take_progress_line(output) {
        let copied_bytes = (percent / 100.0 * total_bytes as f64) as u64;
        channel.progress(copied_bytes, total_bytes);
    }
}

/// Removes the first complete progress line from `output`, and returns its percentage.
fn take_progress_line(output: &mut String) -> Option<f64> {
    let (head, after) = output.split_once("/100%)\r")?;
    let (before, percent) = head.rsplit_once('(')?;
    let percent: f64 = percent.parse().unwrap_or(0.0);
    *output = format!("{}{after}", before.trim_end());
    Some(percent)
}
