//! The state of a running job, which its work and the API share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerage_access_proto::Caller;
use peerage_monitor_proto::tasks::{Progress, TaskEntry, TaskRecord};
use peerage_node::tasks::RunningTask;
use tokio_util::sync::CancellationToken;
use tracing::{Span, info, info_span};

use crate::spec::CancelRules;

/// Reports on a job and observes its cancellation. Reports after the job's end are ignored.
#[derive(Clone)]
pub struct JobContext(Arc<Shared>);

struct Shared {
    id: String,
    /// Adds the task and its target to each line that the job logs.
    span: Span,
    rules: CancelRules,
    cancellation: CancellationToken,
    /// `None` once the job has ended.
    task: Mutex<Option<RunningTask>>,
    /// Kept out of the log, so that an update costs neither a disk write nor a copy to other nodes.
    progress: Mutex<Option<Progress>>,
}

/// Why a task was not cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CancelError {
    /// It is no longer running.
    #[error("the task has already ended")]
    Ended,
    /// Its work cannot be stopped.
    #[error("this task cannot be cancelled")]
    Unsupported {
        /// What to do instead.
        remedy: &'static str,
    },
}

impl JobContext {
    pub(crate) fn new(task: RunningTask, rules: CancelRules) -> Self {
        let id = task.entry().id.clone();
        let TaskRecord { action, target, .. } = &task.entry().record;
        let span = info_span!(parent: None, "job", task = %id, %action, %target);
        info!(parent: &span, "the task begins");

        let cancellation = CancellationToken::new();
        // A resumed job may have been cancelled before the restart.
        if task.entry().job.as_ref().is_some_and(|job| job.cancelled_by.is_some()) {
            cancellation.cancel();
        }
        let progress = Mutex::default();
        let task = Mutex::new(Some(task));
        Self(Arc::new(Shared { id, span, rules, cancellation, task, progress }))
    }

    /// Returns the ID of the job's task.
    pub fn id(&self) -> &str {
        &self.0.id
    }

    pub(crate) fn span(&self) -> &Span {
        &self.0.span
    }

    /// Reports a step of the job, in its output and in the agent's log.
    pub fn report(&self, text: &str) {
        info!(parent: self.span(), "{text}");
        self.print(text);
    }

    /// Adds lines to the output only. This is for progress, and for the text of a worker or another
    /// program, which can contain secrets. A worker logs its own steps.
    pub fn print(&self, text: &str) {
        self.update(|task| task.report(text));
    }

    /// Adds lines to the output of a resumable job, and stores `position` atomically with them.
    pub fn report_up_to(&self, text: &str, position: u64) {
        self.update(|task| {
            task.report(text);
            if let Some(checkpoint) = &mut task.checkpoint {
                checkpoint.position = position;
            }
        });
    }

    /// Returns the last position that this or an earlier agent has reported, or 0.
    pub fn position(&self) -> u64 {
        let task = lock(&self.0.task);
        let checkpoint = task.as_ref().and_then(|task| task.entry().checkpoint.as_ref());
        checkpoint.map_or(0, |checkpoint| checkpoint.position)
    }

    /// Sets the task's subject, for work that creates it.
    pub fn set_subject(&self, subject: String) {
        self.update(|task| task.subject = subject);
    }

    /// Sets how far the job is. It is cheap enough to call for every block of a transfer.
    pub fn set_progress(&self, done: u64, total: u64) {
        *lock(&self.0.progress) = Some(Progress::new(done, total));
    }

    /// Returns how far the job is.
    pub fn progress(&self) -> Option<Progress> {
        *lock(&self.0.progress)
    }

    /// Returns a future that completes once someone has asked to cancel the job.
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.cancellation.clone().cancelled_owned()
    }

    /// Returns whether someone has asked to cancel the job.
    pub fn is_cancelled(&self) -> bool {
        self.0.cancellation.is_cancelled()
    }

    /// Returns whether the job supports cancellation, and nobody has asked for it yet.
    pub fn is_cancellable(&self) -> bool {
        self.0.rules.is_cancellable && !self.is_cancelled()
    }

    /// Returns whether the caller is the job's [owner](crate::JobSpec::owned_by).
    pub fn is_owned_by(&self, caller: &Caller) -> bool {
        self.0.rules.is_owner(caller)
    }

    /// Asks the work to stop, for a `user` who has been authorized, and returns what that does. A
    /// repeated request changes nothing.
    ///
    /// # Errors
    /// The job has ended, or does not support cancellation.
    pub fn cancel(&self, user: &str) -> Result<&'static str, CancelError> {
        let rules = &self.0.rules;
        let mut task = lock(&self.0.task);
        let task = task.as_mut().ok_or(CancelError::Ended)?;
        if !rules.is_cancellable {
            return Err(CancelError::Unsupported { remedy: rules.explanation });
        }
        if !self.is_cancelled() {
            task.update(|task| {
                task.report(&format!("{user} asked to cancel this task"));
                task.job.get_or_insert_default().cancelled_by = Some(user.to_owned());
            });
            self.0.cancellation.cancel();
        }
        Ok(rules.explanation)
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut TaskEntry)) {
        if let Some(task) = lock(&self.0.task).as_mut() {
            task.update(change);
        }
    }

    pub(crate) fn take_task(&self) -> Option<RunningTask> {
        lock(&self.0.task).take()
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
