//! Jobs: tasks that run in the background, and can be followed and cancelled.
//!
//! The privilege for that depends on the task, so the handlers check it. The operations themselves
//! ask only for what every user has.

use std::num::NonZeroU32;
use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
pub use peerage_monitor_proto::tasks::{JobState, Progress};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::tasks::Task;
use crate::{JsonResponse, Method, Operation, Recording, deserialize_positive_count};

/// Waits until a task has new output or has ended, for at most a second, and shows it. It needs the
/// privileges to see the task, or the one that its action needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FollowTask {
    /// The ID of the task.
    pub id: String,
    /// The number of the line to wait for: one more than `job.lines` of the last response. The
    /// default is 1.
    #[serde(default, deserialize_with = "deserialize_positive_count")]
    pub line: Option<NonZeroU32>,
}

impl FollowTask {
    /// Maximum time that a request waits.
    pub const WAIT_MAX: Duration = Duration::from_secs(1);

    /// Returns the request that waits for the output after the first `lines` lines.
    pub fn after(id: &str, lines: u64) -> Self {
        let line = NonZeroU32::MIN.saturating_add(lines.try_into().unwrap_or(u32::MAX));
        Self { id: id.to_owned(), line: Some(line) }
    }

    /// Returns the request that waits only for the end.
    pub fn until_end(id: &str) -> Self {
        Self::after(id, u64::MAX)
    }
}

impl Operation for FollowTask {
    type Answer = JsonResponse<Task>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "tasks/{id}/follow";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Asks a running task to stop, and returns without waiting for its end. It needs the privilege
/// that the task's action needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelTask {
    /// The ID of the task.
    pub id: String,
}

impl Operation for CancelTask {
    type Answer = JsonResponse<TaskCancellation>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "tasks/{id}/cancel";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A cancellation that a task's node has accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskCancellation {
    /// The ID of the task.
    pub task: String,
    /// What the cancellation does, and what may still take effect.
    pub message: String,
}
