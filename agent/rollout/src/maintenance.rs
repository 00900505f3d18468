//! The maintenance that a step begins, and therefore ends.

use std::sync::Arc;
use std::time::Duration;

use peerage_crdt::{Actor, Edit, Path};
use peerage_guests::{Drain, Guests};
use peerage_inventory::{Maintenance, Phase};
use peerage_node::membership::Membership;
use peerage_rollout_proto::Plan;
use peerage_rollout_proto::updates::SHUTDOWN;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::error::StepError;
use super::recorder::StepRecorder;

/// How long the engines may take to list all guests, as they do after a boot.
const ENGINES_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct RolloutMaintenance<'a> {
    pub(super) membership: &'a Arc<Membership>,
    pub(super) guests: &'a Guests,
    pub(super) plan: &'a Plan,
}

impl RolloutMaintenance<'_> {
    /// Waits until a drain can be complete, so that no guest is stopped in vain.
    pub(super) async fn wait_until_drainable(
        &self,
        recorder: &StepRecorder<'_>,
    ) -> Result<(), StepError> {
        let started = Instant::now();
        while let Some(why) = self.guests.drains.plan_drain(self.membership).await.unseen.pop() {
            if started.elapsed() > ENGINES_TIMEOUT {
                return Err(StepError::NotDrainable { why });
            }
            recorder.report_wait(&why).await?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) async fn drain(&self) -> Result<(), StepError> {
        let drains = &self.guests.drains;
        let drain = self.request();
        let guests = drains.plan_drain(self.membership).await;
        let guard = drains.begin(&drain).await?;
        let report = drains
            .drain_for_rollout(&drain, guests, guard, self.plan.migrate.then_some(self.guests))
            .await?;
        match report.is_complete() {
            true => Ok(()),
            false if self.plan.migrate => Err(StepError::GuestsNotEvacuated),
            false => Err(StepError::GuestsNotStopped),
        }
    }

    /// Returns the edit that puts the node into maintenance, unless it is.
    pub(super) fn mark_edit(&self, now_ms: u64) -> Option<(Path, Edit)> {
        let me = &self.membership.me;
        let mark =
            Maintenance::in_phase(None, Phase::Marked, (&self.plan.by, self.reason()), now_ms);
        self.membership.labels().maintenance(me).is_none().then(|| mark.edit(me))
    }

    /// Returns the edit that changes the mark of a shutdown, which hides a crash for good, into that
    /// of a rollout.
    pub(super) fn powered_on_edit(&self) -> Option<(Path, Edit)> {
        let labels = self.membership.labels();
        let me = &self.membership.me;
        let mark = labels.maintenance(me).filter(|mark| mark.reason == Maintenance::SHUT_DOWN)?;
        Some(Maintenance { reason: Maintenance::IN_ROLLOUT.to_owned(), ..mark.clone() }.edit(me))
    }

    /// Ends the maintenance if a rollout began it. Only a rollout that may stop guests starts them.
    pub(super) async fn end(&self) -> Result<(), StepError> {
        let labels = self.membership.labels();
        let me = &self.membership.me;
        let is_own_mark = labels.maintenance(me).is_some_and(is_of_rollout);
        let would_leave_guests_stopped = !self.plan.drain && !labels.stopped(me).is_empty();
        if !is_own_mark || would_leave_guests_stopped {
            return Ok(());
        }
        info!(starts_guests = self.plan.drain, "ending this node's maintenance");
        let guests_to_start = self.plan.drain.then_some(self.guests);
        let report =
            self.guests.drains.resume_for_rollout(&self.request(), guests_to_start).await?;
        if report.is_complete() { Ok(()) } else { Err(StepError::GuestsNotStarted) }
    }

    fn reason(&self) -> &'static str {
        if self.plan.command == SHUTDOWN { Maintenance::SHUT_DOWN } else { Maintenance::IN_ROLLOUT }
    }

    fn request(&self) -> Drain {
        let labels = self.membership.labels();
        let non_rollout_mark =
            labels.maintenance(&self.membership.me).filter(|mark| !is_of_rollout(mark));
        Drain {
            membership: self.membership.clone(),
            actor: Actor::agent(),
            by: self.plan.by.clone(),
            reason: non_rollout_mark.map_or(self.reason(), |mark| &mark.reason).to_owned(),
            timeout: None,
        }
    }
}

fn is_of_rollout(maintenance: &Maintenance) -> bool {
    Maintenance::is_rollout_reason(&maintenance.reason)
}
