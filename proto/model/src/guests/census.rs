//! What the engines of this node have told, put together.
//!
//! An engine that stops answering keeps its last list, with the time at which that was last true. So guests do not
//! vanish when somebody needs them most.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use peerage_types::codec;
use serde::{Deserialize, Serialize};

use super::engine::{Engine, Health, Source, SourceStatus};
use super::guest::{Guest, GuestKey, State};
use super::inventory::{GUESTS_MAX, Inventory, SOURCES_MAX};

/// How many containers of units are remembered, of each source.
const UNITS_MAX: usize = 500;

/// How large the guests of an inventory may be together, in bytes. With their loads they fit into one frame.
const GUESTS_BYTES_MAX: usize = 1024 * 1024;

const TOO_MANY: &str =
    "this node has more guests than it can list, and some of this engine are left out";

/// What the task of one engine tells.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Report {
    /// These are all its guests.
    Listed {
        /// The guests.
        guests: Vec<Guest>,
        /// Whether the list took long.
        is_slow: bool,
    },
    /// The last report still holds.
    Unchanged,
    /// It gives no list.
    Trouble {
        /// How it answers.
        health: Health,
        /// What is wrong, and what to do.
        why: String,
    },
}

/// The addresses of a guest as the host sees them, for engines that tell none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Network {
    /// Its IP addresses.
    pub addresses: Vec<IpAddr>,
    /// Its MAC addresses.
    pub macs: Vec<String>,
}

/// The guests of this node.
#[derive(Debug, Default)]
pub struct Census {
    sources: BTreeMap<Source, Known>,
    /// The containers that units of systemd run, each as it is shown while its unit is stopped. Most such units remove
    /// their container when they stop, and it could not be started again without this.
    units: BTreeMap<GuestKey, Guest>,
    /// The guests from before the agent started, each with the time at which it was last true. They stand in for the
    /// list of an engine that is in trouble from the start.
    earlier: Vec<(Guest, u64)>,
}

#[derive(Debug)]
struct Known {
    status: SourceStatus,
    guests: Vec<Guest>,
    /// When `guests` were last known to be true.
    true_ms: Option<u64>,
}

impl Census {
    /// A census that has heard nothing, with the [`units`](Self::units) of an earlier one, and its
    /// [`last_known`](Inventory::last_known) guests.
    pub fn new(units: Vec<Guest>, earlier: Vec<(Guest, u64)>) -> Self {
        let units = units.into_iter().map(|guest| (guest.full_key(), guest)).collect();
        Self { sources: BTreeMap::new(), units, earlier }
    }

    /// Takes in what a source tells. Answers with whether the inventory may be another now.
    pub fn hear(&mut self, source: Source, report: Report, now_ms: u64) -> bool {
        let status =
            |health, why| SourceStatus { source, health, why, known_ms: None, running: None };
        if self.sources.len() >= SOURCES_MAX && !self.sources.contains_key(&source) {
            return false;
        }
        let earlier = self
            .earlier
            .extract_if(.., |(guest, _)| report != Report::Unchanged && guest.source() == source);
        let (earlier, times): (Vec<Guest>, Vec<u64>) = earlier.unzip();
        match report {
            Report::Listed { mut guests, is_slow } => {
                let status = match is_slow {
                    true => status(Health::Slow, "its list takes long".to_owned()),
                    false => status(Health::Ok, String::new()),
                };
                // One more than are shown tells that some are left out.
                guests.truncate(GUESTS_MAX + 1);
                let own =
                    |guest| Guest { engine: source.engine, user: source.user, ..guest }.bounded();
                let guests: Vec<Guest> = guests.into_iter().map(own).collect();
                self.remember_units(source, &guests);
                self.sources.insert(source, Known { status, guests, true_ms: Some(now_ms) });
            }
            Report::Unchanged => {
                let is_true = |known: &&mut Known| known.status.known_ms.is_none();
                if let Some(known) = self.sources.get_mut(&source).filter(is_true) {
                    known.true_ms = known.true_ms.map(|_| now_ms);
                }
                return false;
            }
            Report::Trouble { health, why } => {
                let before = self.sources.remove(&source);

                let (guests, true_ms) =
                    before.map_or((earlier, times.first().copied()), |it| (it.guests, it.true_ms));
                let status = SourceStatus { known_ms: true_ms, ..status(health, why) };
                self.sources.insert(source, Known { status, guests, true_ms });
            }
        }
        true
    }

    /// Notes how many guests run of each source that cannot be asked.
    pub fn count_unasked(&mut self, running: impl Fn(Source) -> Option<u32>) {
        for Known { status, .. } in self.sources.values_mut() {
            status.running = running(status.source).filter(|_| status.health.is_unasked());
        }
    }

    /// Forgets an engine that is not installed any more, or whose user has signed out.
    pub fn forget(&mut self, source: Source) {
        self.sources.remove(&source);
    }

    /// The containers that units of systemd run.
    pub fn units(&self) -> impl Iterator<Item = &Guest> {
        self.units.values()
    }

    /// Forgets the container of a unit that does not exist any more.
    pub fn forget_unit(&mut self, key: &GuestKey) {
        self.units.remove(key);
    }

    /// The inventory, without what is known of the host itself.
    pub fn inventory(&self, networks: &BTreeMap<GuestKey, Network>) -> Inventory {
        let listed = self.sources.values().flat_map(|known| &known.guests);
        let (bare, others): (Vec<&Guest>, Vec<&Guest>) =
            listed.partition(|guest| guest.engine == Engine::Qemu);
        let claimed: BTreeSet<u64> = others.iter().filter_map(|guest| guest.machine).collect();
        let bare = bare.into_iter().filter(|it| it.machine.is_none_or(|it| !claimed.contains(&it)));
        let keys: BTreeSet<_> = others.iter().map(|guest| (guest.engine, guest.key())).collect();
        let is_missing = |guest: &&Guest| {
            let has_listed =
                self.sources.get(&guest.source()).is_some_and(|it| it.true_ms.is_some());
            has_listed && !keys.contains(&(guest.engine, guest.key()))
        };
        let with_network = |guest: &Guest| {
            let mut guest = guest.clone();
            let seen = networks.get(&guest.full_key()).filter(|_| !guest.state.is_off());
            if let Some(Network { addresses, macs }) = seen.cloned() {
                guest.addresses.extend(addresses);
                guest.macs.extend(macs);
            }
            guest
        };
        // Any user can make rootless containers and start a QEMU, so these are the first to be left out.
        let mut all: Vec<&Guest> =
            others.iter().copied().chain(self.units().filter(is_missing)).collect();
        all.sort_by_key(|guest| guest.user.is_some());
        let (mut guests, mut bytes, mut cut) = (Vec::new(), 0, BTreeSet::new());
        for guest in all.into_iter().chain(bare).map(with_network) {
            bytes += codec::encode(&guest).len();
            if guests.len() < GUESTS_MAX && bytes <= GUESTS_BYTES_MAX {
                guests.push(guest);
            } else {
                cut.insert(guest.source());
            }
        }
        let status = |Known { status, .. }: &Known| match cut.contains(&status.source) {
            true => {
                SourceStatus { health: Health::Failed, why: TOO_MANY.to_owned(), ..status.clone() }
            }
            false => status.clone(),
        };
        Inventory {
            guests,
            sources: self.sources.values().map(status).collect(),
            ..Inventory::default()
        }
        .bounded()
    }

    fn remember_units(&mut self, source: Source, guests: &[Guest]) {
        let units: BTreeSet<&str> = guests.iter().filter_map(Guest::unit).collect();
        let keys: BTreeSet<&str> = guests.iter().map(Guest::key).collect();
        self.units.retain(|_, old| {
            let is_listed =
                keys.contains(old.key()) || old.unit().is_some_and(|it| units.contains(it));
            old.source() != source || !is_listed
        });
        let room =
            UNITS_MAX.saturating_sub(self.units().filter(|it| it.source() == source).count());
        for guest in guests.iter().filter(|guest| guest.unit().is_some()).take(room) {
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
