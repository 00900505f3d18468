//! The thread on which a session copies and encrypts its data.
//!
//! A transfer can use a whole core. On the agent's main thread it would delay the failure detector
//! and the API, and concurrent transfers would share that core. The thread starts with the first
//! data connection and ends with the session, so a dry run or an idle agent has none.

use std::{io, thread};

use tokio::runtime::{Builder, Handle};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tracing::info;

/// Maximum number of threads of all sessions. The systemd unit allows the agent 64 in all.
const THREADS_MAX: usize = 16;

static THREAD_PERMITS: Semaphore = Semaphore::const_new(THREADS_MAX);

/// The copies of one session. Dropping this aborts those that still run.
#[derive(Default)]
pub(super) struct Transfers {
    tasks: JoinSet<()>,
    thread: Option<TransferThread>,
}

impl Transfers {
    /// Runs `copy` on the session's thread, or on the caller's if no thread can be started.
    pub(super) async fn spawn(&mut self, copy: impl Future<Output = ()> + Send + 'static) {
        if self.thread.is_none() {
            match TransferThread::start().await {
                Ok(thread) => self.thread = Some(thread),
                Err(error) => info!(%error, "a transfer has no thread of its own"),
            }
        }
        match &self.thread {
            Some(thread) => self.tasks.spawn_on(copy, &thread.runtime),
            None => self.tasks.spawn(copy),
        };
    }
}

/// A thread with a runtime, which ends when this is dropped.
struct TransferThread {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl TransferThread {
    async fn start() -> io::Result<Self> {
        let permit = THREAD_PERMITS.try_acquire().map_err(io::Error::other)?;
        let (started, start_result) = oneshot::channel();
        thread::Builder::new().name("transfer".to_owned()).spawn(move || {
            let _permit = permit;
            // Sending fails only if the session has ended, and the thread then ends too.
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let (stop, stopped) = oneshot::channel();
                    let _ =
                        started.send(Ok(Self { runtime: runtime.handle().clone(), _stop: stop }));
                    // Nothing is ever sent, so this returns when the sender is dropped.
                    let _ = runtime.block_on(stopped);
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        start_result.await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn copies_share_a_thread_that_ends_with_the_session() {
        let mut transfers = Transfers::default();
        let (sender, mut threads) = mpsc::unbounded_channel();
        for sender in [sender.clone(), sender] {
            let copy = async move {
                sender.send(thread::current().id()).unwrap();
                pending().await
            };
            transfers.spawn(copy).await;
        }
        let first = threads.recv().await.unwrap();
        assert_eq!(threads.recv().await, Some(first));
        assert_ne!(first, thread::current().id());

        drop(transfers);
        let ended = async {
            assert_eq!(threads.recv().await, None);
            THREAD_PERMITS.acquire_many(THREADS_MAX as u32).await.unwrap()
        };
        let _all_permits = timeout(Duration::from_secs(60), ended).await.unwrap();

        // No further thread is allowed now.
        let mut transfers = Transfers::default();
        let (sender, used) = oneshot::channel();
        transfers.spawn(async move { sender.send(thread::current().id()).unwrap() }).await;
        assert_eq!(used.await, Ok(thread::current().id()));
    }
}
