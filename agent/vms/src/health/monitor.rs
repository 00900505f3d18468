//! The task that derives the problems of this node's VMs and containers. On a node without any it
//! only sleeps.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_guest::vm::VmId;
use peerage_guest::vm::health::{Outage, Outages, VmProblem, VmProblemKind};
use peerage_guests::read_boot_id;
use peerage_inventory::{Engine, Guest, Health, Inventory, Source, SourceStatus, State};
use tokio::time::{Instant, sleep, sleep_until};

use super::conflicts::{Conflict, ConflictReport, STALE_MESSAGE, find_conflicts, update_index};
use super::inspector::{Inputs, Inspector};
use super::reporter::Reporter;
use super::starter::Starter;
use super::status::HealthStatus;
use super::trial::TRIAL_MESSAGE;
use crate::Vms;

const OUTAGES_FILE: &str = "outages";

/// The time between two passes without a change. Such a pass reads only this node's memory.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);

/// The same while a start is outstanding, or a problem is in its grace period.
const BUSY_INTERVAL: Duration = Duration::from_secs(2);

/// The time in which changes are coalesced.
const DEBOUNCE: Duration = Duration::from_millis(300);

struct Monitor {
    vms: Vms,
    boot_id: String,
    /// The contents of [`OUTAGES_FILE`].
    outages: Option<Outages>,
    inspector: Inspector,
    starter: Starter,
    reporter: Reporter,
}

impl Vms {
    /// Monitors the health of this node's VMs. Never returns.
    pub async fn run_health_monitor(self) {
        let guests = &self.0.guests;
        let mut changes = guests.changes();
        let mut requests = self.0.health.requests.subscribe();
        let mut stop_requests = guests.power.watch_stop_requests();
        let mut frozen_vms = guests.power.watch_frozen();
        guests.wait_for_inventory().await;
        let mut monitor = Monitor {
            vms: self.clone(),
            // Without it no boot is noticed, and so no start is repeated.
            boot_id: read_boot_id(),
            outages: guests.cache().read_items(OUTAGES_FILE).await.pop(),
            inspector: Inspector::new(),
            starter: Starter::default(),
            reporter: Reporter::default(),
        };

        loop {
            changes.mark_unchanged();
            let served_requests = Some(*requests.borrow_and_update());
            let mut status = self.0.health.status.borrow().clone();
            if status.served_requests != served_requests {
                monitor.inspector.next_at = Instant::now();
            }
            let next_at = monitor.run_pass(&mut status).await;
            self.0.health.status.send_replace(HealthStatus { served_requests, ..status });

            tokio::select! {
                Ok(()) = changes.changed() => {}
                Ok(()) = requests.changed() => {}
                Ok(()) = frozen_vms.changed() => {}
                Ok(()) = stop_requests.changed() => {}
                () = sleep_until(next_at.unwrap_or_else(Instant::now)), if next_at.is_some() => {}
            }
            sleep(DEBOUNCE).await;
        }
    }
}

impl Monitor {
    /// Updates `status`. Returns the time of the next pass, unless only a change calls for one.
    async fn run_pass(&mut self, status: &mut HealthStatus) -> Option<Instant> {
        let inventory = self.vms.0.guests.inventory();
        let libvirt = inventory.status(Source { engine: Engine::Libvirt, user: None });
        let incus = inventory.status(Source { engine: Engine::Incus, user: None });
        let mut guests = list_guests(&inventory, Engine::Libvirt);
        let mut containers = list_guests(&inventory, Engine::Incus);
        let container_error = self.check_container_engine(incus, &containers).await;
        status.has_unlisted_containers = container_error.is_some();
        let has_containers = !containers.is_empty() || container_error.is_some();

        // A host with only containers can lack libvirt, or the permission to use it.
        let is_off_limits = libvirt
            .is_some_and(|libvirt| matches!(libvirt.health, Health::Absent | Health::Denied));
        let is_unused = is_off_limits && guests.is_empty() && has_containers;
        if libvirt.is_none() && !has_containers {
            status.problems = self.reporter.report(&self.vms, Vec::new());
            return None;
        }
        if !is_unused && let Some(libvirt) = libvirt {
            // A first listing that is slow has neither guests nor an age.
            let awaits_first_listing = libvirt.health == Health::Slow && guests.is_empty();
            if !is_current(libvirt) || awaits_first_listing {
                let error = &libvirt.why;
                status.error = Some(format!("libvirt: {error}"));
                // A frozen QEMU can be the reason why libvirt does not answer.
                self.update_frozen(&guests, &mut status.problems);
                return None;
            }
        }

        if container_error.is_none() {
            guests.append(&mut containers);
        }

        self.check_guests(&guests, container_error, status).await
    }

    /// Inspects the guests, repeats a failed start, and reports the problems. Returns the time of the
    /// next pass, unless only a change calls for one.
    async fn check_guests(
        &mut self,
        guests: &BTreeMap<VmId, Guest>,
        container_error: Option<String>,
        status: &mut HealthStatus,
    ) -> Option<Instant> {
        let mut outages = Outages::resume(self.outages.clone(), &self.boot_id, guests);
        self.inspect_if_due(guests, &mut outages).await;
        // This precedes the search, so that a start follows only a search in the synced replica.
        self.starter.poll_sync();
        let ConflictReport { conflicts, unchecked } =
            find_conflicts(&self.vms, guests, &outages).await;
        for conflict in &conflicts {
            outages.supersede(&conflict.vm);
        }
        for id in guests.keys().filter(|id| self.vms.is_stale(id)) {
            outages.supersede(id);
        }
        // The steps above can take seconds, so these requests are read just before a start.
        for guest in self.vms.0.guests.power.take_stop_requests() {
            if let Ok(id) = guest.key.parse() {
                outages.acknowledge(&id);
                self.vms.cancel_failover_start(&id);
            }
        }
        self.starter.advance(&self.vms, guests, &outages, &self.inspector, &unchecked).await;

        let mut problems = Vec::new();
        let unresponsive = self.vms.0.guests.find_unresponsive_vms().await;
        for (id, guest) in guests {
            problems.extend(self.problems_of(id, guest, outages.of(id), &conflicts));
            // A VM is paused while its QEMU is busy with a snapshot of its memory.
            if guest.state == State::Running && unresponsive.contains(&guest.id) {
                let message = "its QEMU does not answer".to_owned();
                problems.push(self.new_problem(id, guest, VmProblemKind::Unresponsive, message));
            }
        }
        self.update_frozen(guests, &mut problems);
        status.problems = self.reporter.report(&self.vms, problems);
        status.error = self.inspector.error.clone().or(container_error);
        status.shutdown_problem.clone_from(&self.inspector.host.shutdown_problem);
        status.has_min_memory = self.inspector.host.vms.values().any(|vm| vm.has_min_memory);
        let managed = self.inspector.host.vms.iter();
        status.warnings = managed.map(|(id, vm)| (id.clone(), vm.warnings.clone())).collect();

        let is_busy = outages.not_started().next().is_some() || self.reporter.is_waiting();
        self.save(outages).await;
        if guests.is_empty() && self.inspector.host.vms.is_empty() {
            return None;
        }
        let interval = if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL };
        Some(self.inspector.next_at.min(Instant::now() + interval))
    }

    /// Returns why the states of this node's containers are unknown, if it has any.
    async fn check_container_engine(
        &mut self,
        engine: Option<&SourceStatus>,
        containers: &BTreeMap<VmId, Guest>,
    ) -> Option<String> {
        let container_outages = self.outages.clone().filter(Outages::has_containers);
        match engine {
            Some(engine) if engine.health == Health::Ok && is_current(engine) => {
                if containers.is_empty()
                    && let Some(mut outages) = container_outages
                {
                    outages.forget_containers();
                    self.save(outages).await;
                }
                None
            }
            _ if containers.is_empty() && container_outages.is_none() => None,
            Some(engine) if is_current(engine) && !containers.is_empty() => None,
            Some(engine) => Some(format!("{}: {}", Engine::Incus, engine.why)),
            None => Some("Incus or LXD does not run".to_owned()),
        }
    }

    async fn inspect_if_due(&mut self, guests: &BTreeMap<VmId, Guest>, outages: &mut Outages) {
        // The settings are unreadable only while the agent stops.
        let active_paths = self.vms.settings().await.unwrap_or_default().active_paths();
        let inspector = &mut self.inspector;
        inspector.set_inputs(Inputs { vms: guests.keys().cloned().collect(), active_paths });
        if Instant::now() < inspector.next_at {
            return;
        }

        inspector.inspect(&self.vms).await;
        if inspector.error.is_none() {
            // Without any guest, no worker has looked for the records of containers.
            if !guests.is_empty() {
                outages.observe_host(&inspector.host);
            }
            outages.observe_guests(guests);
            let ids = inspector.host.vms.keys();
            let managed =
                ids.filter(|id| id.capabilities().is_listed_late || guests.contains_key(*id));
            let uuids = managed.map(VmId::to_string).collect();
            update_index(&self.vms, uuids).await;
        }
        if inspector.has_problems() || outages.not_started().next().is_some() {
            inspector.schedule_recheck();
        }
    }

    fn problems_of(
        &self,
        id: &VmId,
        guest: &Guest,
        outage: Option<Outage>,
        conflicts: &[Conflict],
    ) -> Vec<VmProblem> {
        // A migration reports its own problems.
        if guest.is_migrating() {
            return Vec::new();
        }
        // Its duplicate and its missed start follow from that, and their remedies would do harm.
        if self.vms.is_stale(id) {
            return vec![self.new_problem(
                id,
                guest,
                VmProblemKind::Stale,
                STALE_MESSAGE.to_owned(),
            )];
        }
        let will_retry =
            outage == Some(Outage::NotStarted) && self.starter.will_retry(id, &self.inspector);

        let mut found = Vec::new();
        if guest.is_halted_by_error() {
            found.push((VmProblemKind::Halted, format!("an error has halted it: {}", guest.word)));
        }
        match outage {
            Some(Outage::Crashed) => {
                let message = "its QEMU has crashed or was killed";
                found.push((VmProblemKind::Crashed, message.to_owned()));
            }
            Some(Outage::NotStarted) if self.inspector.is_waiting_for_turn(id) => {}
            Some(Outage::NotStarted) => {
                found.push((VmProblemKind::NotStarted, self.explain_start(id)))
            }
            Some(Outage::Superseded) => {
                let message = "it did not start at boot, and is left off because a duplicate or a \
                    restored copy was seen";
                found.push((VmProblemKind::NotStarted, message.to_owned()));
            }
            Some(Outage::Acknowledged) | None => {}
        }
        for message in self.inspector.disk_faults(id) {
            found.push((VmProblemKind::MissingDisk, message));
        }
        if let Some(why) = self.inspector.disk_error(id) {
            found.push((VmProblemKind::Unknown, format!("its disks could not be checked: {why}")));
        }
        for conflict in conflicts.iter().filter(|conflict| conflict.vm == *id) {
            if conflict.kind == VmProblemKind::Duplicate || !guest.state.is_off() {
                found.push((conflict.kind, conflict.message.clone()));
            }
        }

        let mut problems = Vec::new();
        for (kind, message) in found {
            let mut problem = self.new_problem(id, guest, kind, message);
            if kind == VmProblemKind::NotStarted && will_retry {
                let remedy = &problem.remedy;
                problem.remedy = format!(
                    "the agent retries by itself once the VM's disks and networks are available; \
                     you can also {remedy}"
                );
            }
            problems.push(problem);
        }
        problems
    }

    /// Makes the freeze the only problem of a frozen VM. Its renamed disks and its duplicate follow
    /// from the takeover, and their remedies would do harm.
    fn update_frozen(&self, guests: &BTreeMap<VmId, Guest>, problems: &mut Vec<VmProblem>) {
        problems.retain(|problem| problem.kind != VmProblemKind::Frozen);
        for (id, guest) in guests {
            if self.vms.0.guests.power.is_frozen(&guest.full_key()) {
                problems.retain(|problem| problem.uuid != *id);
                let message = "it is frozen, because another node has taken it over".to_owned();
                problems.insert(0, self.new_problem(id, guest, VmProblemKind::Frozen, message));
            }
        }
    }

    fn new_problem(
        &self,
        id: &VmId,
        guest: &Guest,
        kind: VmProblemKind,
        message: String,
    ) -> VmProblem {
        let name = guest.name.clone();
        let remedy = kind.remedy(&format!("{}/{name}", self.vms.0.node.name()));
        VmProblem { uuid: id.clone(), name, kind, message, remedy }
    }

    fn explain_start(&self, id: &VmId) -> String {
        if self.vms.0.health.held.borrow().on_trial.contains(id) {
            return TRIAL_MESSAGE.to_owned();
        }
        match self.inspector.obstacle(id).or_else(|| self.starter.error(id)) {
            Some(why) => format!("it did not start at boot: {why}"),
            // Without a hook in its engine, a start that the agent has missed leaves no trace.
            None if id.capabilities().is_listed_late => {
                "it did not start at boot, or was stopped before the agent started".to_owned()
            }
            None => "it did not start at boot".to_owned(),
        }
    }

    async fn save(&mut self, outages: Outages) {
        if self.outages.as_ref() != Some(&outages) {
            self.vms.0.guests.cache().write_items(OUTAGES_FILE, vec![outages.clone()]).await;
            self.outages = Some(outages);
        }
    }
}

/// Returns the VMs of libvirt, or the containers that peerage has created.
fn list_guests(inventory: &Inventory, engine: Engine) -> BTreeMap<VmId, Guest> {
    let guests = inventory.guests.iter().filter(|guest| guest.engine == engine);
    let manageable = guests.filter(|guest| guest.is_manageable());
    manageable.filter_map(|guest| Some((guest.id.parse().ok()?, guest.clone()))).collect()
}

/// Returns whether the engine answers, and its guests are not merely the last known ones.
fn is_current(engine: &SourceStatus) -> bool {
    matches!(engine.health, Health::Ok | Health::Slow) && engine.known_ms.is_none()
}
