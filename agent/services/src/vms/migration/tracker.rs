//! What this agent knows of its host's migrations, for the list of guests, the health warning and
//! the consoles. The workers' records are the source of it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::migration::Migration;
use peerage_cluster::roster::Roster;
use peerage_guest::vm::{MigrationId, MigrationPhase, MigrationState, VmId};
use peerage_model::guests::{IN_DOUBT_STATUS, MIGRATING_STATUS, Phase};
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::guests::MigrationSummary;

/// How long the consoles of a migrated VM are redirected to its new node.
const DEPARTURE_LIFETIME: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(in crate::vms) struct Tracker {
    pub(super) entries: watch::Sender<BTreeMap<MigrationId, Entry>>,
    departures: watch::Sender<BTreeMap<VmId, Departure>>,
    /// Wakes the task that settles interrupted migrations.
    pub(super) wake: Notify,
    /// Each incoming migration holds a clone until it has an entry.
    pub(super) arrivals: Arc<()>,
}

/// Where and when this node has released a VM.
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

/// A migration of which this node has a record.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) state: MigrationState,
    /// Whether this agent is connected to the migration's worker.
    pub(super) has_session: bool,
    /// The other node's last report, or why there is none. `None` before the first attempt.
    pub(super) contact: Option<Result<Option<MigrationPhase>, String>>,
}

impl Tracker {
    /// Stores the state that a worker has reported.
    pub(super) fn update(&self, state: MigrationState, reporter: Reporter) {
        self.update_departures(&state);

        let has_session = reporter == Reporter::Session;
        self.entries.send_modify(|entries| match entries.get_mut(&state.id) {
            // The session's own events are newer than what another worker has read.
            Some(entry) if entry.has_session && !has_session => {}
            Some(entry) => {
                entry.state = state;
                entry.has_session = has_session;
            }
            None => {
                entries.insert(state.id.clone(), Entry { state, has_session, contact: None });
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

/// Refuses a target that is drained or being drained, because its operator may reboot it at any
/// time.
pub(super) fn check_not_drained(membership: &Membership, target: &NodeId) -> Result<(), String> {
    let name = membership.roster().name_of(target);
    match membership.marks().maintenance(target).map(|maintenance| maintenance.phase) {
        Some(Phase::Draining | Phase::Drained) => Err(format!(
            "{name} is in maintenance: run `peerage node resume {name}`, or choose another node"
        )),
        _ => Ok(()),
    }
}

impl Entry {
    /// Returns whether both nodes own the VM, which only an operator's decision can cause.
    pub(super) fn is_conflict(&self) -> bool {
        self.state.phase.is_owner()
            && matches!(self.contact, Some(Ok(Some(peer))) if peer.is_owner())
    }

    /// Returns whether an attempt to settle the migration has left the VM locked or in conflict.
    pub(super) fn is_in_doubt(&self) -> bool {
        !self.has_session
            && self.contact.is_some()
            && (self.state.phase.locks_vm() || self.is_conflict())
    }

    /// Returns whether an operator must decide, because the nodes cannot: both own the VM, the
    /// other node is silent or has lost its record, or a step of this node keeps failing.
    pub(super) fn is_resolvable(&self) -> bool {
        let is_waiting =
            matches!(self.state.phase, MigrationPhase::Ready | MigrationPhase::Released);
        let is_stuck = self.state.problem.is_some() && self.state.phase.locks_vm() && !is_waiting;
        let lacks_peer_phase = matches!(self.contact, Some(Err(_) | Ok(None)));
        !self.has_session && (self.is_conflict() || is_stuck || (is_waiting && lacks_peer_phase))
    }

    /// Says where the migration stands, given the names of this node and of the other node.
    fn describe_phase(&self, node: &str, peer: &str) -> String {
        use MigrationPhase as Phase;

        if self.is_conflict() {
            return format!(
                "both {node} and {peer} own the VM, since an operator has decided for one: stop \
                 one copy at once, and remove it with --keep-disks"
            );
        }
        match self.state.phase {
            Phase::Sending => format!("{node} is sending the VM to {peer}"),
            Phase::Receiving => format!("{node} is receiving the VM from {peer}"),
            Phase::Ready => format!(
                "{node} has a complete copy, and waits for {peer} to release the VM or to keep it"
            ),
            Phase::Released => {
                format!("{node} has released the VM, and keeps its disks until {peer} confirms")
            }
            Phase::Aborting => format!("{node} keeps the VM, and has yet to resume it"),
            Phase::Activating => format!("{node} owns the VM, and has yet to take it over"),
            Phase::Aborted | Phase::Committed => {
                format!("{node} owns the VM, and waits for {peer} to delete its copy")
            }
            Phase::Deleting | Phase::Discarding => {
                format!("{peer} owns the VM, and {node} has yet to delete its copy")
            }
        }
    }

    pub(super) fn to_api(&self, roster: &Roster, me: NodeId) -> Migration {
        let MigrationState { id, vm, name, peer: peer_id, phase, problem, .. } = self.state.clone();
        let node = roster.name_of(&me);
        let peer = match peer_id.parse::<NodeId>() {
            Ok(peer_id) => roster.name_of(&peer_id),
            Err(_) => peer_id,
        };

        let mut clauses = vec![self.describe_phase(&node, &peer)];
        if let Some(problem) = problem {
            clauses.push(problem);
        }
        match &self.contact {
            Some(Err(why)) => clauses.push(why.clone()),
            Some(Ok(None)) if self.is_resolvable() => {
                clauses.push(format!("{peer} has no record of this migration"));
            }
            _ => {}
        }

        Migration {
            message: clauses.join("; "),
            in_doubt: self.is_in_doubt(),
            resolvable: self.is_resolvable(),
            node_id: me.to_string(),
            uuid: vm,
            id,
            node,
            peer,
            name,
            phase,
        }
    }
}
