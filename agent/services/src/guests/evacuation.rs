//! The steps of a drain that migrates VMs instead of stopping them, and of the resume that brings
//! them back.

use std::collections::BTreeMap;

use async_trait::async_trait;
use peerage_api::guests::{DrainReport, DrainStep, StepOutcome};
use peerage_jobs::JobContext;
use peerage_model::guests::{Engine, Guest, GuestKey, Kind, MovedGuest, State};
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;

use super::Guests;
use super::drain_request::{Drain, drain_step, write_maintenance_edit};

/// How many nodes are tried after migrations that have passed their checks and then failed.
const ATTEMPTS_MAX: usize = 2;

/// What a VM counts as on its target while its use of memory is unknown or less, in bytes.
const MEMORY_MIN: u64 = 1 << 30;

/// Returns whether the drain was cancelled, or interrupted by a resume.
pub(crate) type StopCheck<'a> = &'a (dyn Fn() -> bool + Sync);

/// Migrates guests. The service for VMs implements it.
#[async_trait]
pub(crate) trait Migrator: Send + Sync {
    /// Returns whether a migration from or to this node has not ended.
    fn is_migrating(&self) -> bool;

    /// Returns the best node that passes the checks and has not `failed`, or why there is none.
    async fn choose_target(
        &self,
        guest: &Guest,
        assigned: &BTreeMap<NodeId, u64>,
        failed: &[NodeId],
    ) -> Result<NodeId, Departure>;

    /// Migrates a guest of this node, until it has moved or `is_stopped` says so.
    async fn migrate(
        &self,
        guest: &Guest,
        target: NodeId,
        by: &str,
        is_stopped: StopCheck<'_>,
    ) -> Result<(), String>;

    /// Has another node migrate a guest to this one. Dropping the future cancels that.
    async fn fetch(&self, guest: &GuestKey, host: NodeId, by: &str) -> Result<(), String>;
}

/// What has become of a VM that a drain wanted to migrate.
pub(crate) enum Departure {
    Moved(String),
    /// No node passes the checks, so the VM is stopped.
    Impossible(String),
    /// It keeps running, since the failure may be temporary.
    Failed(String),
}

impl Departure {
    /// Ends a step with it.
    pub(super) fn describe(self, step: &mut DrainStep) {
        (step.outcome, step.message) = match self {
            Self::Moved(message) => (StepOutcome::Done, message),
            Self::Impossible(why) => (step.outcome, not_migrated(&step.message, &why)),
            Self::Failed(why) => (StepOutcome::Failed, why),
        };
    }
}

impl Guests {
    /// Changes the plan of a drain to one that migrates, and returns the keys of the guests that move.
    #[doc(hidden)]
    pub async fn plan_departures(
        &self,
        membership: &Membership,
        plan: &mut DrainReport,
    ) -> Vec<String> {
        let Some(mut evacuation) = self.drains.evacuation(self, membership) else {
            return Vec::new();
        };
        evacuation.plan_departures(&mut plan.steps).await
    }

    /// Changes the plan of a drain to say which guests may migrate, without the checks, which take long.
    #[doc(hidden)]
    pub fn mark_departures(&self, membership: &Membership, plan: &mut DrainReport) {
        let Some(evacuation) = self.drains.evacuation(self, membership) else { return };
        for step in plan.steps.iter_mut().filter(|it| evacuation.movable(it).is_some()) {
            step.message = format!("it is migrated if possible; otherwise {}", step.message);
        }
    }

    /// Returns the steps of a resume for the guests that the drain has migrated.
    #[doc(hidden)]
    pub async fn plan_returns(&self, membership: &Membership, migrates: bool) -> Vec<DrainStep> {
        let Some(evacuation) = self.drains.evacuation(self, membership) else { return Vec::new() };
        evacuation.plan_returns(migrates).await
    }
}

/// The migrations of one drain or resume.
pub(super) struct Evacuation<'a> {
    pub(super) guests: &'a Guests,
    pub(super) migrator: &'a dyn Migrator,
    pub(super) membership: &'a Membership,
    /// The memory that each node has been given, so that the VMs are spread.
    pub(super) assigned: BTreeMap<NodeId, u64>,
    /// The keys of the VMs that could move when the drain began. They are never stopped instead.
    pub(super) promised: Vec<String>,
}

impl Evacuation<'_> {
    /// Returns the guest of a step, if it is a VM that its engine can migrate. One that the plan
    /// leaves to its manager stays there, but one that is only paused can move.
    pub(super) fn movable(&self, step: &DrainStep) -> Option<Guest> {
        let inventory = self.guests.inventory();
        let guest = inventory.guest(&GuestKey { engine: step.engine, key: step.key.clone() })?;
        let is_paused = guest.engine == Engine::Libvirt
            && guest.state == State::Paused
            && !guest.is_migrating();
        let can_move = guest.kind == Kind::Vm
            && [Engine::Libvirt, Engine::Pve, Engine::Incus].contains(&guest.engine);
        (can_move && !guest.state.is_off() && (step.outcome == StepOutcome::Planned || is_paused))
            .then(|| guest.clone())
    }

    /// Notes which VMs can move, as the plan that a user has confirmed has shown.
    pub(super) async fn promise(&mut self, steps: &[DrainStep]) {
        self.promised = self.plan_departures(&mut steps.to_vec()).await;
        self.assigned.clear();
    }

    async fn plan_departures(&mut self, steps: &mut [DrainStep]) -> Vec<String> {
        let mut keys = Vec::new();
        for step in steps {
            let Some(guest) = self.movable(step) else { continue };
            match self.migrator.choose_target(&guest, &self.assigned, &[]).await {
                Ok(target) => {
                    let node = self.assign(&guest, target);
                    (step.outcome, step.message) =
                        (StepOutcome::Planned, format!("it is migrated to {node}"));
                    keys.push(step.key.clone());
                }
                Err(Departure::Failed(why)) => {
                    (step.outcome, step.message) = (
                        StepOutcome::Planned,
                        format!(
                            "it is migrated if its checks pass by then, and otherwise keeps running: {why}"
                        ),
                    );
                    keys.push(step.key.clone());
                }
                Err(departure) => departure.describe(step),
            }
        }
        keys
    }

    pub(super) async fn send(
        &mut self,
        drain: &Drain,
        guest: &Guest,
        is_stopped: StopCheck<'_>,
    ) -> Departure {
        let mut failed = Vec::new();
        let mut failure = None;
        while failed.len() < ATTEMPTS_MAX && !is_stopped() {
            let target = match self.migrator.choose_target(guest, &self.assigned, &failed).await {
                _ if is_stopped() => break,
                Ok(target) => target,
                Err(_) if failure.is_some() => break,
                Err(Departure::Impossible(why) | Departure::Failed(why))
                    if self.promised.contains(&guest.full_key().key) =>
                {
                    return Departure::Failed(format!(
                        "it keeps running, because it cannot be migrated now: {why}"
                    ));
                }
                Err(departure) => return departure,
            };
            let moved =
                MovedGuest { moved: guest.full_key(), name: guest.name.clone(), to: target };
            if let Err(error) = write_maintenance_edit(drain, moved.edit(&self.membership.me)).await
            {
                return Departure::Failed(error.message);
            }
            match self.migrator.migrate(guest, target, &by(drain), is_stopped).await {
                Ok(()) => {
                    return Departure::Moved(format!(
                        "it was migrated to {}",
                        self.assign(guest, target)
                    ));
                }
                Err(why) => failure = Some(why),
            }
            failed.push(target);
        }
        Departure::Failed(failure.unwrap_or_else(|| "the operation was cancelled".to_owned()))
    }

    /// Counts a VM towards its target, and returns that node's name.
    fn assign(&mut self, guest: &Guest, target: NodeId) -> String {
        let loads = self.guests.local_loads();
        let used = loads
            .iter()
            .find(|(key, _)| *key == guest.full_key())
            .and_then(|(_, load)| load.memory_bytes());
        *self.assigned.entry(target).or_default() += used.unwrap_or_default().max(MEMORY_MIN);
        self.membership.roster().name_of(&target)
    }

    /// Returns the guests that the drain has migrated and that are still away, each with its node.
    /// A later migration may have moved it on.
    async fn absent_guests(&self) -> Vec<(MovedGuest, NodeId)> {
        let me = self.membership.me;
        let mut absent = Vec::new();
        let access = self.membership.replica.views().borrow().access.clone();
        let moved =
            self.membership.replica.read(move |replica| MovedGuest::all(replica, &me)).await;
        for guest in moved.unwrap_or_default() {
            let hosts =
                access.pve_hosts().hosts_of(&guest.to, guest.moved.engine, &guest.moved.key);
            hosts.iter().for_each(|host| self.guests.refresh(*host));
            let all = self.guests.fetch_guests(&hosts).await;
            let has = |host: &&NodeId| {
                all.get(*host).is_some_and(|it| it.inventory.guest(&guest.moved).is_some())
            };
            let is_known =
                hosts.iter().all(|host| all.get(host).is_some_and(|it| it.age.is_none()));
            let host = hosts.iter().find(has).copied().or((!is_known).then_some(guest.to));
            if let Some(host) = host.filter(|_| !has(&&me)) {
                absent.push((guest, host));
            }
        }
        absent
    }

    async fn plan_returns(&self, migrates: bool) -> Vec<DrainStep> {
        let step = |(MovedGuest { moved, name, .. }, host)| {
            let node = self.membership.roster().name_of(&host);
            match migrates {
                true => drain_step(
                    &moved,
                    &name,
                    StepOutcome::Planned,
                    format!("it is migrated back from {node}"),
                ),
                false => drain_step(
                    &moved,
                    &name,
                    StepOutcome::Left,
                    format!("the drain has migrated it, and it stays on {node}"),
                ),
            }
        };
        self.absent_guests().await.into_iter().map(step).collect()
    }

    /// Brings the guests back. One that stays away gets the outcome `on_failure`.
    pub(super) async fn fetch_all(
        &self,
        drain: &Drain,
        job: &JobContext,
        on_failure: StepOutcome,
    ) -> Vec<DrainStep> {
        let absent = self.absent_guests().await;
        let mut steps = Vec::new();
        let by = by(drain);
        let total = absent.len() as u64;
        for (number, (MovedGuest { moved, name, .. }, host)) in (1..).zip(absent) {
            job.set_progress(number - 1, total);
            job.report(&format!("bringing back guest {number} of {total}"));
            let fetched = tokio::select! {
                biased;
                () = job.cancelled() => Err("the operation was cancelled".to_owned()),
                fetched = self.migrator.fetch(&moved, host, &by) => fetched,
            };
            let node = self.membership.roster().name_of(&host);
            steps.push(match fetched {
                Ok(()) => drain_step(
                    &moved,
                    &name,
                    StepOutcome::Done,
                    format!("it was migrated back from {node}"),
                ),
                Err(why) => drain_step(
                    &moved,
                    &name,
                    on_failure,
                    format!("it was not migrated back from {node}, where a resume without --migrate leaves it: {why}"),
                ),
            });
        }
        steps
    }
}

/// Extends the message of a guest that is stopped or left instead.
pub(super) fn not_migrated(message: &str, why: &str) -> String {
    format!("{message}; it cannot be migrated: {why}")
}

fn by(drain: &Drain) -> String {
    format!("{}, for the maintenance,", drain.by)
}
