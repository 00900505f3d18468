//! Handlers that follow and cancel a task. Any node passes them on to the node in the task's ID.

use peerage_access_proto::Caller;
use peerage_api::cluster::members::Member;
use peerage_api::guests::migration::MigrationResult;
use peerage_api::monitor::jobs::{CancelTask, FollowTask, TaskCancellation};
use peerage_api::monitor::tasks::Task;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_jobs::CancelError;
use peerage_monitor_proto::tasks::{JobState, TaskEntry, TaskStatus};
use peerage_types::id::NodeId;
use serde::Deserialize as _;

use super::{no_task_error, to_task};
use crate::api::failure::refused_error;
use crate::api::{Agent, Serve, Target, authorize};

impl Serve<FollowTask> for Agent {
    async fn serve(&self, caller: &Caller, request: FollowTask) -> ApiResult<Task> {
        let id = &request.id;
        let member = self.node_of_task(&request.id)?;
        let task = if member.is_self {
            let lines_read = request.line.map_or(0, |line| line.get() - 1);
            self.jobs().wait_for_output(id, lines_read.into(), FollowTask::WAIT_MAX).await
        } else {
            self.follow_remote(caller, &member, &request).await?
        };
        let visibility = self.visibility_filter(caller);
        task.filter(|task| visibility.can_follow_task(task, &member.id))
            .and_then(|task| to_task(self.with_live_state(task, &visibility), &member, &visibility))
            .ok_or_else(|| no_task_error(id))
    }
}

impl Serve<CancelTask> for Agent {
    async fn serve(&self, caller: &Caller, request: CancelTask) -> ApiResult<TaskCancellation> {
        let member = self.node_of_task(&request.id)?;
        let Target::There(node) = self.resolve_target(&member.id)? else {
            return self.cancel_local(caller, request.id).await;
        };
        self.ask(caller, node, &request).await
    }
}

impl Agent {
    async fn follow_remote(
        &self,
        caller: &Caller,
        member: &Member,
        request: &FollowTask,
    ) -> ApiResult<Option<TaskEntry>> {
        let response = self.ask_for_task(caller, member, request).await;
        match (&response, member.id.parse()) {
            (Some(Err(error)), _) if error.code == ErrorCode::Forbidden => return Ok(None),
            // The caller's next list of guests must show what the job has done.
            (Some(Ok(task)), Ok(node)) if task.record.status != TaskStatus::Running => {
                self.guests.refresh(node);
                if let Some(target) = task.job.as_ref().and_then(migration_target) {
                    self.guests.refresh(target);
                }
            }
            _ => {}
        }
        self.reported_or_copied(member, &request.id, response).await
    }

    async fn cancel_local(&self, caller: &Caller, id: String) -> ApiResult<TaskCancellation> {
        let job = self.jobs().running(&id);
        let node = self.id();
        let task = self.node.tasks().find(&id).await.ok_or_else(|| no_task_error(&id))?;
        if !job.as_ref().is_some_and(|job| job.is_owned_by(caller)) {
            let visibility = self.visibility_filter(caller);
            if !visibility.can_follow_task(&task, &node) {
                return Err(no_task_error(&id));
            }
            match task.control_requirement(&node) {
                Some(_) if visibility.can_control_task(&task, &node) => {}
                Some(requirement) => authorize(&visibility.policy, caller, requirement)?,
                None => return Err(refusal_without_job(&task)),
            }
        }
        let job = job.ok_or_else(|| refusal_without_job(&task))?;
        let effect = job.cancel(&self.caller_label(caller)).map_err(cancel_error_to_api)?;
        Ok(TaskCancellation { task: id, message: effect.to_owned() })
    }
}

fn refusal_without_job(task: &TaskEntry) -> ApiError {
    cancel_error_to_api(match task.status {
        TaskStatus::Running => {
            CancelError::Unsupported { remedy: "`peerage task follow` waits for its end" }
        }
        _ => CancelError::Ended,
    })
}

fn cancel_error_to_api(error: CancelError) -> ApiError {
    refused_error(error).hint(match error {
        CancelError::Ended => "`peerage task show` shows its result",
        CancelError::Unsupported { remedy } => remedy,
    })
}

/// Returns the node to which a job has migrated a guest.
fn migration_target(job: &JobState) -> Option<NodeId> {
    MigrationResult::deserialize(job.result.as_ref()?).ok()?.node_id.parse().ok()
}
