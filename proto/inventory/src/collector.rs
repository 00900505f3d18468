//! Collects the reports of this node's engines into one inventory.
//!
//! If an engine stops responding, its last list is kept with the time at which it was last
//! confirmed, so that guests do not vanish during an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use peerage_types::codec;
use serde::{Deserialize, Serialize};

use super::engine::{Engine, Health, Source, SourceStatus};
use super::guest::{Guest, GuestKey, State};
use super::inventory::{GUESTS_MAX, Inventory, SOURCES_MAX};

/// Maximum number of systemd-managed containers remembered per engine instance.
const UNITS_MAX: usize = 500;

/// Maximum encoded size of an inventory's guests, in bytes. Together with their load samples they
/// fit in one frame.
const GUESTS_BYTES_MAX: usize = 1024 * 1024;

const TOO_MANY: &str =
    "this node has too many guests to list, so some guests of this engine are missing";

/// A report from the task that watches one engine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Report {
    /// The engine's complete guest list.
    Listed {
        /// The guests.
        guests: Vec<Guest>,
        /// Whether listing was slow.
        is_slow: bool,
    },
    /// The last report is still valid.
    Unchanged,
    /// The engine returned no list.
    Trouble {
        /// The engine's health.
        health: Health,
        /// What is wrong, and what to do.
        why: String,
    },
}

/// A guest's addresses as observed by the host, for engines that report none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Network {
    /// Its IP addresses.
    pub addresses: Vec<IpAddr>,
    /// Its MAC addresses.
    pub macs: Vec<String>,
}

/// Collects the guests of this node.
#[derive(Debug, Default)]
pub struct GuestCollector {
    sources: BTreeMap<Source, SourceState>,
    /// For each container run by a systemd unit, the entry to show while the unit is stopped. Most
    /// such units remove their container on stop, so without this entry users could not start it
    /// again.
    units: BTreeMap<GuestKey, Guest>,
    /// The guests saved by the agent's previous run, each with the time at which it was last
    /// confirmed. They are shown for an engine that has not responded since the agent started.
    previous_run_guests: Vec<(Guest, u64)>,
}

#[derive(Debug)]
struct SourceState {
    status: SourceStatus,
    guests: Vec<Guest>,
    /// When `guests` was last confirmed.
    confirmed_ms: Option<u64>,
}

impl GuestCollector {
    /// Creates a collector from a previous run's [`units`](Self::units) and
    /// [`last_known`](Inventory::last_known) guests.
    pub fn new(units: Vec<Guest>, previous_run_guests: Vec<(Guest, u64)>) -> Self {
        let units = units.into_iter().map(|guest| (guest.full_key(), guest)).collect();
        Self { sources: BTreeMap::new(), units, previous_run_guests }
    }

    /// Applies an engine's report. Returns `false` if the inventory is certainly unchanged.
    pub fn apply_report(&mut self, source: Source, report: Report, now_ms: u64) -> bool {
        let healthy = SourceStatus {
            source,
            health: Health::Ok,
            why: String::new(),
            known_ms: None,
            running: None,
        };
        if self.sources.len() >= SOURCES_MAX && !self.sources.contains_key(&source) {
            return false;
        }

        match report {
            Report::Listed { mut guests, is_slow } => {
                self.take_previous_run_guests(source);
                let mut status = healthy;
                if is_slow {
                    status.health = Health::Slow;
                    status.why = "listing its guests is slow".to_owned();
                }
                // Keep one extra, so that the overflow is detected later.
                guests.truncate(GUESTS_MAX + 1);
                let Source { engine, user, .. } = source;
                let guests = guests.into_iter().map(|guest| Guest { engine, user, ..guest });
                let guests = Vec::from_iter(guests.map(Guest::bounded));
                self.remember_units(source, &guests);
                self.sources
                    .insert(source, SourceState { status, guests, confirmed_ms: Some(now_ms) });
            }
            Report::Unchanged => {
                // A failing engine has `known_ms`, or no `confirmed_ms` if it never responded. Its old
                // list is not current.
                if let Some(state) = self.sources.get_mut(&source)
                    && state.status.known_ms.is_none()
                    && state.confirmed_ms.is_some()
                {
                    state.confirmed_ms = Some(now_ms);
                }
                return false;
            }
            Report::Trouble { health, why } => {
                let previous_run = self.take_previous_run_guests(source);
                let (guests, confirmed_ms) = match self.sources.remove(&source) {
                    Some(state) => (state.guests, state.confirmed_ms),
                    None => previous_run,
                };
                let status = SourceStatus { health, why, known_ms: confirmed_ms, ..healthy };
                self.sources.insert(source, SourceState { status, guests, confirmed_ms });
            }
        }
        true
    }

    /// Removes an engine's guests of the previous run. Returns them, and when they were confirmed.
    fn take_previous_run_guests(&mut self, source: Source) -> (Vec<Guest>, Option<u64>) {
        let entries =
            self.previous_run_guests.extract_if(.., |(guest, _)| guest.source() == source);
        let (guests, times): (Vec<Guest>, Vec<u64>) = entries.unzip();
        (guests, times.first().copied())
    }

    /// Records the number of running guests for each engine that cannot be queried. `running`
    /// supplies that number.
    pub fn record_unqueryable_running_counts(&mut self, running: impl Fn(Source) -> Option<u32>) {
        for SourceState { status, .. } in self.sources.values_mut() {
            let count = running(status.source);
            status.running = if status.health.is_unqueryable() { count } else { None };
        }
    }

    /// Removes an engine that is no longer installed, or whose user has logged out.
    pub fn remove_source(&mut self, source: Source) {
        self.sources.remove(&source);
    }

    /// Returns the containers run by systemd units.
    pub fn units(&self) -> impl Iterator<Item = &Guest> {
        self.units.values()
    }

    /// Removes the container of a unit that no longer exists.
    pub fn remove_unit(&mut self, key: &GuestKey) {
        self.units.remove(key);
    }

    /// Builds the inventory, without the host's own MAC addresses and machine ID.
    pub fn inventory(&self, networks: &BTreeMap<GuestKey, Network>) -> Inventory {
        let mut guests = Vec::new();
        let mut bytes = 0;
        let mut truncated_sources = BTreeSet::new();
        for guest in self.guests_by_priority() {
            let guest = with_network(networks, guest);
            bytes += codec::encode(&guest).len();
            if guests.len() < GUESTS_MAX && bytes <= GUESTS_BYTES_MAX {
                guests.push(guest);
            } else {
                truncated_sources.insert(guest.source());
            }
        }

        let mut sources = Vec::from_iter(self.sources.values().map(|state| state.status.clone()));
        for status in sources.iter_mut().filter(|status| truncated_sources.contains(&status.source))
        {
            status.health = Health::Failed;
            status.why = TOO_MANY.to_owned();
        }
        Inventory { guests, sources, ..Inventory::default() }.bounded()
    }

    /// Returns `inventory` with the previous run's guests of the engines that have not reported yet,
    /// or `None` if there are no such guests. Those that ran have an unknown state, since the host may
    /// have rebooted.
    pub fn with_unreported(&self, inventory: &Inventory) -> Option<Inventory> {
        if self.previous_run_guests.is_empty() {
            return None;
        }

        let mut inventory = inventory.clone();
        for (guest, known_ms) in &self.previous_run_guests {
            if inventory.status(guest.source()).is_none() {
                inventory.sources.push(SourceStatus {
                    source: guest.source(),
                    health: Health::Slow,
                    why: "it has not listed its guests since the agent started".to_owned(),
                    known_ms: Some(*known_ms),
                    running: None,
                });
            }
            let mut guest = guest.clone();
            if !guest.state.is_off() {
                guest.state = State::Unknown;
                guest.word = "listed".to_owned();
            }
            inventory.guests.push(guest);
        }
        Some(inventory.bounded())
    }

    /// Returns all guests. Rootless containers and unmanaged QEMU processes come last, so that they
    /// are dropped first if the inventory is too large. Any local user can create them.
    fn guests_by_priority(&self) -> Vec<&Guest> {
        let listed = self.sources.values().flat_map(|state| &state.guests);
        let (mut qemu_processes, mut guests): (Vec<&Guest>, Vec<&Guest>) =
            listed.partition(|guest| guest.engine == Engine::Qemu);

        // A QEMU process that another engine lists is that engine's guest.
        let machines: BTreeSet<u64> = guests.iter().filter_map(|guest| guest.machine).collect();
        qemu_processes.retain(|qemu| qemu.machine.is_none_or(|id| !machines.contains(&id)));

        // A container that its unit has removed is shown as stopped, once its engine has answered.
        let keys: BTreeSet<_> = guests.iter().map(|guest| (guest.engine, guest.key())).collect();
        for container in self.units() {
            if let Some(state) = self.sources.get(&container.source())
                && state.confirmed_ms.is_some()
                && !keys.contains(&(container.engine, container.key()))
            {
                guests.push(container);
            }
        }

        guests.sort_by_key(|guest| guest.user.is_some());
        guests.extend(qemu_processes);
        guests
    }

    /// Replaces the entries of the units whose containers are among an engine's `guests`.
    fn remember_units(&mut self, source: Source, guests: &[Guest]) {
        let units: BTreeSet<&str> = guests.iter().filter_map(Guest::unit).collect();
        let keys: BTreeSet<&str> = guests.iter().map(Guest::key).collect();
        self.units.retain(|_, old| {
            let is_listed =
                keys.contains(old.key()) || old.unit().is_some_and(|unit| units.contains(unit));
            old.source() != source || !is_listed
        });
        let capacity =
            UNITS_MAX.saturating_sub(self.units().filter(|guest| guest.source() == source).count());
        for guest in guests.iter().filter(|guest| guest.unit().is_some()).take(capacity) {
            let Guest { engine, name, kind, .. } = guest;
            let stopped = Guest {
                user: guest.user,
                image: guest.image.clone(),
                manager: guest.manager.clone(),
                ..Guest::new(*engine, name, name, *kind, State::Stopped, "removed by its unit")
            };
            self.units.insert(guest.full_key(), stopped);
        }
    }
}

fn with_network(networks: &BTreeMap<GuestKey, Network>, guest: &Guest) -> Guest {
    let mut guest = guest.clone();
    if !guest.state.is_off()
        && let Some(Network { addresses, macs }) = networks.get(&guest.full_key()).cloned()
    {
        guest.addresses.extend(addresses);
        guest.macs.extend(macs);
    }
    guest
}
