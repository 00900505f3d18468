//! The history of this node's guests, published as node events and on each guest's page.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerage_model::guests::{
    Detail, Guest, GuestKey, HISTORY_MAX, Health, Inventory, Load, Moment, SAMPLES_MAX,
};
use peerage_node::feed::Happening;
use peerage_node::node::Node;
use peerage_types::allowance::{Allowance, Bucket};
use serde_json::json;

/// Maximum number of history entries, across all guests.
const MOMENTS_MAX: usize = 1000;

/// Rate limit for state changes that become node events. A crash-looping container must not
/// displace all other events.
const EVENTS: Allowance = Allowance { per_second: 0.1, burst: 100.0 };

/// The history of the guests. Cheap to clone.
#[derive(Clone)]
pub(super) struct History {
    pub(super) node: Arc<Node>,
    past: Arc<Mutex<Past>>,
}

struct Past {
    moments: VecDeque<(GuestKey, Moment)>,
    samples: BTreeMap<GuestKey, VecDeque<Load>>,
    events: Bucket,
}

impl History {
    pub(super) fn new(node: Arc<Node>) -> Self {
        let events = Bucket::full(EVENTS, node.now().mono);
        let past = Past { moments: VecDeque::new(), samples: BTreeMap::new(), events };
        Self { node, past: Arc::new(Mutex::new(past)) }
    }

    pub(super) fn detail(&self, guest: &GuestKey) -> Detail {
        let past = self.past();
        let its = past.moments.iter().rev().filter(|(key, _)| key == guest);
        Detail {
            samples: past
                .samples
                .get(guest)
                .map(|all| all.iter().copied().collect())
                .unwrap_or_default(),
            history: its.map(|(_, moment)| moment.clone()).take(HISTORY_MAX).collect(),
        }
    }

    /// Adds a load sample for each running guest, and drops the samples of the others.
    pub(super) fn add_loads(&self, inventory: &Inventory, loads: &[Load]) {
        let mut past = self.past();
        let mut before = std::mem::take(&mut past.samples);
        for (guest, load) in
            inventory.guests.iter().zip(loads).filter(|(_, load)| **load != Load::default())
        {
            let mut samples = before.remove(&guest.full_key()).unwrap_or_default();
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back(*load);
            past.samples.insert(guest.full_key(), samples);
        }
    }

    /// Records the guests that appeared, changed state or disappeared. An engine's first listing is
    /// not a change.
    pub(super) fn tell_changes(&self, before: &Inventory, now: &Inventory) {
        for guest in &now.guests {
            let was_listed = before
                .status(guest.source())
                .is_some_and(|it| it.health == Health::Ok || it.known_ms.is_some());
            let words = match before.guest(&guest.full_key()) {
                Some(was) if was.state != guest.state => {
                    format!("was {}, and is {}", was.state, guest.state_in_words())
                }
                Some(was) if was.pid.is_some() && guest.pid.is_some() && was.pid != guest.pid => {
                    "has restarted".to_owned()
                }
                None if was_listed => format!("is new, and {}", guest.state),
                _ => continue,
            };
            self.tell_change(guest, guest.state.word(), &words);
        }
        for guest in before.guests.iter().filter(|guest| now.guest(&guest.full_key()).is_none()) {
            self.tell_change(guest, "gone", "is gone");
        }
    }

    /// Records a step of a power operation: `asked`, `accepted`, `done` or `failed`.
    pub(super) fn tell_step(&self, guest: &Guest, operation: &str, step: &str, words: &str) {
        let mut happening = self.note("guest-power", guest, words);
        (happening.data["operation"], happening.data["step"]) = (json!(operation), json!(step));
        self.node.happenings().tell(happening, self.node.now().wall_ms);
    }

    /// Returns the guest's name as `NODE/ENGINE:NAME`.
    pub(super) fn name_of(&self, guest: &Guest) -> String {
        format!("{}/{}:{}", self.node.name(), guest.engine, guest.name)
    }

    fn tell_change(&self, guest: &Guest, state: &str, words: &str) {
        let (mut happening, now) =
            (self.note("guest", guest, &format!("it {words}")), self.node.now());
        happening.message = format!("{} {words}", self.name_of(guest));
        happening.data["state"] = json!(state);
        let mut past = self.past();
        past.events.refill(EVENTS, now.mono);
        if past.events.take() {
            self.node.happenings().tell(happening, now.wall_ms);
        }
    }

    /// Adds a history entry and returns its event.
    fn note(&self, kind: &'static str, guest: &Guest, words: &str) -> Happening {
        let mut past = self.past();
        if past.moments.len() == MOMENTS_MAX {
            past.moments.pop_front();
        }
        past.moments.push_back((
            guest.full_key(),
            Moment { at_ms: self.node.now().wall_ms, message: words.to_owned() },
        ));
        let data = json!({"id": self.node.id(), "engine": guest.engine, "key": guest.key()});
        Happening {
            data,
            ..Happening::here(kind, &self.node.name(), format!("{}: {words}", self.name_of(guest)))
        }
    }

    fn past(&self) -> MutexGuard<'_, Past> {
        self.past.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
