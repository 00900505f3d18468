//! Starts qemu-img or qemu-nbd, collects its output, and ends it after a stall or a cancellation.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_base::process::Runner;
use peerage_helper::program::clean_command;
use peerage_vm::{Result, fail};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Exit, OUTPUT_BYTES_MAX, Program, QemuImg, TIMEOUT};
use crate::channel::cancelled;

const CANCEL_INTERVAL: Duration = Duration::from_millis(50);

/// The approximate length of a progress line: `    (42.00/100%)` and a carriage return.
const PROGRESS_BYTES: u64 = 16;

/// The most output that is kept of a copy, apart from its progress lines.
const COPY_OUTPUT_BYTES_MAX: usize = OUTPUT_BYTES_MAX * 8;

/// The most output that is kept of other commands. `qemu-img info` lists all snapshots.
const READ_BYTES_MAX: usize = 1 << 20;

impl QemuImg {
    /// Runs the program until it exits, stalls or is cancelled, and reports a copy's progress.
    pub(super) async fn supervise(&self, arguments: &[&str]) -> Result<Exit> {
        let program = match self.program {
            Program::QemuImg => "qemu-img",
            Program::QemuNbd { .. } => "qemu-nbd",
        };
        let mut command = clean_command(program);
        command.args(arguments);

        let copy_bytes = self.copy_bytes;
        let is_copy = copy_bytes > 0;
        let output_limit = if is_copy { COPY_OUTPUT_BYTES_MAX } else { READ_BYTES_MAX };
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
                if text.len() < output_limit {
                    *text += &String::from_utf8_lossy(part);
                }
                if is_copy && let Some(percent) = take_progress_line(&mut text) {
                    channel.progress((percent / 100.0 * copy_bytes as f64) as u64, copy_bytes);
                }
            })
        };

        let cancellation = async {
            while self.channel.check_cancelled().is_ok() {
                tokio::time::sleep(CANCEL_INTERVAL).await;
            }
        };
        let stall =
            async { while timeout(self.stall_timeout, activity.changed()).await.is_ok() {} };
        let status = tokio::select! {
            status = running => status.map_err(|error| self.failed(error))?,
            // Only a copy is interrupted: its target is deleted anyway.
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

/// Removes the first complete progress line from `output`, and returns its percentage.
fn take_progress_line(output: &mut String) -> Option<f64> {
    let (head, after) = output.split_once("/100%)\r")?;
    let (before, percent) = head.rsplit_once('(')?;
    let percent: f64 = percent.parse().unwrap_or(0.0);
    *output = format!("{}{after}", before.trim_end());
    Some(percent)
}
