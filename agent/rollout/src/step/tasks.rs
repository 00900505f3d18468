//! Runs the long phases of a step as jobs. They are resumable, since a step can upgrade the agent or
//! reboot its host.

use peerage_access_proto::Privilege;
use peerage_jobs::{Job, JobSpec};
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_rollout_proto::updates::JobError;
use tokio::time::sleep;

use super::{POLL_INTERVAL, StepRunner};
use crate::error::StepError;
use crate::host::RolloutHost;

/// Killing a package manager can break the host, and a reboot cannot be called back.
const CANCEL_REMEDY: &str = "`peerage rollout cancel` ends the rollout after this node's step";

impl<H: RolloutHost> StepRunner<'_, H> {
    /// Begins the job of a phase, or resumes the one that an earlier agent began.
    pub(super) fn begin_job(&self, action: &str) -> Job {
        let task = TaskRecord::new(action, &self.node.name(), format!("node/{}", self.node.id()));
        let spec = JobSpec::uncancellable(
            task.by(&self.rollout.plan.by),
            Privilege::NodeRollout,
            CANCEL_REMEDY,
        );
        self.guests.jobs().begin(spec.resumable(self.jobs.id_of(action)))
    }

    /// Runs a phase that returns one line of output.
    pub(super) async fn run_as_job(
        &self,
        action: &str,
        phase: impl Future<Output = Result<String, StepError>>,
    ) -> Result<(), StepError> {
        let job = self.begin_job(action);
        let result = phase.await;
        match &result {
            Ok(line) => job.end(TaskStatus::Ok, line),
            Err(error) => job.end(TaskStatus::Failed, &error.to_string()),
        }
        result.map(drop)
    }

    /// Waits for the command that the helper runs, and records its output.
    pub(super) async fn wait_for_command(&self) -> Result<(), StepError> {
        let job = self.begin_job("rollout.run");
        let result = self.copy_output(&job).await;
        match &result {
            Ok(()) => job.end(TaskStatus::Ok, ""),
            Err(StepError::CommandFailed { why, .. }) => job.end(TaskStatus::Failed, why),
            Err(error) => job.end(TaskStatus::Failed, &error.to_string()),
        }
        result
    }

    /// Copies the command's output into the job until the command ends. The job's position counts
    /// the heading and then the command's lines.
    async fn copy_output(&self, job: &Job) -> Result<(), StepError> {
        let command = &self.rollout.plan.command;
        if job.position() == 0 {
            job.report_up_to(&format!("command: {command}"), 1);
        }
        let mut copied_lines = job.position() as usize - 1;
        loop {
            let status = self.jobs.status(command).await?;
            let status = status.ok_or(StepError::HostRestarted)?;
            let output = status.output_after(&mut copied_lines);
            if !output.is_empty() {
                job.report_up_to(&output, copied_lines as u64 + 1);
            }
            if let Some(result) = status.result.clone() {
                return result.map_err(|JobError(why)| StepError::CommandFailed {
                    last_line: status.last_line().filter(|line| *line != why).map(str::to_owned),
                    is_host_unchanged: status.is_host_unchanged,
                    why,
                });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
