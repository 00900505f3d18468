//! Performs this node's step: drain, run, reboot, health check and resume.
//!
//! Each phase is recorded before it begins. After a restart the agent only waits for what was
//! begun, and never starts the command or the reboot a second time.

use std::sync::Arc;
use std::time::Duration;

use peerage_crdt::Actor;
use peerage_model::guests::{Maintenance, Phase};
use peerage_model::rollout::{Rollout, RolloutRecords, Step, StepPhase};
use peerage_model::tasks::{TaskRecord, TaskStatus};
use peerage_model::updates::{JobStatus, REBOOT};
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_node::tasks::RunningTask;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::health::new_problem;
use super::jobs::Jobs;
use super::recorder::StepRecorder;
use crate::guests::{Drain, Guests};

/// A shutdown can kill the reboot command before the agent, so its failure counts only after this.
const REBOOT_GRACE: Duration = Duration::from_secs(30);

/// How long a node must be healthy, and how long it may take to get there.
const HEALTHY_FOR: Duration = Duration::from_secs(2);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5 * 60);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The reason of a maintenance that a rollout began, and therefore ends.
const MAINTENANCE_REASON: &str = "rollout in progress";

pub(super) struct StepRunner<'a> {
    pub(super) node: &'a Node,
    pub(super) membership: &'a Arc<Membership>,
    pub(super) guests: &'a Guests,
    pub(super) rollout: &'a Rollout,
    pub(super) recorder: &'a StepRecorder<'a>,
    pub(super) jobs: Jobs<'a>,
}

/// A task that is forgotten, and not reported as interrupted, when the agent stops. The next agent
/// records it with all its output.
struct ResumableTask(Option<RunningTask>);

impl Drop for ResumableTask {
    fn drop(&mut self) {
        if let Some(task) = self.0.take() {
            task.discard();
        }
    }
}

impl StepRunner<'_> {
    /// Performs the step, or the rest of it if an earlier agent began it.
    pub(super) async fn perform(&self, is_new: bool) -> Result<(), String> {
        let begun = if is_new { self.begin().await } else { Ok(()) };
        let result = async {
            begun?;
            self.complete().await
        }
        .await;
        // A drained node stays so for its administrator. A mere mark would only silence its alerts.
        if result.is_err() && !self.rollout.plan.drain {
            let _ = self.end_maintenance().await;
        }
        result
    }

    /// Drains the node and starts the command or the reboot.
    async fn begin(&self) -> Result<(), String> {
        let (plan, commands) = (&self.rollout.plan, self.jobs.updates().await?.commands);
        let mut needed = [plan.command.as_str()].into_iter().chain(plan.reboot.then_some(REBOOT));
        if let Some(missing) = needed.find(|name| !commands.iter().any(|it| it == name)) {
            return Err(format!("this node allows no command {missing}"));
        }
        if plan.drain {
            self.recorder.enter(StepPhase::Draining).await?;
            let (drains, drain) = (&self.guests.drains, self.drain_request());
            let guests = drains.plan_drain(self.membership).await;
            let guard = drains.begin(&drain).await.map_err(|error| error.message)?;
            if !drains
                .drain(&drain, guests, guard)
                .await
                .map_err(|error| error.message)?
                .is_complete()
            {
                return Err("not all guests could be stopped".to_owned());
            }
        }
        if plan.command == REBOOT {
            return self.begin_reboot().await;
        }
        self.recorder.enter(StepPhase::Running).await?;
        if self.is_called_off().await {
            self.end_maintenance().await?;
            return Err("not run, because the step was called off".to_owned());
        }
        let started = self.jobs.start(&plan.command).await;
        if let Err(why) = &started {
            self.node.tasks().record(self.task("rollout.run"), TaskStatus::Failed, why);
        }
        started
    }

    /// Waits for what was begun, and performs the phases after it.
    async fn complete(&self) -> Result<(), String> {
        loop {
            let step = self.recorder.step().await;
            match step.phase {
                StepPhase::Running => {
                    self.wait_for_command().await?;
                    match self.jobs.updates().await?.reboot_required {
                        true if self.rollout.plan.reboot => self.begin_reboot().await?,
                        true => self.enter_check("a reboot is required").await?,
                        false => self.enter_check("").await?,
                    }
                }
                StepPhase::Rebooting => {
                    self.record_task("rollout.reboot", self.wait_for_reboot(&step).await)?;
                    self.enter_check("rebooted").await?;
                }
                StepPhase::Checking => {
                    self.record_task("rollout.check", self.wait_until_healthy(&step).await)?;
                    self.recorder.enter(StepPhase::Resuming).await?;
                }
                StepPhase::Resuming => return self.end_maintenance().await,
                _ => return Err("the agent stopped before the command began".to_owned()),
            }
        }
    }

    async fn wait_for_command(&self) -> Result<(), String> {
        let command = &self.rollout.plan.command;
        let mut task = self.node.tasks().begin(self.task("rollout.run"));
        task.report(&format!("command: {command}"));
        let (mut task, mut seen) = (ResumableTask(Some(task)), 0);
        let (result, last_line) = loop {
            let job = match self.jobs.status(command).await {
                Ok(Some(job)) => job,
                Ok(None) => {
                    break (Err("the host restarted before the command ended".to_owned()), None);
                }
                Err(why) => break (Err(why), None),
            };
            let output = job.output_after(&mut seen);
            if let Some(task) = task.0.as_mut().filter(|_| !output.is_empty()) {
                task.report(&output);
            }
            match job.result.clone() {
                Some(result) => break (result, job.last_line().map(str::to_owned)),
                None => sleep(POLL_INTERVAL).await,
            }
        };
        if let Some(task) = task.0.take() {
            task.end_with(&result);
        }
        result.map_err(|why| last_line.map_or(why.clone(), |line| format!("{why}: {line}")))
    }

    async fn begin_reboot(&self) -> Result<(), String> {
        let (me, by) = (self.membership.me, &self.rollout.plan.by);
        // The mark keeps the other members from raising an alarm.
        if self.membership.marks().maintenance(&me).is_none() {
            let mark = Maintenance::in_phase(
                None,
                Phase::Marked,
                (by, MAINTENANCE_REASON),
                self.node.now().wall_ms,
            );
            self.recorder.write(mark.edit(&me)).await?;
        }
        self.recorder.enter_reboot(self.rollout, boot_id()).await?;
        self.node.tasks().flush().await;
        if self.is_called_off().await {
            return self.enter_check("not rebooted, because the step was called off").await;
        }
        // The reboot can end the helper before it answers, so only its job shows a failure.
        if let Err(why) = self.jobs.start(REBOOT).await {
            warn!("{why}");
        }
        Ok(())
    }

    async fn wait_for_reboot(&self, step: &Step) -> Result<String, String> {
        let elapsed =
            || Duration::from_millis(self.node.now().wall_ms.saturating_sub(step.since_ms));
        while boot_id() == step.boot_id {
            match self.jobs.status(REBOOT).await? {
                Some(JobStatus { result: Some(Err(why)), .. }) if elapsed() > REBOOT_GRACE => {
                    return Err(format!("the host did not reboot: {why}"));
                }
                None if elapsed() > REBOOT_GRACE => {
                    return Err("the reboot could not be started".to_owned());
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        Ok(format!("the host was back after {} s", elapsed().as_secs()))
    }

    async fn enter_check(&self, outcome: &str) -> Result<(), String> {
        self.recorder.set_message(outcome).await;
        self.recorder.enter(StepPhase::Checking).await
    }

    async fn wait_until_healthy(&self, step: &Step) -> Result<String, String> {
        let started = Instant::now();
        // This returns once the engines have answered, or have had the time to.
        self.guests.drains.plan_drain(self.membership).await;
        let mut healthy_since = Instant::now();
        loop {
            match new_problem(self.membership, step) {
                Some(problem) if started.elapsed() > HEALTH_TIMEOUT => return Err(problem),
                Some(_) => healthy_since = Instant::now(),
                None if healthy_since.elapsed() >= HEALTHY_FOR => {
                    return Ok("the node is healthy".to_owned());
                }
                None => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends the maintenance that a rollout began. Only a rollout that may stop guests starts them.
    async fn end_maintenance(&self) -> Result<(), String> {
        let (marks, me) = (self.membership.marks(), &self.membership.me);
        if marks.maintenance(me).is_none_or(|it| it.reason != MAINTENANCE_REASON)
            || !self.rollout.plan.drain && !marks.stopped(me).is_empty()
        {
            return Ok(());
        }
        let report = self.guests.drains.resume(&self.drain_request()).await;
        match report.map_err(|error| error.message)?.is_complete() {
            true => Ok(()),
            false => Err("not all guests could be started".to_owned()),
        }
    }

    fn drain_request(&self) -> Drain {
        let marks = self.membership.marks();
        let reason =
            marks.maintenance(&self.membership.me).map_or(MAINTENANCE_REASON, |it| &it.reason);
        Drain {
            membership: self.membership.clone(),
            actor: Actor::agent(),
            by: self.rollout.plan.by.clone(),
            reason: reason.to_owned(),
            timeout: None,
        }
    }

    /// Returns whether the rollout was cancelled or replaced, or has skipped this node.
    async fn is_called_off(&self) -> bool {
        let latest =
            self.membership.replica.read(|replica| RolloutRecords::of(replica).latest).await;
        latest.ok().flatten().is_none_or(|it| {
            it.id != self.rollout.id
                || it.cancelled_by.is_some()
                || it.control.skipped.contains(&self.membership.me)
        })
    }

    fn task(&self, action: &str) -> TaskRecord {
        TaskRecord::new(action, &self.node.name(), format!("node/{}", self.node.id()))
            .by(&self.rollout.plan.by)
    }

    fn record_task(&self, action: &str, result: Result<String, String>) -> Result<(), String> {
        let (status, line) = match &result {
            Ok(line) => (TaskStatus::Ok, line),
            Err(why) => (TaskStatus::Failed, why),
        };
        self.node.tasks().record(self.task(action), status, line);
        result.map(drop)
    }
}

/// Returns a value that changes with each boot. A container can see the boot ID of its host's
/// kernel, so the start time of PID 1 is part of it.
fn boot_id() -> String {
    let read = |file| std::fs::read_to_string(file).unwrap_or_default();
    let stat = read("/proc/1/stat");
    // The start time is the 20th field after the command's name: see proc_pid_stat(5).
    let started = stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().nth(19));
    format!("{}/{}", read("/proc/sys/kernel/random/boot_id").trim(), started.unwrap_or_default())
}
