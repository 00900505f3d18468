//! Drain and resume: stops this node's guests for maintenance, and starts them again.
//!
//! Each guest is recorded in the replica before it is stopped, so a drain can be interrupted at any
//! point and a resume still starts every guest that it stopped.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use peerage_api::guests::{DrainReport, DrainStep, Powered, StepOutcome};
use peerage_api::{ApiError, ErrorCode};
use peerage_crdt::{Actor, Edit, Path};
use peerage_model::guests::{
    ASLEEP, Action, DrainedGuest, Guest, GuestKey, Health, Maintenance, Phase, Source, plan,
};
use peerage_model::tasks::{TaskRecord, TaskStatus};
use peerage_node::feed::FeedEvent;
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_node::replica::TransactionError;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::sleep;

use super::local::{InventoryStage, LocalGuests};
use super::power::{Power, PowerRequest};

const GONE: &str = "the guest no longer exists, so it was not started; resume the node again to \
     end the maintenance without it";

/// A request to drain or resume.
#[derive(Clone)]
pub struct Drain {
    /// The cluster in which the maintenance state is recorded.
    pub membership: Arc<Membership>,
    /// The requester.
    pub actor: Actor,
    /// The requester's display name.
    pub by: String,
    /// The reason for the maintenance.
    pub reason: String,
    /// Timeout for each guest.
    pub timeout: Option<Duration>,
}

/// Runs this node's drains and resumes, one at a time.
pub struct Drains {
    node: Arc<Node>,
    local_guests: watch::Receiver<LocalGuests>,
    power: Arc<Power>,
    lock: Arc<Mutex<()>>,
    /// Number of resume requests waiting for the lock. A running drain aborts if there is one.
    waiting_resumes: AtomicU32,
}

impl Drains {
    pub(super) fn new(
        node: Arc<Node>,
        own: watch::Receiver<LocalGuests>,
        power: Arc<Power>,
    ) -> Self {
        Self {
            node,
            local_guests: own,
            power,
            lock: Arc::default(),
            waiting_resumes: AtomicU32::new(0),
        }
    }

    /// Returns what a drain would do now.
    pub async fn plan_drain(&self, membership: &Membership) -> DrainReport {
        let LocalGuests { inventory, stage, .. } =
            LocalGuests::wait_complete(&self.local_guests).await;
        let mut plan = plan(&inventory);
        plan.unseen.extend(
            (stage != InventoryStage::Complete)
                .then(|| "an engine has not answered since the agent started".to_owned()),
        );
        let of = |guest: &Guest, outcome, message| {
            drain_step(&guest.full_key(), &guest.name, outcome, message)
        };
        let stops = plan
            .stops
            .iter()
            .map(|guest| of(guest, StepOutcome::Planned, Action::Stop.effect(guest)));
        let leaves =
            plan.leaves.iter().map(|(guest, why)| of(guest, StepOutcome::Left, (*why).to_owned()));
        self.build_report(membership, stops.chain(leaves).collect(), plan.unseen)
    }

    /// Returns what a resume would do now.
    pub fn plan_resume(&self, membership: &Membership) -> DrainReport {
        let marks = membership.marks();
        let stopped = marks.stopped(&membership.me).iter().rev();
        let steps = stopped.map(|it| {
            drain_step(&it.guest, &it.name, StepOutcome::Planned, "it is started".to_owned())
        });
        self.build_report(membership, steps.collect(), Vec::new())
    }

    /// Returns an engine that has stopped guests and does not answer, as it may not after a boot.
    pub(crate) fn awaited_engine(&self, membership: &Membership) -> Option<Source> {
        let (marks, inventory) = (membership.marks(), self.local_guests.borrow().inventory.clone());
        let stopped = marks.stopped(&membership.me).iter();
        let mut sources = stopped.map(|it| Source { engine: it.guest.engine, user: it.user });
        sources.find(|it| inventory.status(*it).is_none_or(|it| it.health != Health::Ok))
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
        self.record_task("node.drain", drain, self.stop_guests(drain, plan, guard)).await
    }

    /// Runs a drain or a resume as a task. Its guests have their own tasks, with their own readers.
    async fn record_task(
        &self,
        action: &str,
        drain: &Drain,
        work: impl Future<Output = Result<DrainReport, ApiError>>,
    ) -> Result<DrainReport, ApiError> {
        let task = TaskRecord::new(action, &self.node.name(), format!("node/{}", self.node.id()));
        let mut task = self.node.tasks().begin(task.by(&drain.by));
        task.report(&drain.reason);
        let report = work.await;
        match &report {
            Ok(report) if !report.is_complete() => task.end(
                TaskStatus::Failed,
                "it is incomplete: `peerage task list --action guest` shows the guests",
            ),
            result => task.end_with(result),
        }
        report
    }

    async fn stop_guests(
        &self,
        drain: &Drain,
        plan: DrainReport,
        _guard: OwnedMutexGuard<()>,
    ) -> Result<DrainReport, ApiError> {
        let (membership, DrainReport { mut steps, .. }) = (&drain.membership, plan);
        for step in steps.iter_mut().filter(|step| step.outcome == StepOutcome::Planned) {
            let (marks, guest) =
                (membership.marks(), GuestKey { engine: step.engine, key: step.key.clone() });
            let now = self
                .local_guests
                .borrow()
                .inventory
                .guest(&guest)
                .filter(|it| !it.state.is_off())
                .cloned();
            (step.outcome, step.message) = if self.waiting_resumes.load(Ordering::Relaxed) > 0
                || marks.maintenance(&membership.me).is_none()
            {
                (
                    StepOutcome::Failed,
                    "the drain was interrupted, because the node was resumed".to_owned(),
                )
            } else if now.is_none() {
                (StepOutcome::Left, "the guest has stopped in the meantime".to_owned())
            } else {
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
                step_outcome(self.perform_power_action(drain, guest, Action::Stop).await)
            };
        }
        let DrainReport { steps: left, mut unseen, .. } = self.plan_drain(membership).await;
        let has_failed = |it: &DrainStep| {
            steps.iter().any(|step| step.key == it.key && step.outcome == StepOutcome::Failed)
        };
        let started =
            left.iter().filter(|it| it.outcome == StepOutcome::Planned && !has_failed(it)).count();
        unseen.extend(
            (started > 0).then(|| format!("guests have started during the drain: {started}")),
        );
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
        self.record_task("node.resume", drain, self.start_guests(drain)).await
    }

    async fn start_guests(&self, drain: &Drain) -> Result<DrainReport, ApiError> {
        self.waiting_resumes.fetch_add(1, Ordering::Relaxed);
        let _guard = self.lock.lock().await;
        self.waiting_resumes.fetch_sub(1, Ordering::Relaxed);
        let (membership, mut steps) = (&drain.membership, Vec::new());
        if membership.marks().maintenance(&membership.me).is_none() {
            return Ok(self.build_report(membership, steps, Vec::new()));
        }
        self.enter_phase(drain, Phase::Resuming).await?;
        let mut delay = Duration::ZERO;
        for stopped in membership.marks().stopped(&membership.me).iter().rev() {
            sleep(delay).await;
            let started =
                self.perform_power_action(drain, stopped.guest.clone(), Action::Start).await;
            let inventory = self.local_guests.borrow().inventory.clone();
            let has_started = started.as_ref().is_ok_and(|it| it.changed);
            let pve = inventory.guest(&stopped.guest).and_then(|it| it.pve).filter(|_| has_started);
            delay = pve.map_or(Duration::ZERO, |pve| pve.startup_delay());
            let is_listed = inventory
                .status(Source { engine: stopped.guest.engine, user: stopped.user })
                .is_some_and(|it| it.health == Health::Ok);
            let is_gone =
                is_listed && started.as_ref().is_err_and(|it| it.code == ErrorCode::NotFound);
            let (outcome, message) = match started {
                _ if is_gone => (StepOutcome::Failed, GONE.to_owned()),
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
        if steps.iter().any(|step| step.outcome == StepOutcome::Failed) {
            self.enter_phase(drain, Phase::Incomplete).await?;
        } else {
            write_maintenance_edit(drain, Maintenance::end(&membership.me)).await?;
            self.emit_event(format!("is out of maintenance, by {}", drain.by));
        }
        Ok(self.build_report(membership, steps, Vec::new()))
    }

    /// Marks the maintenance as incomplete if the agent stopped during a drain or resume. Only an
    /// operator can decide whether to continue.
    pub(super) async fn mark_if_interrupted(&self, membership: &Arc<Membership>) {
        let Ok(_guard) = self.lock.try_lock() else { return };
        let phase =
            membership.marks().maintenance(&membership.me).map(|maintenance| maintenance.phase);
        if matches!(phase, Some(Phase::Draining | Phase::Resuming)) {
            let actor = Actor { who: "peerage".to_owned(), via: "agent".to_owned() };
            let drain = Drain {
                membership: membership.clone(),
                by: actor.who.clone(),
                actor,
                reason: String::new(),
                timeout: None,
            };
            let _ = self.enter_phase(&drain, Phase::Incomplete).await;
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
            .perform(PowerRequest {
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
        DrainReport { node: self.node.name(), maintenance, steps, unseen }
    }
}

async fn write_maintenance_edit(drain: &Drain, edit: (Path, Edit)) -> Result<(), ApiError> {
    let written = drain
        .membership
        .replica
        .transact(drain.actor.clone(), false, |_, _| Ok::<_, Infallible>(((), vec![edit])));
    written.await.map(drop).map_err(|TransactionError::Failed(why)| {
        ApiError::new(ErrorCode::Failed, format!("the maintenance state cannot be recorded: {why}"))
            .hint("`peerage status` shows what is wrong with this node")
    })
}

fn drain_step(guest: &GuestKey, name: &str, outcome: StepOutcome, message: String) -> DrainStep {
    DrainStep {
        engine: guest.engine,
        key: guest.key.clone(),
        name: name.to_owned(),
        outcome,
        message,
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
