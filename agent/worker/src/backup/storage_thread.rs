//! The thread that does all I/O on the backups' storage.
//!
//! A call to a hung share never returns. The main thread only watches for progress, so that it can
//! still end QEMU's job, release the VM and report the failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use peerage_guest::vm::VmId;
use peerage_vm::{Result, fail};
use tracing::Span;

use super::offsite::Mirror;
use super::repository::Repository;
use crate::channel::Channel;
use crate::error::OrLog as _;
use crate::worker::Worker;

/// How long the cleanup after a failure may stall. The next backup removes what is left.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Task = Box<dyn FnOnce(&mut Repository) + Send>;

pub(crate) struct StorageThread {
    tasks: Sender<Task>,
    /// The worker's connection to the agent, which also carries the flag for a cancellation.
    channel: Arc<Channel>,
    /// Tasks set this flag whenever the storage answers, and the main thread clears it.
    has_progressed: Arc<AtomicBool>,
    mirror: Option<Arc<Mirror>>,
    storage_id: String,
    stall_timeout: Duration,
}

impl StorageThread {
    /// Starts the thread for the backups of one VM.
    pub(super) fn start(worker: &Worker, storage: &str, vm: &VmId) -> Result<Self> {
        let mut repository = Repository::new(worker, storage, vm)?;
        let (tasks, queue) = mpsc::channel::<Task>();
        let has_progressed = repository.has_progressed.clone();
        let mirror = repository.mirror.clone();
        let span = Span::current();
        thread::spawn(move || {
            let _entered = span.enter();
            for task in queue {
                task(&mut repository);
            }
        });
        Ok(Self {
            tasks,
            channel: worker.channel.clone(),
            has_progressed,
            mirror,
            storage_id: storage.to_owned(),
            stall_timeout: worker.policy.stall_timeout(),
        })
    }

    /// Runs a task on the thread, and waits until it ends, stalls or is cancelled.
    pub(super) fn run<T: Send + 'static>(
        &self,
        task: impl FnOnce(&mut Repository) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.run_while(|| Ok(()), task)
    }

    /// Runs a task for as long as `check` succeeds.
    pub(super) fn run_while<T: Send + 'static>(
        &self,
        check: impl Fn() -> Result<()>,
        task: impl FnOnce(&mut Repository) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let limit = self.stall_timeout;
        self.run_and_watch(limit, &|| self.channel.check_cancelled().and_then(|()| check()), task)
    }

    /// Runs a task even after a cancellation, once the previous task has stopped.
    pub(super) fn clean_up(
        &self,
        task: impl FnOnce(&mut Repository) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        self.run_and_watch(CLEANUP_TIMEOUT, &|| Ok(()), task)
    }

    /// Queues a task, and waits for its result. If `check` fails, or the task makes no progress for
    /// `limit`, this cancels the worker and returns while the task may still be running.
    fn run_and_watch<T: Send + 'static>(
        &self,
        limit: Duration,
        check: &dyn Fn() -> Result<()>,
        task: impl FnOnce(&mut Repository) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, receiver) = mpsc::channel();
        let mut last_progress = Instant::now();
        // If the thread has died, the task is dropped with `sender`, which the loop below notices.
        let _ = self.tasks.send(Box::new(move |repository| {
            // This fails only if the main thread has given up on the result.
            let _ = sender.send(task(repository));
        }));

        loop {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Disconnected) => {
                    fail!(Failed, "the worker's thread for the storage has failed")
                }
                Err(RecvTimeoutError::Timeout) => {}
            }

            if let Err(why) = check() {
                self.channel.cancel();
                return Err(why);
            }
            if self.has_progressed.swap(false, Ordering::Relaxed) {
                last_progress = Instant::now();
            } else if last_progress.elapsed() > limit {
                self.channel.cancel();
                fail!(
                    Failed,
                    "nothing could be read or written for {} s: check the storage {}, and those \
                     of the VM's disks",
                    limit.as_secs(),
                    self.storage_id
                );
            }
        }
    }
}

impl Drop for StorageThread {
    /// Ends restic's mount and its lock, which would outlast the process.
    fn drop(&mut self) {
        if let Some(mirror) = &self.mirror {
            let mirror = mirror.clone();
            let close = move |_: &mut Repository| {
                mirror.reset();
                Ok(())
            };
            self.clean_up(close).or_log("cannot end restic");
        }
    }
}
