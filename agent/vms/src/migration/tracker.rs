//! What this agent knows of its host's migrations, for the list of guests, the health warning and
//! the consoles. It is an in-memory copy of the records that the helper's workers keep on disk.
//!
//! A running migration has a *session*, which relays between the two nodes' workers. One without a
//! session was interrupted, and the *settlement* finishes or undoes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::{MigrationId, MigrationPhase, MigrationState, VmId};
use peerage_guests::MigrationSummary;
use peerage_inventory::{IN_DOUBT_STATUS, MIGRATING_STATUS, Phase};
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::entry::{Contact, Entry};
use crate::affinity::GuestTraits;

/// How long the consoles of a migrated VM are redirected to its new node.
const DEPARTURE_LIFETIME: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct Tracker {
    pub(super) entries: watch::Sender<BTreeMap<MigrationId, Entry>>,
    departures: watch::Sender<BTreeMap<VmId, Departure>>,
    /// Wakes the task that settles interrupted migrations.
    pub(super) wake: Notify,
    /// Each [`ArrivalGuard`] holds a clone, so the reference count shows whether any exists.
    arrivals: Arc<()>,
    /// The incoming guests that have passed the affinity rules.
    pub(super) admitted: watch::Sender<Vec<std::sync::Weak<GuestTraits>>>,
}

/// Makes the node count as migrating while an incoming migration has no entry yet.
pub(super) struct ArrivalGuard {
    _reference: Arc<()>,
}

/// Where and when this node has released a VM, which means handed its ownership to the target.
struct Departure {
    target: NodeId,
    released_at: Instant,
}

impl Departure {
    fn is_recent(&self) -> bool {
        self.released_at.elapsed() < DEPARTURE_LIFETIME
    }
}

/// The worker that has reported the state of a migration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reporter {
    /// The worker that runs the migration, in a session of this agent.
    Session,
    /// A worker that lists or settles migrations.
    Settlement,
}

impl Tracker {
    pub(super) fn begin_arrival(&self) -> ArrivalGuard {
        ArrivalGuard { _reference: self.arrivals.clone() }
    }

    /// Stores the state that a worker has reported.
    pub(super) fn update(&self, state: MigrationState, reporter: Reporter) {
        self.update_departures(&state);

        let has_session = reporter == Reporter::Session;
        self.entries.send_modify(|entries| match entries.get_mut(&state.id) {
            // The session's own events are newer than what another worker has read.
            Some(entry) if entry.has_session && reporter == Reporter::Settlement => {}
            Some(entry) => {
                entry.state = state;
                entry.has_session = has_session;
            }
            None => {
                let entry = Entry { state, has_session, contact: Contact::NotTried };
                entries.insert(entry.state.id.clone(), entry);
            }
        });
    }

    /// Remembers where a released VM has gone, until that expires or this node owns the VM again.
    fn update_departures(&self, state: &MigrationState) {
        self.departures.send_modify(|departures| {
            departures.retain(|_, departure| departure.is_recent());
            if state.phase.is_owner() {
                departures.remove(&state.vm);
            }
            if state.phase == MigrationPhase::Released
                && let Ok(target) = state.peer.parse::<NodeId>()
            {
                let departure = Departure { target, released_at: Instant::now() };
                departures.insert(state.vm.clone(), departure);
            }
        });
    }

    /// Changes the entry of a migration, if there is one.
    pub(super) fn modify(&self, id: &MigrationId, change: impl FnOnce(&mut Entry)) {
        self.entries.send_if_modified(|entries| {
            let Some(entry) = entries.get_mut(id) else { return false };
            change(entry);
            true
        });
    }

    pub(super) fn remove(&self, id: &MigrationId) {
        self.entries.send_modify(|entries| {
            entries.remove(id);
        });
    }

    /// Returns the migrations that only the settlement can finish.
    pub(super) fn interrupted(&self) -> Vec<Entry> {
        self.entries.borrow().values().filter(|entry| !entry.has_session).cloned().collect()
    }

    /// Returns the node to which a VM was just released.
    pub(super) fn departure(&self, vm: &VmId) -> Option<NodeId> {
        let departures = self.departures.borrow();
        let departure = departures.get(vm)?;
        if departure.is_recent() { Some(departure.target) } else { None }
    }

    pub(super) fn is_migrating(&self) -> bool {
        let has_arrivals = Arc::strong_count(&self.arrivals) > 1;
        has_arrivals || !self.summary().statuses.is_empty()
    }

    /// Returns the status to show for each migrating VM. A migration is *in doubt* if an attempt to
    /// settle it has left the VM locked, or owned by both nodes.
    pub(super) fn summary(&self) -> MigrationSummary {
        let entries = self.entries.borrow();
        let mut statuses = BTreeMap::new();
        for entry in entries.values() {
            if entry.is_in_doubt() {
                statuses.insert(entry.state.vm.to_string(), IN_DOUBT_STATUS);
            } else if entry.state.phase.locks_vm() {
                statuses.insert(entry.state.vm.to_string(), MIGRATING_STATUS);
            }
        }
        MigrationSummary { statuses, is_in_doubt: entries.values().any(Entry::is_in_doubt) }
    }
}

/// Refuses a target whose drain has begun and has not been undone, because its operator may reboot
/// it at any time.
pub(super) fn check_not_drained(membership: &Membership, target: &NodeId) -> Result<(), ApiError> {
    let name = membership.roster().name_of(target);
    let message = match membership.labels().maintenance(target).map(|maintenance| maintenance.phase)
    {
        Some(Phase::Incomplete) => format!(
            "{name} is in maintenance: run `peerage node resume {name}`, with --mark-only if a \
             guest cannot start, or choose another node"
        ),
        Some(Phase::Draining | Phase::Drained) => format!(
            "{name} is in maintenance: run `peerage node resume {name}`, or choose another node"
        ),
        _ => return Ok(()),
    };
    Err(ApiError::new(ErrorCode::Refused, message))
}
