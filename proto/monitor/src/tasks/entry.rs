//! An entry of the task log: the record that every version knows, and what a job adds to it.
//!
//! Version 0.2 skips unknown fields but cannot read an unknown status, so a cancelled job is stored
//! as interrupted, with the user who cancelled it.

use std::ops::{Deref, DerefMut};

use peerage_access_proto::{Privilege, Requirement, Resource};
use peerage_types::redact::redact;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{OUTPUT_BYTES_MAX, TaskRecord, TaskStatus};

/// A task, as it is stored and copied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "FlatEntry")]
pub struct TaskEntry {
    /// The fields of every task.
    #[serde(flatten)]
    pub record: TaskRecord,
    /// The fields of a job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<JobState>,
    /// Set while a job runs whose work outlasts the agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<Checkpoint>,
}

/// The state of a job: a task that runs in the background.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobState {
    /// The number of lines that it has written. The task's output has the last of them.
    pub lines: u64,
    /// The privilege, on the task's subject, that allows following and cancelling it.
    pub privilege: String,
    /// The progress, if the job is running and reports it.
    pub progress: Option<Progress>,
    /// Whether the caller can cancel it now.
    pub can_cancel: bool,
    /// Who asked to cancel it. If that ended it early, its status is `interrupted`.
    pub cancelled_by: Option<String>,
    /// Its result, whose type depends on the action. Null in lists.
    pub result: Option<Value>,
    /// The API error with which it has failed. Null in lists.
    pub error: Option<Value>,
}

/// How far a job is, in a unit of its own, such as guests or bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JobProgress")]
pub struct Progress {
    /// The amount that is done.
    pub done: u64,
    /// The whole amount.
    pub total: u64,
}

impl Progress {
    /// Describes `done` of `total`.
    pub const fn new(done: u64, total: u64) -> Self {
        Self { done, total }
    }

    /// Returns the share that is done, from 0 to 100.
    pub fn percent(self) -> u8 {
        (u128::from(self.done) * 100 / u128::from(self.total.max(1))).min(100) as u8
    }
}

/// What lets a restarted agent continue a job under the same task ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// Identifies the work.
    pub key: String,
    /// How much of the work's output has been recorded, in a unit of the work's own.
    pub position: u64,
}

impl TaskEntry {
    /// Appends text to the output, and counts its lines.
    pub fn report(&mut self, text: &str) {
        self.record.add_output(text, OUTPUT_BYTES_MAX);
        if let Some(job) = self.job.as_mut().filter(|_| !text.is_empty()) {
            job.lines += redact(text).split('\n').count() as u64;
        }
    }

    /// Returns what a caller needs to control this job of `node`. Returns `None` if the task is not
    /// a job, or its privilege is from a newer version.
    pub fn control_requirement<'t>(&'t self, node: &'t str) -> Option<Requirement<'t>> {
        let privilege: Privilege = self.job.as_ref()?.privilege.parse().ok()?;
        // The subject is the new VM, but the privilege is on its node.
        Some(privilege.on(match privilege {
            Privilege::GuestCreate => Resource::Node(node),
            _ => self.requirement(node).on,
        }))
    }
}

impl From<TaskRecord> for TaskEntry {
    fn from(record: TaskRecord) -> Self {
        Self { record, job: None, checkpoint: None }
    }
}

impl Deref for TaskEntry {
    type Target = TaskRecord;

    fn deref(&self) -> &TaskRecord {
        &self.record
    }
}

impl DerefMut for TaskEntry {
    fn deref_mut(&mut self) -> &mut TaskRecord {
        &mut self.record
    }
}

/// A search can parse the whole log, and `#[serde(flatten)]` would buffer every field first.
#[derive(Default, Deserialize)]
#[serde(default)]
struct FlatEntry {
    id: String,
    user: String,
    via: Option<String>,
    action: String,
    target: String,
    status: TaskStatus,
    duration_ms: Option<u64>,
    output: String,
    subject: String,
    job: Option<JobState>,
    checkpoint: Option<Checkpoint>,
}

impl From<FlatEntry> for TaskEntry {
    fn from(flat: FlatEntry) -> Self {
        let FlatEntry {
            id, user, via, action, target, status, duration_ms, output, subject, ..
        } = flat;
        let record =
            TaskRecord { id, user, via, action, target, status, duration_ms, output, subject };
        Self { record, job: flat.job, checkpoint: flat.checkpoint }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn job_is_readable_as_a_released_record_and_the_reverse() {
        let record = TaskRecord::new("guest.stop", "web", "guest/lxc/web".to_owned()).by("a via b");
        let entry = TaskEntry { job: Some(JobState::default()), ..record.clone().into() };
        assert_eq!(from_value::<TaskEntry>(json!(entry)).unwrap(), entry);
        assert_eq!(from_value::<TaskRecord>(json!(entry)).unwrap(), record);
        assert_eq!(from_value::<TaskEntry>(json!(record)).unwrap(), record.into());
    }

    #[test]
    fn percent_is_bounded_for_any_amounts() {
        let amounts = [(0, 0), (1, 3), (9, 3), (u64::MAX, u64::MAX)];
        assert_eq!(
            amounts.map(|amount| Progress::new(amount.0, amount.1).percent()),
            [0, 33, 100, 100]
        );
    }
}
