//! The task log: who did what on which node, and with which result.

use std::num::NonZeroU32;

use peerage_access_proto::{Privilege, Resource};
use peerage_monitor_proto::tasks::JobState;
pub use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus, warnings_in};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{
    ApiError, ErrorCode, JsonResponse, Method, Operation, Since, deserialize_positive_count,
};

/// Lists the tasks of all nodes that the caller may see, newest first. A request that another node
/// forwards gets only this node's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListTasks {
    /// Only the tasks of this node, by name or ID.
    pub node: Option<String>,
    /// Only those of this user.
    pub user: Option<String>,
    /// Only this action. `guest` and `stop` both match `guest.stop`.
    pub action: Option<String>,
    /// Only this subject and those below it, such as `settings/storage`.
    pub subject: Option<String>,
    /// Only this state.
    pub status: Option<TaskStatus>,
    /// Only those that began at this time or later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Since")]
    pub since: Option<Since>,
    /// Only those that began before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Since")]
    pub until: Option<Since>,
    /// Only those older than this task. Pass `next` of the previous page.
    pub before: Option<String>,
    /// The number of tasks: 50 by default, and at most 500.
    #[serde(deserialize_with = "deserialize_positive_count")]
    pub limit: Option<NonZeroU32>,
}

impl ListTasks {
    /// Maximum number of tasks in a page.
    pub const LIMIT_MAX: u32 = 500;
}

impl Operation for ListTasks {
    type Answer = JsonResponse<TaskPage>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "tasks";
    const PRIVILEGE: Privilege = Privilege::EventsAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Shows a task with its output.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetTask {
    /// The ID of the task.
    pub id: String,
}

impl Operation for GetTask {
    type Answer = JsonResponse<Task>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "tasks/{id}";
    const PRIVILEGE: Privilege = Privilege::EventsAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A page of tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskPage {
    /// The tasks, without their output.
    pub tasks: Vec<Task>,
    /// The value of `before` for the next page. Null on the last.
    pub next: Option<String>,
    /// The nodes that did not answer.
    pub missing: Vec<MissingNode>,
}

/// A node whose tasks are incomplete.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingNode {
    /// Its name.
    pub node: String,
    /// What is missing, and why.
    pub message: String,
}

/// An action on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Task {
    /// When it began (RFC 3339).
    pub time: String,
    /// The name of its node.
    pub node: String,
    /// The ID of its node.
    pub node_id: String,
    /// What its node has recorded.
    #[serde(flatten)]
    pub record: TaskRecord,
    /// Its progress and result. Null if it is not a job.
    #[serde(default)]
    pub job: Option<JobState>,
}

impl Task {
    /// Returns who cancelled the task, if that has ended it early.
    pub fn cancelled_by(&self) -> Option<&str> {
        let user = self.job.as_ref()?.cancelled_by.as_deref();
        user.filter(|_| self.record.status == TaskStatus::Interrupted)
    }

    /// Returns the result or the error of a task that is known to have ended.
    pub fn outcome<T: DeserializeOwned>(&self) -> Option<Result<T, ApiError>> {
        let record = &self.record;
        let job = self.job.clone().unwrap_or_default();
        let id = &record.id;
        let message = match (record.status, self.cancelled_by()) {
            (TaskStatus::Ok, _) => match serde_json::from_value(job.result.unwrap_or_default()) {
                Ok(result) => return Some(Ok(result)),
                Err(_) => format!("the task {id} has succeeded, but its result cannot be read"),
            },
            (TaskStatus::Failed, _) => format!("the task {id} has failed"),
            (_, Some(user)) => format!("the task {id} was cancelled by {user}"),
            (TaskStatus::Interrupted, _) => {
                format!("the task {id} was interrupted, and may have had an effect")
            }
            _ => return None,
        };
        let stored = job.error.and_then(|error| serde_json::from_value(error).ok());
        Some(Err(stored.unwrap_or_else(|| ApiError::new(ErrorCode::Failed, message))))
    }
}
