//! The steps of a drain that migrates VMs instead of stopping them, and of the resume that brings
//! them back.
//!
//! The drain records each VM as a [`MovedGuest`] before it migrates the VM. The resume reads those
//! records to find the VMs that are still on other nodes.

use std::collections::BTreeMap;

use async_trait::async_trait;
use peerage_api::ApiError;
use peerage_api::guests::{DrainReport, DrainStep, StepOutcome};
use peerage_inventory::{Engine, Guest, GuestKey, Kind, MovedGuest, State, is_container_uuid};
use peerage_jobs::JobContext;
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;

use super::request::{Drain, drain_step};
use crate::Guests;

/// Maximum number of migrations that a drain attempts for one VM, each to a different node.
const ATTEMPTS_MAX: usize = 2;

/// The least memory that a VM is assumed to need on its target, in bytes. It also applies if the
/// VM's memory usage is unknown.
const MEMORY_MIN: u64 = 1 << 30;

/// Returns whether the drain was cancelled, or interrupted by a resume.
pub type StopCheck<'a> = &'a (dyn Fn() -> bool + Sync);

/// Migrates guests. The service for VMs implements it.
#[async_trait]
pub trait Migrator: Send + Sync {
    /// Returns whether a migration from or to this node has not ended.
    fn is_migrating(&self) -> bool;

    /// Returns the best node that passes the checks and has not `failed`, or why there is none.
    async fn choose_target(
        &self,
        guest: &Guest,
        assigned: &BTreeMap<NodeId, u64>,
        planned: &[(GuestKey, NodeId)],
        failed: &[NodeId],
    ) -> Result<NodeId, Departure>;

    /// Returns, for each guest with its host, the affinity rule that its return would break.
    async fn check_returns(&self, guests: &[(GuestKey, NodeId)]) -> Vec<Option<String>>;

    /// Migrates a guest of this node, until it has moved or `is_stopped` says so.
    async fn migrate(
        &self,
        guest: &Guest,
        target: NodeId,
        by: &str,
        is_stopped: StopCheck<'_>,
    ) -> Result<(), ApiError>;

    /// Has another node migrate a guest to this one. Dropping the future cancels that.
    async fn fetch(&self, guest: &GuestKey, host: NodeId, by: &str) -> Result<(), ApiError>;
}

/// What has become of a VM that a drain wanted to migrate.
pub enum Departure {
    /// The VM was migrated.
    Moved(String),
    /// No node passes the checks, so the VM is stopped.
    Impossible(String),
    /// The VM keeps running, since the failure may be temporary.
    Failed(String),
}

impl Departure {
    /// Writes this result into the outcome and the message of a step.
    pub(crate) fn describe(self, step: &mut DrainStep) {
        match self {
            Self::Moved(message) => {
                step.outcome = StepOutcome::Done;
                step.message = message;
            }
            Self::Impossible(why) => step.message = not_migrated(&step.message, &why),
            Self::Failed(why) => {
                step.outcome = StepOutcome::Failed;
                step.message = why;
            }
        }
    }
}

impl Guests {
    /// Changes the plan of a drain so that it migrates VMs. Returns the keys of the VMs that move.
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

    /// Changes the plan of a drain to say which guests may migrate. Skips the migration checks,
    /// because they are slow.
    pub fn mark_departures(&self, membership: &Membership, plan: &mut DrainReport) {
        let Some(evacuation) = self.drains.evacuation(self, membership) else { return };
        for step in &mut plan.steps {
            let Some(guest) = evacuation.movable(step) else { continue };
            let otherwise = &step.message;
            step.message = match guest.kind {
                Kind::Vm => format!("it is migrated if possible; otherwise {otherwise}"),
                Kind::Container => {
                    format!("it is migrated if possible, which restarts it; otherwise {otherwise}")
                }
            };
        }
    }

    /// Returns the steps of a resume for the guests that the drain has migrated.
    pub async fn plan_returns(&self, membership: &Membership, migrates: bool) -> Vec<DrainStep> {
        let Some(evacuation) = self.drains.evacuation(self, membership) else { return Vec::new() };
        evacuation.plan_returns(migrates).await
    }
}

/// The migrations of one drain or resume.
pub(crate) struct Evacuation<'a> {
    pub(crate) guests: &'a Guests,
    pub(crate) migrator: &'a dyn Migrator,
    pub(crate) membership: &'a Membership,
    /// The memory that each node has been given, so that the VMs are spread.
    pub(crate) assigned: BTreeMap<NodeId, u64>,
    /// The target of each guest so far, for the affinity rules.
    pub(crate) planned: Vec<(GuestKey, NodeId)>,
    /// The keys of the VMs that could move when the drain began. They are never stopped instead.
    pub(crate) promised: Vec<String>,
}

impl Evacuation<'_> {
    /// Returns the guest of a step, if it is a VM that its engine can migrate, or a container that
    /// peerage has created.
    ///
    /// A VM that the plan leaves to its manager does not move. A paused libvirt VM can move even
    /// though the plan would not stop it.
    pub(crate) fn movable(&self, step: &DrainStep) -> Option<Guest> {
        let inventory = self.guests.inventory();
        let guest = inventory.guest(&GuestKey { engine: step.engine, key: step.key.clone() })?;

        let is_paused_libvirt_vm = guest.engine == Engine::Libvirt
            && guest.state == State::Paused
            && !guest.is_migrating();
        let can_move = guest.is_manageable()
            || (guest.kind == Kind::Vm && [Engine::Pve, Engine::Incus].contains(&guest.engine));
        if !can_move || guest.state.is_off() {
            return None;
        }
        if step.outcome != StepOutcome::Planned && !is_paused_libvirt_vm {
            return None;
        }
        Some(guest.clone())
    }

    /// Records which VMs can move at the start of the drain. The user has confirmed a plan that
    /// migrates these VMs, so they must not be stopped if a later check fails.
    pub(crate) async fn promise(&mut self, steps: &[DrainStep]) {
        self.promised = self.plan_departures(&mut steps.to_vec()).await;
        // Planning has counted each VM towards a target, and `send` will count it again.
        self.assigned.clear();
        self.planned.clear();
    }

    /// Chooses a target for each movable VM, and updates its step. Returns the keys of the VMs
    /// that are planned to move.
    async fn plan_departures(&mut self, steps: &mut [DrainStep]) -> Vec<String> {
        let mut keys = Vec::new();
        for step in steps {
            let Some(guest) = self.movable(step) else { continue };
            match self.migrator.choose_target(&guest, &self.assigned, &self.planned, &[]).await {
                Ok(target) => {
                    let node = self.assign(&guest, target);
                    step.outcome = StepOutcome::Planned;
                    step.message = match guest.kind {
                        Kind::Vm => format!("it is migrated to {node}"),
                        Kind::Container => format!("it is migrated to {node}, which restarts it"),
                    };
                    keys.push(step.key.clone());
                }
                Err(Departure::Failed(why)) => {
                    step.outcome = StepOutcome::Planned;
                    step.message = format!(
                        "it is migrated if its checks pass by then, and otherwise keeps running: \
                         {why}"
                    );
                    keys.push(step.key.clone());
                }
                Err(departure) => departure.describe(step),
            }
        }
        keys
    }

    /// Migrates a VM away from this node, trying up to [`ATTEMPTS_MAX`] targets.
    pub(crate) async fn send(
        &mut self,
        drain: &Drain,
        guest: &Guest,
        is_stopped: StopCheck<'_>,
    ) -> Departure {
        let mut failed_targets = Vec::new();
        let mut last_error = None;
        while failed_targets.len() < ATTEMPTS_MAX && !is_stopped() {
            let choice = self
                .migrator
                .choose_target(guest, &self.assigned, &self.planned, &failed_targets)
                .await;
            if is_stopped() {
                break;
            }
            let target = match choice {
                Ok(target) => target,
                // Report why the migration failed, and not that no other target is left.
                Err(_) if last_error.is_some() => break,
                Err(Departure::Impossible(why) | Departure::Failed(why))
                    if self.promised.contains(&guest.full_key().key) =>
                {
                    return Departure::Failed(format!(
                        "it keeps running, because it cannot be migrated now: {why}"
                    ));
                }
                Err(departure) => return departure,
            };

            // Write the record first, so that a resume finds the VM even after a crash.
            let record =
                MovedGuest { moved: guest.full_key(), name: guest.name.clone(), to: target };
            let edit = record.edit(&self.membership.me);
            if let Err(error) = drain.record(edit).await {
                return Departure::Failed(error.message);
            }

            match self.migrator.migrate(guest, target, &drain.requester(), is_stopped).await {
                Ok(()) => {
                    let node = self.assign(guest, target);
                    return Departure::Moved(format!("it was migrated to {}", node));
                }
                Err(why) => {
                    last_error = Some(why.message);
                    failed_targets.push(target);
                }
            }
        }
        Departure::Failed(last_error.unwrap_or_else(|| "the operation was cancelled".to_owned()))
    }

    /// Adds a VM's memory to the total of its target, and returns the target's name.
    fn assign(&mut self, guest: &Guest, target: NodeId) -> String {
        let loads = self.guests.local_loads();
        let used_bytes = match loads.iter().find(|(key, _)| *key == guest.full_key()) {
            Some((_, load)) => load.memory_bytes().unwrap_or_default(),
            None => 0,
        };
        *self.assigned.entry(target).or_default() += used_bytes.max(MEMORY_MIN);
        self.planned.push((guest.full_key(), target));
        self.membership.roster().name_of(&target)
    }

    /// Returns the guests that the drain has migrated and that are still away, each with its
    /// current node. A later migration may have moved a guest on from the drain's target.
    async fn absent_guests(&self) -> Vec<(MovedGuest, NodeId)> {
        let me = self.membership.me;
        let access = self.membership.replica.views().borrow().access.clone();
        let records =
            self.membership.replica.read(move |replica| MovedGuest::all(replica, &me)).await;

        let mut absent = Vec::new();
        for guest in records.unwrap_or_default() {
            let hosts =
                access.pve_hosts().hosts_of(&guest.to, guest.moved.engine, &guest.moved.key);
            if let Some(host) = self.find_remote_host(&guest, &hosts).await {
                absent.push((guest, host));
            }
        }
        absent
    }

    /// Returns the absent guests that may come back, and a step for each that a rule keeps away.
    async fn returning_guests(&self) -> (Vec<(MovedGuest, NodeId)>, Vec<DrainStep>) {
        let absent = self.absent_guests().await;
        let keys = Vec::from_iter(absent.iter().map(|(guest, host)| (guest.moved.clone(), *host)));
        let mut rules = self.migrator.check_returns(&keys).await.into_iter();
        let mut returning = Vec::new();
        let mut steps = Vec::new();
        for (guest, host) in absent {
            let Some(rule) = rules.next().flatten() else {
                returning.push((guest, host));
                continue;
            };
            let node = self.membership.roster().name_of(&host);
            let message = format!("it stays on {node}, because of the affinity rule {rule}");
            steps.push(drain_step(&guest.moved, &guest.name, StepOutcome::Left, message));
        }
        (returning, steps)
    }

    /// Returns which of `hosts` has a guest, or `None` if the guest is on this node or is gone.
    async fn find_remote_host(&self, guest: &MovedGuest, hosts: &[NodeId]) -> Option<NodeId> {
        for host in hosts {
            self.guests.refresh(*host);
        }
        // Until its engines have reported, this node shows the guests from before its restart.
        self.guests.wait_for_inventory().await;
        let reports = self.guests.fetch_guests(hosts).await;
        let holders: Vec<NodeId> = reports
            .iter()
            .filter(|(_, report)| report.inventory.guest(&guest.moved).is_some())
            .map(|(host, _)| *host)
            .collect();
        if holders.contains(&self.membership.me) {
            return None;
        }
        // After a failover, the last inventory of the dead node still has the guest.
        if let Some(host) = holders.iter().min_by_key(|host| reports[*host].age) {
            return Some(*host);
        }

        // Only current inventories prove that the guest is gone. Without them, assume that it is
        // still where the drain sent it.
        let are_current =
            hosts.iter().all(|host| reports.get(host).is_some_and(|report| report.age.is_none()));
        if are_current { None } else { Some(guest.to) }
    }

    /// Returns a step of the resume for each guest that is still away.
    async fn plan_returns(&self, migrates: bool) -> Vec<DrainStep> {
        let (returning, mut steps) = self.returning_guests().await;
        for (guest, host) in returning {
            let node = self.membership.roster().name_of(&host);
            let reports = self.guests.fetch_guests(&[host]).await;
            let is_current = reports.get(&host).is_some_and(|report| report.age.is_none());
            let step = if migrates && !is_current {
                let message = format!(
                    "it was last seen on {node}, which does not answer, so the resume will fail: one \
                     without --migrate leaves it there"
                );
                drain_step(&guest.moved, &guest.name, StepOutcome::Planned, message)
            } else if migrates {
                let message = if is_container_uuid(&guest.moved.key) {
                    format!("it is migrated back from {node}, which restarts it")
                } else {
                    format!("it is migrated back from {node}")
                };
                drain_step(&guest.moved, &guest.name, StepOutcome::Planned, message)
            } else {
                let message = format!("the drain has migrated it, and it stays on {node}");
                drain_step(&guest.moved, &guest.name, StepOutcome::Left, message)
            };
            steps.push(step);
        }
        steps
    }

    /// Brings the guests back. A guest that stays away gets the outcome `on_failure`.
    pub(crate) async fn fetch_all(
        &self,
        drain: &Drain,
        job: &JobContext,
        on_failure: StepOutcome,
    ) -> Vec<DrainStep> {
        let (absent_guests, mut steps) = self.returning_guests().await;
        let by = drain.requester();
        let total = absent_guests.len() as u64;

        for (number, (guest, host)) in (1..).zip(absent_guests) {
            job.set_progress(number - 1, total);
            job.report(&format!("bringing back guest {number} of {total}"));
            let fetched = tokio::select! {
                biased;
                () = job.cancelled() => Err("the operation was cancelled".to_owned()),
                fetched = self.migrator.fetch(&guest.moved, host, &by) => fetched.map_err(|error| error.message),
            };

            let node = self.membership.roster().name_of(&host);
            let step = match fetched {
                Ok(()) => {
                    let message = format!("it was migrated back from {node}");
                    drain_step(&guest.moved, &guest.name, StepOutcome::Done, message)
                }
                Err(why) => {
                    let message = format!(
                        "it was not migrated back from {node}, where a resume without --migrate \
                         leaves it: {why}"
                    );
                    drain_step(&guest.moved, &guest.name, on_failure, message)
                }
            };
            steps.push(step);
        }
        steps
    }
}

/// Extends the message of a guest that is stopped or left instead.
pub(crate) fn not_migrated(message: &str, why: &str) -> String {
    format!("{message}; it cannot be migrated: {why}")
}
