//! Drain and resume: stops this node's guests for maintenance, and starts them again.
//!
//! Each guest is recorded in the replica before it is stopped, so a drain can be interrupted at any
//! point and a resume still starts every guest that it stopped.
//!
//! The node's maintenance goes through the [`Phase`]s `Draining`, `Drained` and `Resuming`, and then
//! ends. It is `Incomplete` after a step has failed, after the agent has stopped halfway, or once a
//! guest runs on the drained node. `evacuation` migrates the guests that need not be stopped.

pub(crate) mod evacuation;
pub(crate) mod request;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use peerage_access_proto::Privilege;
use peerage_api::guests::{DrainReport, DrainStep, Powered, StepOutcome};
use peerage_api::{ApiError, ErrorCode};
use peerage_crdt::Actor;
use peerage_inventory::{
    ASLEEP, Action, DrainedGuest, Guest, GuestKey, Maintenance, Phase, Source,
    UNFINISHED_MIGRATION, plan, vm_index,
};
use peerage_jobs::{Completion, JobContext, JobSpec, JobWaiter, Jobs};
use peerage_monitor_proto::tasks::TaskRecord;
use peerage_node::feed::FeedEvent;
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore, watch};
use tokio::time::timeout;
use tracing::warn;

use self::evacuation::{Departure, Evacuation, Migrator, not_migrated};
use self::request::{Drain, drain_step};
use super::Guests;
use super::local::{InventoryStage, LocalGuests, is_healthy};
use super::power::{Power, PowerRequest, cancelled_error};

const GONE: &str = "the guest no longer exists, so it was not started; resume the node again to \
     end the maintenance without it";

const CANCEL_EFFECT: &str = "the task ends after the current guest; if guests are left, the node \
     stays in maintenance until `peerage node resume`";
const CANCELLED: &str = "the task was cancelled before this guest's turn";
const INTERRUPTED: &str = "the drain was interrupted, because the node was resumed";
const NO_LONGER_RUNNING: &str = "the guest has stopped or left this node in the meantime";

/// Maximum number of resumes that wait for their turn.
const WAITING_RESUMES_MAX: usize = 8;

/// Runs this node's drains and resumes, one at a time.
pub struct Drains {
    node: Arc<Node>,
    local_guests: watch::Receiver<LocalGuests>,
    power: Arc<Power>,
    jobs: Jobs,
    lock: Arc<Mutex<()>>,
    /// A resume holds a permit while it waits for the lock. A running drain then aborts.
    resume_queue: Semaphore,
    migrator: OnceLock<Box<dyn Migrator>>,
}

impl Drains {
    pub(super) fn new(
        node: Arc<Node>,
        local_guests: watch::Receiver<LocalGuests>,
        power: Arc<Power>,
        jobs: Jobs,
    ) -> Self {
        Self {
            node,
            local_guests,
            power,
            jobs,
            lock: Arc::default(),
            resume_queue: Semaphore::new(WAITING_RESUMES_MAX),
            migrator: OnceLock::new(),
        }
    }

    /// Sets what moves guests away in a drain.
    pub fn set_migrator(&self, migrator: Box<dyn Migrator>) {
        let _ = self.migrator.set(migrator);
    }

    /// Returns the migrations of a drain or a resume. A simulated node has none.
    pub(super) fn evacuation<'a>(
        &'a self,
        guests: &'a Guests,
        membership: &'a Membership,
    ) -> Option<Evacuation<'a>> {
        Some(Evacuation {
            guests,
            migrator: &**self.migrator.get()?,
            membership,
            assigned: Default::default(),
            promised: Vec::new(),
            planned: Vec::new(),
        })
    }

    /// Returns what a drain would do now.
    pub async fn plan_drain(&self, membership: &Membership) -> DrainReport {
        let LocalGuests { inventory, stage, .. } =
            LocalGuests::wait_complete(&self.local_guests).await;
        let mut plan = plan(&inventory);
        // While its disks are copied, a VM may be stopped or not listed yet.
        if self.migrator.get().is_some_and(|migrator| migrator.is_migrating())
            && !plan.unseen.iter().any(|reason| reason == UNFINISHED_MIGRATION)
        {
            plan.unseen.push(UNFINISHED_MIGRATION.to_owned());
        }
        if stage != InventoryStage::Complete {
            plan.unseen.push("an engine has not answered since the agent started".to_owned());
        }

        let mut steps = Vec::new();
        for guest in &plan.stops {
            let effect = Action::Stop.effect(guest);
            steps.push(drain_step(&guest.full_key(), &guest.name, StepOutcome::Planned, effect));
        }
        for (guest, why) in &plan.leaves {
            steps.push(drain_step(&guest.full_key(), &guest.name, StepOutcome::Left, *why));
        }
        self.build_report(membership, steps, plan.unseen)
    }

    /// Returns what a resume would do now.
    pub fn plan_resume(&self, membership: &Membership) -> DrainReport {
        let labels = membership.labels();
        let stopped = labels.stopped(&membership.me).iter().rev();
        let steps = stopped.map(|stopped| {
            drain_step(&stopped.guest, &stopped.name, StepOutcome::Planned, "it is started")
        });
        self.build_report(membership, steps.collect(), Vec::new())
    }

    /// Returns an engine that has stopped guests and does not answer, as it may not after a boot.
    pub fn awaited_engine(&self, membership: &Membership) -> Option<Source> {
        let labels = membership.labels();
        let inventory = self.local_guests.borrow().inventory.clone();
        let mut sources = labels.stopped(&membership.me).iter().map(source_of);
        sources.find(|source| !is_healthy(&inventory, *source))
    }

    /// Puts the node into maintenance, and returns the lock guard for [`Self::drain_for_rollout`].
    ///
    /// # Errors
    /// If a drain or resume is in progress, or the maintenance state cannot be written.
    pub async fn begin(&self, drain: &Drain) -> Result<OwnedMutexGuard<()>, ApiError> {
        let guard = self.lock.clone().try_lock_owned().map_err(|_| {
            let message = format!("{} is being drained or resumed", self.node.name());
            ApiError::new(ErrorCode::Refused, message)
                .hint("wait for it to finish, or interrupt a drain with `peerage node resume`")
        })?;
        self.enter_phase(drain, Phase::Draining).await?;
        Ok(guard)
    }

    /// Stops the guests of a plan in order, for a rollout. Continues after a guest that fails to stop.
    /// If `migrating` is given, its VMs are migrated where possible.
    ///
    /// # Errors
    /// If a guest cannot be recorded; it is then not stopped.
    pub async fn drain_for_rollout(
        &self,
        drain: &Drain,
        plan: DrainReport,
        guard: OwnedMutexGuard<()>,
        migrating: Option<&Guests>,
    ) -> Result<DrainReport, ApiError> {
        let job = self.jobs.begin(self.job_spec("node.drain", Privilege::NodeRollout, drain));
        let report = self.stop_guests(drain, plan, guard, migrating, &job).await;
        job.complete(report.map(to_completion))
    }

    /// Like [`Self::drain_for_rollout`], but in the background and not as part of a rollout.
    pub fn start_drain(
        self: &Arc<Self>,
        drain: Drain,
        plan: DrainReport,
        guard: OwnedMutexGuard<()>,
        migrating: Option<Guests>,
    ) -> JobWaiter<DrainReport> {
        let drains = self.clone();
        let spec = self.job_spec("node.drain", Privilege::NodeModify, &drain);
        self.jobs.start(spec, |job| async move {
            let report = drains.stop_guests(&drain, plan, guard, migrating.as_ref(), &job).await;
            report.map(to_completion)
        })
    }

    /// Describes a drain or a resume. It names no guest: those have their own tasks and readers.
    fn job_spec(&self, action: &str, privilege: Privilege, drain: &Drain) -> JobSpec {
        let task = TaskRecord::new(action, &self.node.name(), format!("node/{}", self.node.id()));
        JobSpec::cancellable(task.by(&drain.by), privilege, CANCEL_EFFECT)
    }

    async fn stop_guests(
        &self,
        drain: &Drain,
        plan: DrainReport,
        _guard: OwnedMutexGuard<()>,
        migrating: Option<&Guests>,
        job: &JobContext,
    ) -> Result<DrainReport, ApiError> {
        let membership = &drain.membership;
        let DrainReport { mut steps, .. } = plan;
        job.report(&drain.reason);
        let mut evacuation = migrating.and_then(|guests| self.evacuation(guests, membership));
        if let Some(evacuation) = &mut evacuation {
            evacuation.promise(&steps).await;
        }

        // A paused VM can migrate even though the plan would not stop it.
        let planned = Vec::from_iter(steps.iter_mut().filter(|step| {
            step.outcome == StepOutcome::Planned
                || evacuation.as_ref().is_some_and(|evacuation| evacuation.movable(step).is_some())
        }));
        let total = planned.len() as u64;
        for (number, step) in (1..).zip(planned) {
            job.set_progress(number - 1, total);
            let labels = membership.labels();
            let key = GuestKey { engine: step.engine, key: step.key.clone() };
            let guest = self.local_guests.borrow().inventory.guest(&key).cloned();

            if self.is_resume_waiting() || labels.maintenance(&membership.me).is_none() {
                set_outcome(step, StepOutcome::Failed, INTERRUPTED);
                continue;
            }
            let Some(guest) = guest.filter(|guest| !guest.state.is_off()) else {
                set_outcome(step, StepOutcome::Left, NO_LONGER_RUNNING);
                continue;
            };
            if job.is_cancelled() {
                set_outcome(step, StepOutcome::Failed, CANCELLED);
                continue;
            }

            // Migrate the guest if possible. It is stopped instead only if no node can take it.
            let mut why_not_migrated = None;
            if let Some(evacuation) = &mut evacuation
                && let Some(vm) = evacuation.movable(step)
            {
                job.report(&format!("migrating guest {number} of {total}"));
                let is_stopped = || job.is_cancelled() || self.is_resume_waiting();
                match evacuation.send(drain, &vm, &is_stopped).await {
                    Departure::Impossible(why) if step.outcome == StepOutcome::Planned => {
                        why_not_migrated = Some(why)
                    }
                    departure => {
                        departure.describe(step);
                        continue;
                    }
                }
            }

            job.report(&format!("stopping guest {number} of {total}"));
            let last_stopped = labels.stopped(&membership.me).last();
            let turn = last_stopped.map_or(0, |last| last.turn.saturating_add(1));
            self.stop_guest(drain, &guest, turn, step).await?;
            if let Some(why) = why_not_migrated {
                step.message = not_migrated(&step.message, &why);
            }
        }
        self.finish_drain(drain, steps).await
    }

    /// Records a guest with its `turn` in the order of stops, stops it, and updates its step.
    async fn stop_guest(
        &self,
        drain: &Drain,
        guest: &Guest,
        turn: u32,
        step: &mut DrainStep,
    ) -> Result<(), ApiError> {
        let key = guest.full_key();
        // Write the record first, so that a resume starts the guest even after a crash.
        let record =
            DrainedGuest { turn, guest: key.clone(), name: step.name.clone(), user: guest.user };
        drain.record(record.edit(&drain.membership.me)).await?;
        if guest.word == ASLEEP {
            // If it does not wake, the stop fails and says so.
            let _ = self.perform_power_action(drain, &key, Action::Resume).await;
        }
        let result = self.perform_power_action(drain, &key, Action::Stop).await;
        (step.outcome, step.message) = step_outcome(result);
        Ok(())
    }

    /// Checks that no guest has started meanwhile, and records whether the drain is complete.
    async fn finish_drain(
        &self,
        drain: &Drain,
        steps: Vec<DrainStep>,
    ) -> Result<DrainReport, ApiError> {
        let membership = &drain.membership;
        let DrainReport { steps: remaining, mut unseen, .. } = self.plan_drain(membership).await;
        let started = remaining
            .iter()
            .filter(|step| step.outcome == StepOutcome::Planned && !has_failed(&steps, &step.key))
            .count();
        if started > 0 {
            unseen.push(format!("guests have started during the drain: {started}"));
        }

        let report = self.build_report(membership, steps, unseen);
        if report.maintenance.is_some() {
            let phase = if report.is_complete() { Phase::Drained } else { Phase::Incomplete };
            self.enter_phase(drain, phase).await?;
        }
        // The report is built again, to show the new phase.
        Ok(self.build_report(membership, report.steps, report.unseen))
    }

    /// Starts the stopped guests in reverse order, with their startup delays, for a rollout.
    /// Maintenance ends once all of them run. If `migrating` is given, its VMs are also brought back.
    /// One that stays away still runs, so that is no failure.
    ///
    /// # Errors
    /// If the replica cannot be written.
    pub async fn resume_for_rollout(
        &self,
        drain: &Drain,
        migrating: Option<&Guests>,
    ) -> Result<DrainReport, ApiError> {
        let job = self.jobs.begin(self.job_spec("node.resume", Privilege::NodeRollout, drain));
        let report = self.start_guests(drain, migrating, StepOutcome::Left, &job).await;
        job.complete(report.map(to_completion))
    }

    /// Like [`Self::resume_for_rollout`], but in the background and not as part of a rollout.
    pub fn start_resume(
        self: &Arc<Self>,
        drain: Drain,
        migrating: Option<Guests>,
    ) -> JobWaiter<DrainReport> {
        let drains = self.clone();
        let spec = self.job_spec("node.resume", Privilege::NodeModify, &drain);
        self.jobs.start(spec, |job| async move {
            let report =
                drains.start_guests(&drain, migrating.as_ref(), StepOutcome::Failed, &job).await;
            report.map(to_completion)
        })
    }

    fn is_resume_waiting(&self) -> bool {
        self.resume_queue.available_permits() < WAITING_RESUMES_MAX
    }

    async fn wait_to_resume(&self, job: &JobContext) -> Result<OwnedMutexGuard<()>, ApiError> {
        let _permit = self.resume_queue.try_acquire().map_err(|_| {
            let message = format!("{} is being drained or resumed", self.node.name());
            ApiError::new(ErrorCode::Busy, message).hint("try again in a moment")
        })?;
        tokio::select! {
            biased;
            () = job.cancelled() => Err(cancelled_error()),
            guard = self.lock.clone().lock_owned() => Ok(guard),
        }
    }

    /// Runs a resume. A VM that cannot be brought back gets the outcome `if_still_away`.
    async fn start_guests(
        &self,
        drain: &Drain,
        migrating: Option<&Guests>,
        if_still_away: StepOutcome,
        job: &JobContext,
    ) -> Result<DrainReport, ApiError> {
        job.report(&drain.reason);
        let _guard = self.wait_to_resume(job).await?;
        let membership = &drain.membership;
        let mut steps = Vec::new();
        if membership.labels().maintenance(&membership.me).is_none() {
            return Ok(self.build_report(membership, steps, Vec::new()));
        }
        self.enter_phase(drain, Phase::Resuming).await?;

        let mut delay = Duration::ZERO;
        let labels = membership.labels();
        let total = labels.stopped(&membership.me).len() as u64;
        for (number, stopped) in (1..).zip(labels.stopped(&membership.me).iter().rev()) {
            job.set_progress(number - 1, total);
            // Wait for the startup delay of the previous guest.
            let is_cancelled = timeout(delay, job.cancelled()).await.is_ok();
            if is_cancelled {
                steps.push(drain_step(
                    &stopped.guest,
                    &stopped.name,
                    StepOutcome::Failed,
                    CANCELLED,
                ));
                continue;
            }
            job.report(&format!("starting guest {number} of {total}"));
            let (step, startup_delay) = self.start_guest(drain, stopped).await?;
            steps.push(step);
            delay = startup_delay;
        }

        if let Some(guests) = migrating
            && let Some(evacuation) = self.evacuation(guests, membership)
        {
            steps.extend(evacuation.fetch_all(drain, job, if_still_away).await);
        }
        if steps.iter().any(|step| step.outcome == StepOutcome::Failed) {
            self.enter_phase(drain, Phase::Incomplete).await?;
        } else {
            drain.record(Maintenance::end(&membership.me)).await?;
            self.emit_event(format!("is out of maintenance, by {}", drain.by));
        }
        Ok(self.build_report(membership, steps, Vec::new()))
    }

    /// Starts a guest that the drain has stopped. Returns its step, and how long the next guest waits.
    async fn start_guest(
        &self,
        drain: &Drain,
        stopped: &DrainedGuest,
    ) -> Result<(DrainStep, Duration), ApiError> {
        let result = self.perform_power_action(drain, &stopped.guest, Action::Start).await;
        let inventory = self.local_guests.borrow().inventory.clone();
        let mut delay = Duration::ZERO;
        if result.as_ref().is_ok_and(|powered| powered.changed)
            && let Some(pve) = inventory.guest(&stopped.guest).and_then(|guest| guest.pve)
        {
            delay = pve.startup_delay();
        }

        let is_gone = is_healthy(&inventory, source_of(stopped))
            && result.as_ref().is_err_and(|error| error.code == ErrorCode::NotFound);
        let (outcome, message) = match result {
            _ if is_gone => {
                (StepOutcome::Failed, explain_absence(&drain.membership, stopped).await)
            }
            Ok(powered) if powered.state.is_off() => {
                (StepOutcome::Failed, format!("it was started, but {}", powered.message))
            }
            result => step_outcome(result),
        };
        // The record of a guest that has failed to start stays, so that the next resume tries again.
        if outcome != StepOutcome::Failed || is_gone {
            drain.record(stopped.end(&drain.membership.me)).await?;
        }
        Ok((drain_step(&stopped.guest, &stopped.name, outcome, message), delay))
    }

    /// Marks the maintenance as incomplete if the agent stopped during a drain or resume, and whenever
    /// a guest runs on the drained node, as after a boot. Only an operator can decide how to continue.
    pub(super) async fn watch_maintenance(&self, membership: &Arc<Membership>) {
        if let Ok(_guard) = self.lock.try_lock() {
            self.mark_incomplete(membership, &[Phase::Draining, Phase::Resuming]).await;
        }

        let mut local_guests = self.local_guests.clone();
        loop {
            let phase = membership.labels().maintenance(&membership.me).map(|mark| mark.phase);
            local_guests.mark_unchanged();
            if phase == Some(Phase::Drained)
                && let Ok(_guard) = self.lock.try_lock()
                && self.has_guest_to_stop()
            {
                self.mark_incomplete(membership, &[Phase::Drained]).await;
            }
            if local_guests.changed().await.is_err() {
                return;
            }
        }
    }

    fn has_guest_to_stop(&self) -> bool {
        !plan(&self.local_guests.borrow().inventory).stops.is_empty()
    }

    /// Marks the maintenance as incomplete if it is in one of `phases`. The caller holds the lock.
    async fn mark_incomplete(&self, membership: &Arc<Membership>, phases: &[Phase]) {
        let phase = membership.labels().maintenance(&membership.me).map(|mark| mark.phase);
        if !phase.is_some_and(|phase| phases.contains(&phase)) {
            return;
        }
        let actor = Actor { who: "peerage".to_owned(), via: "agent".to_owned() };
        let drain = Drain {
            membership: membership.clone(),
            by: actor.who.clone(),
            actor,
            reason: String::new(),
            timeout: None,
        };
        if let Err(error) = self.enter_phase(&drain, Phase::Incomplete).await {
            warn!(error = error.message, "cannot mark the maintenance as incomplete");
        }
    }

    async fn enter_phase(&self, drain: &Drain, phase: Phase) -> Result<(), ApiError> {
        let Drain { membership, by, reason, .. } = drain;
        let before = membership.labels().maintenance(&membership.me).cloned();
        let maintenance =
            Maintenance::in_phase(before, phase, (by, reason), self.node.now().wall_ms);
        drain.record(maintenance.edit(&membership.me)).await?;
        self.emit_event(format!("is in maintenance ({}), by {}", phase.as_str(), maintenance.by));
        Ok(())
    }

    async fn perform_power_action(
        &self,
        drain: &Drain,
        guest: &GuestKey,
        action: Action,
    ) -> Result<Powered, ApiError> {
        let request = PowerRequest::new(guest.clone(), action, drain.requester());
        self.power.perform_step(PowerRequest { timeout: drain.timeout, ..request }).await
    }

    fn emit_event(&self, message: String) {
        let name = self.node.name();
        let event = FeedEvent::local_observation("maintenance", &name, format!("{name} {message}"));
        self.node.events().publish(event, self.node.now().wall_ms);
    }

    fn build_report(
        &self,
        membership: &Membership,
        steps: Vec<DrainStep>,
        unseen: Vec<String>,
    ) -> DrainReport {
        let maintenance = membership.labels().maintenance(&membership.me).cloned();
        DrainReport { node: self.node.name(), maintenance, steps, unseen, ..DrainReport::default() }
    }
}

fn set_outcome(step: &mut DrainStep, outcome: StepOutcome, message: &str) {
    step.outcome = outcome;
    message.clone_into(&mut step.message);
}

fn source_of(stopped: &DrainedGuest) -> Source {
    Source { engine: stopped.guest.engine, user: stopped.user }
}

fn has_failed(steps: &[DrainStep], key: &str) -> bool {
    steps.iter().any(|step| step.key == key && step.outcome == StepOutcome::Failed)
}

/// Says where a guest is that the drain has stopped, and that this node no longer has.
async fn explain_absence(membership: &Membership, stopped: &DrainedGuest) -> String {
    let key = stopped.guest.key.clone();
    let hosts = membership.replica.read(move |replica| vm_index::nodes_of(replica, &key)).await;
    let roster = membership.roster();
    let mut hosts = hosts.unwrap_or_default().into_iter();
    let Some(host) = hosts.find(|node| *node != membership.me && roster.is_current(node)) else {
        return GONE.to_owned();
    };
    let guest = format!("{}/{}", roster.name_of(&host), stopped.name);
    format!(
        "another node has it now, so it was not started: run `peerage guest start {guest}`, and \
         resume the node again to end the maintenance"
    )
}

fn to_completion(report: DrainReport) -> Completion<DrainReport> {
    if report.is_complete() {
        return Completion::ok("", report);
    }
    let summary = "it is incomplete: `peerage task list --action guest` shows the guests";
    Completion::failed(summary, report)
}

fn step_outcome(result: Result<Powered, ApiError>) -> (StepOutcome, String) {
    match result {
        Ok(powered) => (StepOutcome::Done, powered.message),
        Err(ApiError { message, hint: Some(hint), .. }) => {
            (StepOutcome::Failed, format!("{message}; {hint}"))
        }
        Err(error) => (StepOutcome::Failed, error.message),
    }
}
