//! Reads the output of an exec instance, ahead of a slow client once the command has exited.
//!
//! Docker discards the output that it could not pass on within two seconds of a command's exit, and
//! reports no error. So backpressure applies only while the command is seen to run.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerage_base::task::spawn;
use peerage_console::read_chunk;
use tokio::io::AsyncRead;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Maximum number of queued chunks while the command runs.
const WINDOW_CHUNKS: usize = 4;

/// Maximum number after its exit: 4 MiB. Docker and the kernel buffer less than half of that.
const QUEUE_CHUNKS: usize = 256;

/// Interval between checks of the command while the client is behind, and the timeout of each. Docker
/// may block the request while it waits to discard the output.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct ReadAhead {
    queue: mpsc::Receiver<(Bytes, Option<OwnedSemaphorePermit>)>,
    _task: AbortOnDropHandle<()>,
}

impl ReadAhead {
    pub(super) fn spawn<F: Future<Output = bool> + Send>(
        mut stream: impl AsyncRead + Unpin + Send + 'static,
        is_running: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self {
        let (sender, queue) = mpsc::channel(QUEUE_CHUNKS);
        let task = spawn(async move {
            let window = Arc::new(Semaphore::new(WINDOW_CHUNKS));
            let (may_have_exited, mut exits) = watch::channel(false);
            let checking = async {
                loop {
                    sleep(CHECK_INTERVAL).await;
                    if window.available_permits() == 0 {
                        may_have_exited
                            .send_replace(timeout(CHECK_INTERVAL, is_running()).await != Ok(true));
                    }
                }
            };
            let reading = async {
                while let Some(chunk) = read_chunk(&mut stream).await {
                    let permit = tokio::select! {
                        biased;
                        permit = window.clone().acquire_owned() => permit.ok(),
                        _ = exits.wait_for(|has_exited| *has_exited) => None,
                    };
                    let _ = sender.send((chunk, permit)).await;
                }
            };
            tokio::select! {
                never = checking => never,
                () = reading => {}
            }
        });
        Self { queue, _task: AbortOnDropHandle::new(task) }
    }

    /// Returns the next chunk, or `None` at the end.
    pub(super) async fn read(&mut self) -> Option<Bytes> {
        self.queue.recv().await.map(|(chunk, _)| chunk)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    /// LXD 12229: the end of the output was lost if the client read it late.
    #[tokio::test(start_paused = true)]
    async fn output_is_read_ahead_unless_the_command_is_seen_to_run() {
        for answer in [Some(true), Some(false), None] {
            let (mut engine, stream) = duplex(1 << 16);
            let mut output = ReadAhead::spawn(stream, move || async move {
                let Some(answer) = answer else { return pending().await };
                answer
            });
            let sent = Vec::from_iter((0..2_000_000_u32).map(|index| (index % 251) as u8));

            let _ = timeout(Duration::from_secs(2), engine.write_all(&sent)).await;
            drop(engine);

            let mut received = Vec::new();
            while let Some(chunk) = output.read().await {
                received.extend(chunk);
            }
            assert_eq!(received == sent, answer != Some(true), "{answer:?}");
        }
    }
}
