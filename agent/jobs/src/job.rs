//! The handle that ends a job.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex};

use peerage_api::ApiError;
use peerage_monitor_proto::tasks::TaskStatus;
use peerage_types::redact::redact;
use serde::Serialize;
use serde_json::Value;
use tracing::info;

use crate::context::{JobContext, lock};

/// Maximum size of a stored result or error, as JSON. A larger one is left out.
const RESULT_BYTES_MAX: usize = 8 * 1024;

/// The running jobs, by task ID.
pub(crate) type Registry = Arc<Mutex<BTreeMap<String, JobContext>>>;

/// A running job. If it is dropped, it is recorded as interrupted, unless it is resumable.
#[must_use]
pub struct Job {
    context: JobContext,
    registry: Registry,
}

/// What the work of a job returns.
#[must_use]
pub struct Completion<T> {
    value: T,
    is_ok: bool,
    summary: String,
    result: Option<Value>,
}

impl<T> Completion<T> {
    /// Describes work that has succeeded. `summary` is the last line of its output.
    pub fn ok(summary: impl Into<String>, value: T) -> Self {
        Self { value, is_ok: true, summary: summary.into(), result: None }
    }

    /// Describes work that has failed, and still has a value for those who wait for it.
    pub fn failed(summary: impl Into<String>, value: T) -> Self {
        Self { is_ok: false, ..Self::ok(summary, value) }
    }

    /// Stores the value as the task's result, for everyone who may see the task.
    pub fn stored(self) -> Self
    where
        T: Serialize,
    {
        Self { result: to_bounded_json(&self.value), ..self }
    }
}

impl Job {
    pub(crate) fn register(context: JobContext, registry: Registry) -> Self {
        lock(&registry).insert(context.id().to_owned(), context.clone());
        Self { context, registry }
    }

    /// Ends the job with a last line of output. One that has stopped because it was cancelled ends
    /// as [`TaskStatus::Interrupted`].
    pub fn end(self, status: TaskStatus, line: &str) {
        if let Some(task) = self.take_task() {
            info!(parent: self.span(), status = %status.as_str(), "the task ends: {line}");
            task.end(status, line);
        }
    }

    /// Ends the job with the outcome of its work, and returns the value. Work that has succeeded
    /// despite a cancellation counts as successful.
    pub fn complete<T>(self, outcome: Result<Completion<T>, ApiError>) -> Result<T, ApiError> {
        let failure =
            if self.is_cancelled() { TaskStatus::Interrupted } else { TaskStatus::Failed };
        match outcome {
            Ok(Completion { value, is_ok, summary, result }) => {
                self.update(|task| task.job.get_or_insert_default().result = result);
                self.end(if is_ok { TaskStatus::Ok } else { failure }, &summary);
                Ok(value)
            }
            Err(error) => {
                let message = redact(&error.message);
                let hint = error.hint.as_deref().map(redact);
                let stored =
                    to_bounded_json(&ApiError { hint, ..ApiError::new(error.code, message) });
                self.update(|task| task.job.get_or_insert_default().error = stored);
                self.end(failure, &error.message);
                Err(error)
            }
        }
    }
}

impl Deref for Job {
    type Target = JobContext;

    fn deref(&self) -> &JobContext {
        &self.context
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        lock(&self.registry).remove(self.id());
        drop(self.take_task());
    }
}

fn to_bounded_json(value: &impl Serialize) -> Option<Value> {
    serde_json::to_value(value).ok().filter(|json| json.to_string().len() <= RESULT_BYTES_MAX)
}
