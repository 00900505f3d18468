//! The history of this node's guests, published as node events and on each guest's page.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerage_guest::vm::health::VmProblem;
use peerage_inventory::{
    Detail, Guest, GuestKey, HISTORY_MAX, Health, Inventory, Load, Moment, SAMPLES_MAX,
};
use peerage_node::feed::FeedEvent;
use peerage_node::node::Node;
use peerage_types::token_bucket::{RateLimit, TokenBucket};
use serde_json::json;

/// Maximum number of history entries, across all guests.
const ENTRIES_MAX: usize = 1000;

/// Rate limit for state changes that become node events. A crash-looping container must not
/// displace all other events.
const EVENT_RATE_LIMIT: RateLimit = RateLimit { per_second: 0.1, burst: 100.0 };

/// The state in the event of a guest that is no longer listed.
const GONE: &str = "gone";

/// Why a running job makes a VM appear or disappear.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ChangeCause {
    /// It is recovered from another node.
    Recovery,
    /// It is removed.
    Removal,
}

/// Attributes a guest's changes to a [`ChangeCause`] until it is dropped.
pub struct CauseGuard {
    history: GuestHistory,
    guest: GuestKey,
}

impl Drop for CauseGuard {
    fn drop(&mut self) {
        self.history.lock_state().causes.remove(&self.guest);
    }
}

/// The history of the guests. Cheap to clone.
#[derive(Clone)]
pub(super) struct GuestHistory {
    pub(super) node: Arc<Node>,
    state: Arc<Mutex<GuestHistoryState>>,
}

struct GuestHistoryState {
    entries: VecDeque<(GuestKey, Moment)>,
    samples: BTreeMap<GuestKey, VecDeque<Load>>,
    causes: BTreeMap<GuestKey, ChangeCause>,
    events: TokenBucket,
}

impl GuestHistory {
    pub(super) fn new(node: Arc<Node>) -> Self {
        let events = TokenBucket::full(EVENT_RATE_LIMIT, node.now().mono);
        let state = GuestHistoryState {
            entries: VecDeque::new(),
            samples: BTreeMap::new(),
            causes: BTreeMap::new(),
            events,
        };
        Self { node, state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn guest_detail(&self, guest: &GuestKey) -> Detail {
        let state = self.lock_state();
        let samples = state.samples.get(guest).into_iter().flatten();
        let newest_first = state.entries.iter().rev().filter(|(key, _)| key == guest);
        Detail {
            samples: samples.copied().collect(),
            history: newest_first.map(|(_, moment)| moment.clone()).take(HISTORY_MAX).collect(),
        }
    }

    pub(super) fn expect_change(&self, guest: GuestKey, cause: ChangeCause) -> CauseGuard {
        self.lock_state().causes.insert(guest.clone(), cause);
        CauseGuard { history: self.clone(), guest }
    }

    fn cause(&self, guest: &Guest) -> Option<ChangeCause> {
        self.lock_state().causes.get(&guest.full_key()).copied()
    }

    pub(super) fn remove_guest(&self, guest: &GuestKey) {
        self.lock_state().entries.retain(|(key, _)| key != guest);
    }

    /// Adds a load sample for each running guest, and drops the samples of the others.
    pub(super) fn add_loads(&self, inventory: &Inventory, loads: &[Load]) {
        let mut state = self.lock_state();
        let mut before = std::mem::take(&mut state.samples);
        for (guest, load) in
            inventory.guests.iter().zip(loads).filter(|(_, load)| **load != Load::default())
        {
            let mut samples = before.remove(&guest.full_key()).unwrap_or_default();
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back(*load);
            state.samples.insert(guest.full_key(), samples);
        }
    }

    /// Records the guests that appeared, changed state or disappeared. An engine's first listing is
    /// not a change.
    pub(super) fn record_changes(&self, before: &Inventory, after: &Inventory) {
        for guest in &after.guests {
            let has_engine_listed_before = before
                .status(guest.source())
                .is_some_and(|status| status.health == Health::Ok || status.known_ms.is_some());
            let text = match before.guest(&guest.full_key()) {
                Some(previous)
                    if previous.state != guest.state
                        || previous.is_halted_by_error() != guest.is_halted_by_error() =>
                {
                    format!("changed from {} to {}", previous.state, guest.describe_state())
                }
                Some(Guest { pid: Some(old), .. }) if guest.pid.is_some_and(|pid| pid != *old) => {
                    "has restarted".to_owned()
                }
                None if guest.is_migrating() => "is arriving from another node".to_owned(),
                None if self.cause(guest) == Some(ChangeCause::Recovery) => {
                    format!("was recovered on this node, and is {}", guest.state)
                }
                None if has_engine_listed_before => format!("was created, and is {}", guest.state),
                _ => continue,
            };
            self.record_change(guest, guest.state.as_str(), &text);
        }
        for guest in before.guests.iter().filter(|guest| after.guest(&guest.full_key()).is_none()) {
            let text = if guest.is_migrating() {
                "is on another node now"
            } else if guest.is_manageable() && self.cause(guest) != Some(ChangeCause::Removal) {
                // Another node may have recovered it, which a host that has just returned cannot know.
                "is no longer on this node"
            } else {
                "no longer exists"
            };
            self.record_change(guest, GONE, text);
        }
    }

    /// Records a step of a power operation: `asked`, `accepted`, `done` or `failed`.
    pub(super) fn record_power_step(&self, guest: &Guest, operation: &str, step: &str, text: &str) {
        let mut event = self.add_entry("guest-power", guest, text);
        event.data["operation"] = json!(operation);
        event.data["step"] = json!(step);
        self.node.events().publish(event, self.node.now().wall_ms);
    }

    pub(super) fn record_problem(&self, guest: &Guest, problem: &VmProblem) {
        let mut event = self.add_entry("guest", guest, &problem.message);
        event.data["state"] = json!(guest.state);
        event.data["problem"] = json!(problem.kind);
        self.publish_within_limit(event);
    }

    pub(super) fn record_failover(&self, guest: &Guest, summary: &str) {
        let mut event = self.add_entry("guest", guest, summary);
        event.message = summary.to_owned();
        event.data["state"] = json!(guest.state);
        event.data["failover"] = json!(true);
        self.node.events().publish(event, self.node.now().wall_ms);
    }

    /// Returns the guest's name as `NODE/ENGINE:NAME`.
    pub(super) fn qualified_name(&self, guest: &Guest) -> String {
        format!("{}/{}:{}", self.node.name(), guest.engine, guest.name)
    }

    fn record_change(&self, guest: &Guest, state: &str, text: &str) {
        let mut event = self.add_entry("guest", guest, &format!("it {text}"));
        event.message = format!("{} {text}", self.qualified_name(guest));
        event.data["state"] = json!(state);
        if state != GONE && guest.is_halted_by_error() {
            event.data["halted"] = json!(true);
        }
        self.publish_within_limit(event);
    }

    fn publish_within_limit(&self, event: FeedEvent) {
        let now = self.node.now();
        let mut state = self.lock_state();
        state.events.refill(EVENT_RATE_LIMIT, now.mono);
        if state.events.take() {
            self.node.events().publish(event, now.wall_ms);
        }
    }

    pub(super) fn push(&self, guest: GuestKey, moment: Moment) {
        let mut state = self.lock_state();
        if state.entries.len() == ENTRIES_MAX {
            state.entries.pop_front();
        }
        state.entries.push_back((guest, moment));
    }

    /// Adds a history entry and returns its event.
    fn add_entry(&self, kind: &'static str, guest: &Guest, text: &str) -> FeedEvent {
        let moment = Moment { at_ms: self.node.now().wall_ms, message: text.to_owned() };
        self.push(guest.full_key(), moment);
        let data = json!({"id": self.node.id(), "engine": guest.engine, "key": guest.key()});
        let message = format!("{}: {text}", self.qualified_name(guest));
        FeedEvent { data, ..FeedEvent::local_observation(kind, &self.node.name(), message) }
    }

    fn lock_state(&self) -> MutexGuard<'_, GuestHistoryState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
