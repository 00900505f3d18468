//! Reboots or powers off the host, once no other member is known to be down.

use std::time::Duration;

use peerage_inventory::{Engine, Kind, State};
use peerage_rollout_proto::updates::{JobError, JobStatus, REBOOT, SHUTDOWN, UpdateReport};
use peerage_rollout_proto::{REBOOT_MS, Step};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{Clearance, POLL_INTERVAL, StepRunner};
use crate::error::StepError;
use crate::host::RolloutHost;

/// A shutdown can kill the command before the agent, so its failure counts only after this.
const REBOOT_GRACE: Duration = Duration::from_secs(30);

/// How long a reboot waits for an unreachable member. It is short, since the guests may be stopped.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(60);

/// Fails while a VM is frozen. A shutdown kills its QEMU, after which NFS accepts its pending writes.
pub(super) fn check_no_frozen_vm(report: &UpdateReport) -> Result<(), StepError> {
    if report.has_frozen_vm {
        return Err(StepError::FrozenVm);
    }
    Ok(())
}

impl<H: RolloutHost> StepRunner<'_, H> {
    /// Fails if a shutdown would lose the memory of a paused VM. Only that of libvirt's VMs is saved.
    pub(super) fn check_no_paused_vm(&self, report: &UpdateReport) -> Result<(), StepError> {
        let inventory = self.guests.inventory();
        let is_at_risk = inventory.guests.iter().any(|guest| {
            guest.kind == Kind::Vm
                && guest.state == State::Paused
                && guest.engine != Engine::Libvirt
        });
        if is_at_risk || report.has_unsavable_vm {
            return Err(StepError::PausedVm);
        }
        Ok(())
    }

    fn power_command(&self) -> &'static str {
        if self.rollout.plan.command == SHUTDOWN { SHUTDOWN } else { REBOOT }
    }

    pub(super) async fn begin_power_cycle(&self) -> Result<(), StepError> {
        let command = self.power_command();
        let why = match self.announce_power_cycle().await {
            Ok(Clearance::Clear) => {
                info!(rollout = %self.rollout.id, command, "taking the host down");
                // The command can end the helper before it answers, so only its job shows a failure.
                if let Err(why) = self.jobs.try_start(command).await {
                    warn!("{why}");
                }
                return Ok(());
            }
            Ok(Clearance::CalledOff) if command == REBOOT => {
                return self
                    .enter_check("the node was not rebooted, because the step was cancelled")
                    .await;
            }
            Ok(Clearance::CalledOff) => StepError::Cancelled,
            Ok(Clearance::Blocked(why)) => StepError::MembersUnreachable(why),
            Err(why) => why,
        };
        self.undo_drain(StepError::LeftRunning { why: why.into() }).await
    }

    /// Notifies the members. Their confirmations take time, so the clearance is checked again afterwards.
    async fn announce_power_cycle(&self) -> Result<Clearance, StepError> {
        let clearance = self.wait_for_members(MEMBERS_TIMEOUT).await?;
        let rollout = match (clearance, self.current_rollout().await) {
            (Clearance::Clear, Some(rollout)) => rollout,
            (Clearance::Clear, None) => return Ok(Clearance::CalledOff),
            (clearance, _) => return Ok(clearance),
        };
        // A VM may have been frozen during the drain or the command.
        let report = self.jobs.host_report().await?;
        check_no_frozen_vm(&report)?;
        self.check_no_paused_vm(&report)?;

        // The mark keeps the other members from raising an alarm.
        if let Some(mark) = self.maintenance().mark_edit(self.node.now().wall_ms) {
            self.recorder.write(mark).await?;
        }
        self.recorder.enter_reboot(&rollout, self.host.boot_id()).await?;
        if self.power_command() == SHUTDOWN && matches!(self.clearance().await, Clearance::Clear) {
            // Nothing can record the end of the step afterwards.
            self.recorder.set_shut_down(true).await;
            self.recorder.set_message("the host is powering off").await;
            self.recorder.finish(Ok(())).await;
        }
        self.node.tasks().flush().await;
        Ok(self.clearance().await)
    }

    /// Waits until the host has booted since `step` began its reboot or shutdown.
    pub(super) async fn wait_for_boot(&self, step: &Step) -> Result<String, StepError> {
        let waited = Duration::from_millis(self.node.now().wall_ms.saturating_sub(step.since_ms));
        // The wall clock may be set during the wait.
        let started = Instant::now();
        let command = self.power_command();
        while self.host.boot_id() == step.boot_id {
            let status = self.jobs.status(command).await?;
            let elapsed = waited + started.elapsed();
            match &status {
                Some(job @ JobStatus { result: Some(Err(JobError(why))), .. })
                    if elapsed > REBOOT_GRACE =>
                {
                    let last_line = job.last_line().filter(|line| line != why).map(str::to_owned);
                    return Err(StepError::PowerCommandFailed { why: why.clone(), last_line });
                }
                None if elapsed > REBOOT_GRACE => {
                    return Err(StepError::CommandNotStarted { command });
                }
                _ if elapsed > Duration::from_millis(REBOOT_MS) => {
                    return Err(StepError::StillUp);
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        Ok(format!("the host was back after {} s", (waited + started.elapsed()).as_secs()))
    }

    /// Ends a shutdown when the host is back, or has not powered off.
    pub(crate) async fn end_shutdown(&self) {
        // After a shutdown of the whole cluster, the first host that is back has no peers.
        let step = Step { had_peers: false, ..self.recorder.step().await };
        let booted = self.run_as_job("rollout.shutdown", self.wait_for_boot(&step)).await;
        let resuming = async {
            if let Some(mark) = self.maintenance().powered_on_edit() {
                self.recorder.write(mark).await?;
            }
            if booted.is_ok() {
                let health = self.health_check();
                self.run_as_job("rollout.check", health.wait_until_healthy(&step)).await?;
            }
            self.maintenance().end().await
        };
        let resumed = resuming.await;
        if resumed.is_err() {
            self.clear_mark().await;
        }
        self.recorder.set_shut_down(false).await;
        self.recorder.set_message("the host is back").await;
        self.recorder.finish(booted.and(resumed)).await;
    }
}
