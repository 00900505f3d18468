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
    departures: watch::Sender<BTreeMap<VmId, (NodeId, Instant)>>,
    /// Wakes the task that settles interrupted migrations.
    pub(super) wake: Notify,
    /// Each incoming migration holds a clone until it has an entry.
    pub(super) arrivals: Arc<()>,
}

#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) state: MigrationState,
    /// Whether this agent is connected to its worker.
    pub(super) has_session: bool,
    /// The other node's last report, or why there is none. `None` before the first attempt.
    pub(super) contact: Option<Result<Option<MigrationPhase>, String>>,
}

impl Tracker {
    pub(super) fn update(&self, state: MigrationState, has_session: bool) {
        let peer = state.peer.parse().ok().filter(|_| state.phase == MigrationPhase::Released);
        self.departures.send_modify(|all| {
            all.retain(|vm, (_, at)| {
                at.elapsed() < DEPARTURE_LIFETIME && !(*vm == state.vm && state.phase.is_owner())
            });
            all.extend(peer.map(|peer| (state.vm.clone(), (peer, Instant::now()))));
        });
        self.entries.send_modify(|all| match all.get_mut(&state.id) {
            // The session's own events are newer than what another worker has read.
            Some(entry) if entry.has_session && !has_session => {}
            Some(entry) => (entry.state, entry.has_session) = (state, has_session),
            None => drop(all.insert(state.id.clone(), Entry { state, has_session, contact: None })),
        });
    }

    pub(super) fn modify(&self, id: &MigrationId, change: impl FnOnce(&mut Entry)) {
        self.entries.send_if_modified(|all| all.get_mut(id).map(change).is_some());
    }

    pub(super) fn remove(&self, id: &MigrationId) {
        self.entries.send_modify(|all| drop(all.remove(id)));
    }

    /// Returns the migrations that only the settlement can finish.
    pub(super) fn interrupted(&self) -> Vec<Entry> {
        self.entries.borrow().values().filter(|it| !it.has_session).cloned().collect()
    }

    /// Returns the node to which a VM was just released.
    pub(super) fn departure(&self, vm: &VmId) -> Option<NodeId> {
        self.departures
            .borrow()
            .get(vm)
            .filter(|(_, at)| at.elapsed() < DEPARTURE_LIFETIME)
            .map(|it| it.0)
    }

    pub(super) fn is_migrating(&self) -> bool {
        Arc::strong_count(&self.arrivals) > 1 || !self.summary().statuses.is_empty()
    }

    pub(super) fn summary(&self) -> MigrationSummary {
        let entries = self.entries.borrow();
        let status = |entry: &Entry| match entry.is_in_doubt() {
            true => Some(IN_DOUBT_STATUS),
            false => entry.state.phase.locks_vm().then_some(MIGRATING_STATUS),
        };
        MigrationSummary {
            statuses: entries
                .values()
                .filter_map(|it| Some((it.state.vm.to_string(), status(it)?)))
                .collect(),
            is_in_doubt: entries.values().any(Entry::is_in_doubt),
        }
    }
}

/// Refuses a target that is drained or being drained, because its operator may reboot it at any time.
pub(super) fn check_not_drained(membership: &Membership, target: &NodeId) -> Result<(), String> {
    let name = membership.roster().name_of(target);
    match membership.marks().maintenance(target).map(|it| it.phase) {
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

    pub(super) fn is_in_doubt(&self) -> bool {
        !self.has_session
            && self.contact.is_some()
            && (self.state.phase.locks_vm() || self.is_conflict())
    }

    /// Returns whether the nodes cannot end the doubt: the other is silent or has lost its record, or a
    /// step of this one keeps failing.
    pub(super) fn is_resolvable(&self) -> bool {
        let is_waiting =
            matches!(self.state.phase, MigrationPhase::Ready | MigrationPhase::Released);
        let is_stuck = self.state.problem.is_some() && self.state.phase.locks_vm() && !is_waiting;
        !self.has_session
            && (self.is_conflict()
                || is_stuck
                || is_waiting && matches!(self.contact, Some(Err(_) | Ok(None))))
    }

    pub(super) fn to_api(&self, roster: &Roster, me: NodeId) -> Migration {
        use MigrationPhase as Phase;
        let MigrationState { id, vm, name, peer, phase, problem, .. } = self.state.clone();
        let node = roster.name_of(&me);
        let peer = peer.parse().map_or(peer, |it| roster.name_of(&it));
        let status = match phase {
            _ if self.is_conflict() => format!(
                "both {node} and {peer} own the VM, since an operator has decided for one: stop one copy at once, and remove it with --keep-disks"
            ),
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
        };
        let contact = match &self.contact {
            Some(Err(why)) => Some(why.clone()),
            Some(Ok(None)) if self.is_resolvable() => {
                Some(format!("{peer} has no record of this migration"))
            }
            _ => None,
        };
        Migration {
            message: Vec::from_iter([status].into_iter().chain(problem).chain(contact)).join("; "),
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
