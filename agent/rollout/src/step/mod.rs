//! Performs this node's step: check the members, drain, run, reboot, health check and resume.
//!
//! Each phase is recorded before it begins. After a restart the agent only waits for what was
//! begun, and never starts the command or the reboot a second time.

mod power;
mod tasks;

use std::sync::Arc;
use std::time::Duration;

use peerage_guests::Guests;
use peerage_monitor_proto::tasks::TaskStatus;
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_rollout_proto::updates::{REBOOT, SHUTDOWN, UPGRADE, removals_error};
use peerage_rollout_proto::{Rollout, RolloutRecords, StepPhase};
use peerage_types::text::list_names;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::error::StepError;
use super::health::HealthCheck;
use super::host::RolloutHost;
use super::jobs::Jobs;
use super::maintenance::RolloutMaintenance;
use super::recorder::{StepOutcome, StepRecorder};

/// How long a step waits for an unreachable member before it begins.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(5 * 60);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct StepRunner<'a, H> {
    pub(super) node: &'a Node,
    pub(super) membership: &'a Arc<Membership>,
    pub(super) guests: &'a Guests,
    pub(super) host: &'a H,
    pub(super) rollout: &'a Rollout,
    pub(super) recorder: &'a StepRecorder<'a>,
    pub(super) jobs: Jobs<'a, H>,
}

/// Whether a step may go on.
enum Clearance {
    Clear,
    /// The rollout was cancelled or replaced, or has skipped this node.
    CalledOff,
    /// Members that the rollout needs are unreachable. The message names them.
    Blocked(String),
}

impl<H: RolloutHost> StepRunner<'_, H> {
    /// Performs a step that has just been claimed.
    pub(super) async fn perform(&self) -> Result<StepOutcome, StepError> {
        let may_begin = self.prepare().await?;
        if !may_begin {
            return Ok(StepOutcome::Withdrawn);
        }
        if let Err(why) = self.begin().await {
            self.clear_mark().await;
            return Err(why);
        }
        self.resume().await
    }

    /// Performs the rest of a step that this agent or an earlier one has begun.
    pub(super) async fn resume(&self) -> Result<StepOutcome, StepError> {
        let result = self.complete().await;
        if result.is_err() {
            self.clear_mark().await;
        }
        result.map(|()| StepOutcome::Done)
    }

    /// Ends the maintenance after a failure, since a mere mark would only silence the node's alerts. A
    /// drained node stays so for its administrator.
    async fn clear_mark(&self) {
        if !self.rollout.plan.drain {
            // The step reports the failure that came first.
            let _ = self.maintenance().end().await;
        }
    }

    /// Checks the host and the members, and changes nothing. Returns `false` if the rollout was paused
    /// or called off meanwhile.
    async fn prepare(&self) -> Result<bool, StepError> {
        let plan = &self.rollout.plan;
        let report = self.jobs.host_report().await?;
        let mut needed = [plan.command.as_str()].into_iter().chain(plan.reboot.then_some(REBOOT));
        if let Some(missing) =
            needed.find(|name| !report.commands.iter().any(|command| command == name))
        {
            return Err(StepError::CommandNotAllowed { missing: missing.to_owned() });
        }
        if plan.reboot || plan.command == REBOOT || plan.command == SHUTDOWN {
            power::check_no_frozen_vm(&report)
                .and_then(|()| self.check_no_paused_vm(&report))
                .map_err(|why| StepError::NothingDone { why: why.into() })?;
        }

        let checks = async {
            // The job checks this too, but only after the guests have been stopped.
            if plan.drain
                && plan.command == UPGRADE
                && report.has_default_upgrade
                && !plan.allow_removals
            {
                let removals = self.jobs.package_report().await?.removals;
                if !removals.is_empty() {
                    return Err(StepError::RemovesPackages(removals_error(&removals)));
                }
            }
            self.health_check().record_baseline().await?;
            if plan.drain {
                self.maintenance().wait_until_drainable(self.recorder).await?;
            }
            self.wait_for_members(MEMBERS_TIMEOUT).await
        };
        let stopped = async {
            while self.current_rollout().await.is_some_and(|rollout| !rollout.control.paused) {
                sleep(POLL_INTERVAL).await;
            }
        };
        // A cancelled check may be in the middle of a write, which the withdrawal then replaces.
        let clearance = tokio::select! {
            clearance = checks => clearance?,
            () = stopped => Clearance::CalledOff,
        };
        match clearance {
            Clearance::Clear => Ok(true),
            Clearance::CalledOff => Ok(false),
            Clearance::Blocked(why) => {
                Err(StepError::NothingDone { why: StepError::MembersUnreachable(why).into() })
            }
        }
    }

    /// Drains the node and starts the command or the reboot.
    async fn begin(&self) -> Result<(), StepError> {
        let plan = &self.rollout.plan;
        if plan.drain {
            self.recorder.enter(StepPhase::Draining).await?;
            self.maintenance().drain().await?;
        }
        if plan.command == REBOOT || plan.command == SHUTDOWN {
            return self.begin_power_cycle().await;
        }
        self.recorder.enter(StepPhase::Running).await?;
        if self.current_rollout().await.is_none() {
            return self.undo_drain(StepError::CancelledBeforeCommand).await;
        }
        info!(rollout = %self.rollout.id, command = plan.command, "starting the command");
        let Err(why) = self.jobs.start(&plan.command, plan.allow_removals).await else {
            return Ok(());
        };
        self.begin_job("rollout.run").end(TaskStatus::Failed, &why.to_string());
        match self.jobs.status(&plan.command).await {
            // The command has not started, so the host is unchanged.
            Ok(None) => self.undo_drain(why.into()).await,
            _ => Err(why.into()),
        }
    }

    /// Waits for what was begun, and performs the phases after it.
    async fn complete(&self) -> Result<(), StepError> {
        loop {
            let step = self.recorder.step().await;
            match step.phase {
                StepPhase::Running => {
                    match self.wait_for_command().await {
                        Err(error @ StepError::CommandFailed { is_host_unchanged: true, .. }) => {
                            return self.undo_drain(error).await;
                        }
                        result => result?,
                    }
                    match self.jobs.host_report().await?.reboot_required {
                        true if self.rollout.plan.reboot => self.begin_power_cycle().await?,
                        true => self.enter_check("a reboot is required").await?,
                        false => self.enter_check("").await?,
                    }
                }
                StepPhase::Rebooting => {
                    match self.run_as_job("rollout.reboot", self.wait_for_boot(&step)).await {
                        // After the lease, the host may still be on its way down.
                        Err(why) if self.recorder.holds_lease(&step).await => {
                            return self.undo_drain(why).await;
                        }
                        result => result?,
                    }
                    self.enter_check("rebooted").await?;
                }
                StepPhase::Checking => {
                    let health = self.health_check();
                    self.run_as_job("rollout.check", health.wait_until_healthy(&step)).await?;
                    self.recorder.enter(StepPhase::Resuming).await?;
                }
                StepPhase::Resuming => return self.maintenance().end().await,
                StepPhase::Done if step.is_shut_down => return Ok(()),
                _ => return Err(StepError::AgentStopped),
            }
        }
    }

    /// Fails with `why`, and starts the guests again unless an earlier attempt may have broken the host.
    async fn undo_drain(&self, why: StepError) -> Result<(), StepError> {
        if self.recorder.step().await.was_in_maintenance {
            return Err(why);
        }
        match self.maintenance().end().await {
            Ok(()) => Err(why),
            Err(error) => Err(StepError::UndoFailed { why: why.into(), error: error.into() }),
        }
    }

    async fn enter_check(&self, outcome: &str) -> Result<(), StepError> {
        self.recorder.set_message(outcome).await;
        self.recorder.enter(StepPhase::Checking).await
    }

    /// Waits at most `limit` until all members that the rollout needs are reachable.
    async fn wait_for_members(&self, limit: Duration) -> Result<Clearance, StepError> {
        let started = Instant::now();
        loop {
            match self.clearance().await {
                Clearance::Blocked(why) if started.elapsed() < limit => {
                    self.recorder.report_wait(&why).await?
                }
                clearance => return Ok(clearance),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the states of the members last, so that they are current when this returns.
    async fn clearance(&self) -> Clearance {
        let Some((rollout, records)) = self.read_records().await else {
            return Clearance::CalledOff;
        };
        let roster = self.membership.roster();
        let alive = self.membership.members.alive();
        let needed = roster.others(self.membership.me).filter(|node| rollout.control.needs(node));
        let missing = records.unavailable(needed, &alive, self.node.now().wall_ms);
        if missing.is_empty() {
            return Clearance::Clear;
        }
        let names = list_names(missing.iter().map(|node| roster.name_of(node)));
        Clearance::Blocked(format!("{names} cannot be reached"))
    }

    /// Returns the rollout as it is now, unless it has called this step off.
    async fn current_rollout(&self) -> Option<Rollout> {
        Some(self.read_records().await?.0)
    }

    /// Returns [`Self::current_rollout`] with the records that it was read from.
    async fn read_records(&self) -> Option<(Rollout, RolloutRecords)> {
        let records = self.membership.replica.read(RolloutRecords::of).await.ok()?;
        let rollout = records.latest.clone().filter(|latest| {
            latest.id == self.rollout.id
                && latest.cancelled_by.is_none()
                && !latest.control.skipped.contains(&self.membership.me)
        });
        Some((rollout?, records))
    }

    fn health_check(&self) -> HealthCheck<'_, H> {
        let Self { membership, guests, host, recorder, ref jobs, .. } = *self;
        HealthCheck { membership, guests, host, jobs, recorder }
    }

    fn maintenance(&self) -> RolloutMaintenance<'_> {
        RolloutMaintenance {
            membership: self.membership,
            guests: self.guests,
            plan: &self.rollout.plan,
        }
    }
}
