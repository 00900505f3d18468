//! Starts the jobs of a node, and finds them by task ID.

use std::time::Duration;

use peerage_api::{ApiError, ErrorCode};
use peerage_monitor_proto::tasks::{TaskEntry, TaskStatus};
use peerage_node::tasks::TaskLog;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument as _;

use crate::context::{JobContext, lock};
use crate::job::{Completion, Job, Registry};
use crate::spec::JobSpec;

/// The job service of a node. Clones share their state.
#[derive(Clone)]
pub struct Jobs {
    log: TaskLog,
    registry: Registry,
}

/// Waits for a job that runs in the background. Dropping it does not affect the job.
#[derive(Clone)]
pub struct JobWaiter<T> {
    id: String,
    log: TaskLog,
    outcome: watch::Receiver<Option<Result<T, ApiError>>>,
}

impl Jobs {
    /// Creates the service, which records its jobs in `log`.
    pub fn new(log: TaskLog) -> Self {
        Self { log, registry: Registry::default() }
    }

    /// Begins a job whose work the caller drives.
    pub fn begin(&self, spec: JobSpec) -> Job {
        let context = JobContext::new(self.log.begin_or_resume(spec.task), spec.rules);
        Job::register(context, self.registry.clone())
    }

    /// Runs `work` in the background. It has released what it holds by the time its task ends.
    pub fn start<T, F>(&self, spec: JobSpec, work: impl FnOnce(JobContext) -> F) -> JobWaiter<T>
    where
        T: Send + Sync + 'static,
        F: Future<Output = Result<Completion<T>, ApiError>> + Send + 'static,
    {
        let job = self.begin(spec);
        let (sender, outcome) = watch::channel(None);
        let id = job.id().to_owned();
        let work = work(job.clone()).instrument(job.span().clone());
        tokio::spawn(async move {
            let outcome = work.await;
            sender.send_replace(Some(job.complete(outcome)));
        });
        JobWaiter { id, log: self.log.clone(), outcome }
    }

    /// Returns the running job with this task ID.
    pub fn running(&self, id: &str) -> Option<JobContext> {
        lock(&self.registry).get(id).cloned()
    }

    /// Returns a task once it has ended or has written more than `lines` lines, or else after
    /// `limit`. An end is saved before it is reported.
    pub async fn wait_for_output(
        &self,
        id: &str,
        lines: u64,
        limit: Duration,
    ) -> Option<TaskEntry> {
        let deadline = Instant::now() + limit;
        let mut changes = self.log.changes();
        loop {
            let task = self.log.find(id).await?;
            if task.status != TaskStatus::Running {
                self.log.save().await;
                return Some(task);
            }
            let has_new_lines = task.job.as_ref().is_some_and(|job| job.lines > lines);
            if has_new_lines || Instant::now() >= deadline {
                return Some(task);
            }
            let _ = timeout_at(deadline, changes.changed()).await;
        }
    }
}

impl<T: Clone> JobWaiter<T> {
    /// Returns the task ID once the task is saved, so that the ID is still valid after a crash.
    pub async fn saved_id(&self) -> String {
        self.log.save().await;
        self.id.clone()
    }

    /// Returns whether the job has ended.
    pub fn has_ended(&self) -> bool {
        // The job's task drops the sender when it ends, also by a panic.
        self.outcome.has_changed().is_err()
    }

    /// Waits for the job to end, and returns its value.
    ///
    /// # Errors
    /// The error of the work, or [`ErrorCode::Internal`] if it has panicked.
    pub async fn wait(mut self) -> Result<T, ApiError> {
        let outcome =
            self.outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        outcome.unwrap_or_else(|| {
            Err(ApiError::new(ErrorCode::Internal, "the operation was interrupted"))
        })
    }
}
