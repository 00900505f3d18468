//! Drain and resume: stops this node's guests for maintenance, and starts them again.
//!
//! Each guest is recorded in the replica before it is stopped, so a drain can be interrupted at any
//! point and a resume still starts every guest that it stopped.

pub(crate) mod evacuation;
pub(crate) mod request;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use peerage_access_proto::Privilege;
use peerage_api::guests::{DrainReport, DrainStep, Powered, StepOutcome};
use peerage_api::{ApiError, ErrorCode};
use peerage_crdt::Actor;
use peerage_inventory::{
    ASLEEP, Action, DrainedGuest, GuestKey, Health, Maintenance, Phase, Source,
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
use self::request::{Drain, drain_step, write_maintenance_edit};
use super::Guests;
use super::local::{InventoryStage, LocalGuests};
use super::power::{Power, PowerRequest, cancelled_error};

const GONE: &str = "the guest no longer exists, so it was not started; resume the node again to \
     end the maintenance without it";

const CANCEL_EFFECT: &str = "the task ends after the current guest; if guests are left, the node \
     stays in maintenance until `peerage node resume`";
const CANCELLED: &str = "the task was cancelled before this guest's turn";

const MODIFY_NODE: Privilege = Privilege::NodeModify;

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
        own: watch::Receiver<LocalGuests>,
        power: Arc<Power>,
        jobs: Jobs,
    ) -> Self {
        Self {
            node,
            local_guests: own,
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
            let why = (*why).to_owned();
            steps.push(drain_step(&guest.full_key(), &guest.name, StepOutcome::Left, why));
        }
        self.build_report(membership, steps, plan.unseen)
    }

    /// Returns what a resume would do now.
    pub fn plan_resume(&self, membership: &Membership) -> DrainReport {
        let marks = membership.marks();
        let stopped = marks.stopped(&membership.me).iter().rev();
        let steps = stopped.map(|stopped| {
            drain_step(
                &stopped.guest,
                &stopped.name,
                StepOutcome::Planned,
                "it is started".to_owned(),
            )
        });
        self.build_report(membership, steps.collect(), Vec::new())
    }

    /// Returns an engine that has stopped guests and does not answer, as it may not after a boot.
    pub fn awaited_engine(&self, membership: &Membership) -> Option<Source> {
        let marks = membership.marks();
        let inventory = self.local_guests.borrow().inventory.clone();
        let stopped = marks.stopped(&membership.me).iter();
        let mut sources =
            stopped.map(|stopped| Source { engine: stopped.guest.engine, user: stopped.user });
        sources.find(|source| {
            inventory.status(*source).is_none_or(|status| status.health != Health::Ok)
        })
    }

    /// Puts the node into maintenance, and returns the lock guard for [`drain`](Self::drain).
    ///
    /// # Errors
    /// If a drain or resume is in progress, or the maintenance state cannot be written.
    pub async fn begin(&self, drain: &Drain) -> Result<OwnedMutexGuard<()>, ApiError> {
        let guard = self.lock.clone().try_lock_owned().map_err(|_| {
            ApiError::new(
                ErrorCode::Refused,
                format!("{} is being drained or resumed", self.node.name()),
            )
            .hint("wait for it to finish, or interrupt a drain with `peerage node resume`")
        })?;
        self.enter_phase(drain, Phase::Draining).await?;
        Ok(guard)
    }

    /// Stops the guests of a plan in order. Continues after a guest that fails to stop.
    ///
    /// # Errors
    /// If a guest cannot be recorded; it is then not stopped.
    pub async fn drain(
        &self,
        drain: &Drain,
        plan: DrainReport,
        guard: OwnedMutexGuard<()>,
    ) -> Result<DrainReport, ApiError> {
        self.drain_with(drain, plan, guard, None).await
    }

    /// Like [`drain`](Self::drain). If `migrating` is given, its VMs are migrated where possible.
    pub async fn drain_with(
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

    /// Like [`drain`](Self::drain), but in the background and not as part of a rollout.
    pub fn start_drain(
        self: &Arc<Self>,
        drain: Drain,
        plan: DrainReport,
        guard: OwnedMutexGuard<()>,
        migrating: Option<Guests>,
    ) -> JobWaiter<DrainReport> {
        let drains = self.clone();
        self.jobs.start(self.job_spec("node.drain", MODIFY_NODE, &drain), |job| async move {
            drains
                .stop_guests(&drain, plan, guard, migrating.as_ref(), &job)
                .await
                .map(to_completion)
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
        let planned = Vec::from_iter(steps.iter_mut().filter(|step| {
            step.outcome == StepOutcome::Planned
                || evacuation.as_ref().is_some_and(|all| all.movable(step).is_some())
        }));
        let total = planned.len() as u64;
        for (number, step) in (1..).zip(planned) {
            job.set_progress(number - 1, total);
            let marks = membership.marks();
            let guest = GuestKey { engine: step.engine, key: step.key.clone() };
            let now = self
                .local_guests
                .borrow()
                .inventory
                .guest(&guest)
                .filter(|guest| !guest.state.is_off())
                .cloned();
            (step.outcome, step.message) = if self.is_resume_waiting()
                || marks.maintenance(&membership.me).is_none()
            {
                (
                    StepOutcome::Failed,
                    "the drain was interrupted, because the node was resumed".to_owned(),
                )
            } else if now.is_none() {
                (
                    StepOutcome::Left,
                    "the guest has stopped or left this node in the meantime".to_owned(),
                )
            } else if job.is_cancelled() {
                (StepOutcome::Failed, CANCELLED.to_owned())
            } else {
                let mut obstacle = None;
                if let Some((vm, evacuation)) = evacuation
                    .as_mut()
                    .and_then(|evacuation| Some((evacuation.movable(step)?, evacuation)))
                {
                    job.report(&format!("migrating guest {number} of {total}"));

                    let is_stopped = || job.is_cancelled() || self.is_resume_waiting();
                    match evacuation.send(drain, &vm, &is_stopped).await {
                        Departure::Impossible(why) if step.outcome == StepOutcome::Planned => {
                            obstacle = Some(why)
                        }
                        departure => {
                            departure.describe(step);
                            continue;
                        }
                    }
                }
                job.report(&format!("stopping guest {number} of {total}"));
                let turn = marks
                    .stopped(&membership.me)
                    .last()
                    .map_or(0, |last| last.turn.saturating_add(1));
                let stopped = DrainedGuest {
                    turn,
                    guest: guest.clone(),
                    name: step.name.clone(),
                    user: now.as_ref().and_then(|now| now.user),
                };
                write_maintenance_edit(drain, stopped.edit(&membership.me)).await?;
                if now.is_some_and(|now| now.word == ASLEEP) {
                    // If it does not wake, the stop fails and says so.
                    let _ = self.perform_power_action(drain, guest.clone(), Action::Resume).await;
                }
                let (outcome, message) =
                    step_outcome(self.perform_power_action(drain, guest, Action::Stop).await);
                (outcome, obstacle.map_or(message.clone(), |why| not_migrated(&message, &why)))
            };
        }

        let DrainReport { steps: left, mut unseen, .. } = self.plan_drain(membership).await;
        let started = left
            .iter()
            .filter(|step| step.outcome == StepOutcome::Planned && !has_failed(&steps, &step.key))
            .count();
        if started > 0 {
            unseen.push(format!("guests have started during the drain: {started}"));
        }

        let report = self.build_report(membership, steps, unseen);
        if report.maintenance.is_some() {
            self.enter_phase(
                drain,
                if report.is_complete() { Phase::Drained } else { Phase::Incomplete },
            )
            .await?;
        }
        Ok(self.build_report(membership, report.steps, report.unseen))
    }

    /// Starts the stopped guests in reverse order, with their startup delays. Maintenance ends once
    /// all of them run.
    ///
    /// # Errors
    /// If the replica cannot be written.
    pub async fn resume(&self, drain: &Drain) -> Result<DrainReport, ApiError> {
        self.resume_with(drain, None).await
    }

    /// Like [`resume`](Self::resume). If `migrating` is given, its VMs are also brought back. One that
    /// stays away still runs, so that is no failure.
    pub async fn resume_with(
        &self,
        drain: &Drain,
        migrating: Option<&Guests>,
    ) -> Result<DrainReport, ApiError> {
        let job = self.jobs.begin(self.job_spec("node.resume", Privilege::NodeRollout, drain));
        let report =
            self.start_guests(drain, migrating.map(|step| (step, StepOutcome::Left)), &job).await;
        job.complete(report.map(to_completion))
    }

    /// Like [`resume`](Self::resume), but in the background and not as part of a rollout.
    pub fn start_resume(
        self: &Arc<Self>,
        drain: Drain,
        migrating: Option<Guests>,
    ) -> JobWaiter<DrainReport> {
        let drains = self.clone();
        self.jobs.start(self.job_spec("node.resume", MODIFY_NODE, &drain), |job| async move {
            drains
                .start_guests(
                    &drain,
                    migrating.as_ref().map(|step| (step, StepOutcome::Failed)),
                    &job,
                )
                .await
                .map(to_completion)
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

    /// `migrating` also has the outcome for a VM that cannot be brought back.
    async fn start_guests(
        &self,
        drain: &Drain,
        migrating: Option<(&Guests, StepOutcome)>,
        job: &JobContext,
    ) -> Result<DrainReport, ApiError> {
        job.report(&drain.reason);
        let _guard = self.wait_to_resume(job).await?;
        let membership = &drain.membership;
        let mut steps = Vec::new();
        if membership.marks().maintenance(&membership.me).is_none() {
            return Ok(self.build_report(membership, steps, Vec::new()));
        }
        self.enter_phase(drain, Phase::Resuming).await?;
        let mut delay = Duration::ZERO;
        let marks = membership.marks();
        let total = marks.stopped(&membership.me).len() as u64;
        for (number, stopped) in (1..).zip(marks.stopped(&membership.me).iter().rev()) {
            job.set_progress(number - 1, total);
            if timeout(delay, job.cancelled()).await.is_ok() {
                let message = CANCELLED.to_owned();
                steps.push(drain_step(&stopped.guest, &stopped.name, StepOutcome::Failed, message));
                continue;
            }
            job.report(&format!("starting guest {number} of {total}"));
            let started =
                self.perform_power_action(drain, stopped.guest.clone(), Action::Start).await;
            let inventory = self.local_guests.borrow().inventory.clone();
            let has_started = started.as_ref().is_ok_and(|result| result.changed);
            let pve =
                inventory.guest(&stopped.guest).and_then(|guest| guest.pve).filter(|_| has_started);
            delay = pve.map_or(Duration::ZERO, |pve| pve.startup_delay());
            let is_listed = inventory
                .status(Source { engine: stopped.guest.engine, user: stopped.user })
                .is_some_and(|status| status.health == Health::Ok);
            let is_gone =
                is_listed && started.as_ref().is_err_and(|error| error.code == ErrorCode::NotFound);
            let (outcome, message) = match started {
                _ if is_gone => (StepOutcome::Failed, explain_absence(membership, stopped).await),
                Ok(powered) if powered.state.is_off() => {
                    (StepOutcome::Failed, format!("it was started, but {}", powered.message))
                }
                started => step_outcome(started),
            };
            if outcome != StepOutcome::Failed || is_gone {
                write_maintenance_edit(drain, stopped.end(&membership.me)).await?;
            }
            steps.push(drain_step(&stopped.guest, &stopped.name, outcome, message));
        }
        if let Some((guests, on_failure)) = migrating
            && let Some(evacuation) = self.evacuation(guests, membership)
        {
            steps.extend(evacuation.fetch_all(drain, job, on_failure).await);
        }
        if steps.iter().any(|step| step.outcome == StepOutcome::Failed) {
            self.enter_phase(drain, Phase::Incomplete).await?;
        } else {
            write_maintenance_edit(drain, Maintenance::end(&membership.me)).await?;
            self.emit_event(format!("is out of maintenance, by {}", drain.by));
        }
        Ok(self.build_report(membership, steps, Vec::new()))
    }

    /// Marks the maintenance as incomplete if the agent stopped during a drain or resume, and whenever
    /// a guest runs on the drained node, as after a boot. Only an operator can decide how to continue.
    pub(super) async fn watch_maintenance(&self, membership: &Arc<Membership>) {
        if let Ok(_guard) = self.lock.try_lock() {
            self.mark_incomplete(membership, &[Phase::Draining, Phase::Resuming]).await;
        }

        let mut local_guests = self.local_guests.clone();
        loop {
            let phase = membership.marks().maintenance(&membership.me).map(|mark| mark.phase);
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
        let phase = membership.marks().maintenance(&membership.me).map(|mark| mark.phase);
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
        let before = membership.marks().maintenance(&membership.me).cloned();
        let maintenance =
            Maintenance::in_phase(before, phase, (by, reason), self.node.now().wall_ms);
        write_maintenance_edit(drain, maintenance.edit(&membership.me)).await?;
        self.emit_event(format!("is in maintenance ({}), by {}", phase.as_str(), maintenance.by));
        Ok(())
    }

    async fn perform_power_action(
        &self,
        drain: &Drain,
        guest: GuestKey,
        action: Action,
    ) -> Result<Powered, ApiError> {
        let by = format!("{}, for the maintenance,", drain.by);
        self.power
            .perform_step(PowerRequest {
                guest,
                action,
                timeout: drain.timeout,
                operation: PowerRequest::new_id(),
                by,
            })
            .await
    }

    fn emit_event(&self, message: String) {
        let name = self.node.name();
        self.node.events().publish(
            FeedEvent::local_observation("maintenance", &name, format!("{name} {message}")),
            self.node.now().wall_ms,
        );
    }

    fn build_report(
        &self,
        membership: &Membership,
        steps: Vec<DrainStep>,
        unseen: Vec<String>,
    ) -> DrainReport {
        let maintenance = membership.marks().maintenance(&membership.me).cloned();
        DrainReport { node: self.node.name(), maintenance, steps, unseen, ..DrainReport::default() }
    }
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
    match report.is_complete() {
        true => Completion::ok("", report),
        false => Completion::failed(
            "it is incomplete: `peerage task list --action guest` shows the guests",
            report,
        ),
    }
}

fn step_outcome(done: Result<Powered, ApiError>) -> (StepOutcome, String) {
    match done {
        Ok(powered) => (StepOutcome::Done, powered.message),
        Err(ApiError { message, hint: Some(hint), .. }) => {
            (StepOutcome::Failed, format!("{message}; {hint}"))
        }
        Err(error) => (StepOutcome::Failed, error.message),
    }
}
