//! One migration in the tracker: whether it needs an operator, and how the API describes it.
//!
//! Each of the two nodes stores its own phase in a *record* on disk. After an interruption, they
//! *settle* the migration: they exchange their phases, and finish or undo it.

use peerage_api::guests::migration::Migration;
use peerage_cluster::roster::Roster;
use peerage_guest::vm::{MigrationPhase, MigrationState};
use peerage_types::id::NodeId;

/// A migration of which this node has a record.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) state: MigrationState,
    /// Whether this agent is still running the migration. If not, the migration was interrupted.
    pub(super) has_session: bool,
    pub(super) contact: Contact,
}

/// The result of the last attempt to ask the other node for its phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Contact {
    NotTried,
    /// The other node has not reported, for this reason.
    Failed(String),
    /// The other node has no record of the migration.
    NoRecord,
    Phase(MigrationPhase),
}

impl Entry {
    /// Returns whether both nodes own the VM, which only an operator's decision can cause.
    pub(super) fn is_conflict(&self) -> bool {
        self.state.phase.is_owner()
            && matches!(self.contact, Contact::Phase(peer) if peer.is_owner())
    }

    /// Returns whether an attempt to settle the migration has left the VM locked or in conflict.
    pub(super) fn is_in_doubt(&self) -> bool {
        !self.has_session
            && self.contact != Contact::NotTried
            && (self.state.phase.locks_vm() || self.is_conflict())
    }

    /// Returns whether an operator must decide, because the nodes cannot: both own the VM, the
    /// other node is silent or has lost its record, or a step of this node keeps failing.
    pub(super) fn is_resolvable(&self) -> bool {
        if self.has_session {
            return false;
        }
        if self.is_conflict() {
            return true;
        }
        match self.state.phase {
            // In these phases, this node cannot go on until it knows the other node's phase.
            MigrationPhase::Ready | MigrationPhase::Released => {
                matches!(self.contact, Contact::Failed(_) | Contact::NoRecord)
            }
            phase => phase.locks_vm() && self.state.problem.is_some(),
        }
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
            Contact::Failed(why) => clauses.push(why.clone()),
            Contact::NoRecord if self.is_resolvable() => {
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
