//! Invariant checks during a run, on the agents' observable state and on the disks of killed
//! agents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_cluster::roster::{MembershipState, Roster};
use peerage_crdt::SignedChange;
use peerage_node::membership::Membership;
use peerage_tests::sim::invariant::{Invariant, InvariantViolation, ensure_invariant};
use peerage_types::id::NodeId;

use super::AgentSimulation;
use crate::host::SimCommand;

/// Maximum time for which a member is allowed to stay connected to a removed node, in milliseconds.
/// The member needs the connection briefly to notify that node of its removal.
const DISCONNECT_MAX_MS: u64 = 5_000;

/// What earlier invariant checks have observed on one host, kept so that later checks can detect
/// regressions.
#[derive(Debug, Default)]
pub(super) struct HostObservations {
    /// The nodes that the host has seen as removed.
    removed: BTreeSet<NodeId>,
    /// Start time of each of the host's connections to a removed node.
    connected_ms: BTreeMap<NodeId, u64>,
}

impl HostObservations {
    /// Clears the observations, after the host has lost its state.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }
}

impl AgentSimulation<'_> {
    /// Checks the invariants on every running member.
    pub(super) fn check_invariants(&mut self) -> Result<(), InvariantViolation> {
        for host in self.member_hosts() {
            if let Some(membership) = self.membership(host) {
                self.check_member_invariants(host, &membership)?;
            }
        }
        self.check_command_timeouts()
    }

    fn check_member_invariants(
        &mut self,
        host: usize,
        membership: &Membership,
    ) -> Result<(), InvariantViolation> {
        let roster = membership.roster();
        check_unique_names(host, &roster)?;
        let now_ms = self.now_ms();
        let removed = |id: &NodeId| {
            let standing = roster.member(id).map(|member| &member.standing);
            matches!(standing, Some(MembershipState::Removed(_)))
        };
        let seen = &mut self.states[host].observations;
        let back = seen.removed.iter().find(|id| !removed(id));
        ensure_invariant(Invariant::RemovedStaysRemoved, back.is_none(), || {
            format!("h{host} knew that {back:?} is removed, and no longer does")
        })?;
        let all: Vec<NodeId> = roster.all().map(|member| member.id).collect();
        seen.removed.extend(all.iter().filter(|id| removed(id)));
        let connected: BTreeSet<_> =
            seen.removed.iter().filter(|id| membership.mesh.is_connected(**id)).copied().collect();
        seen.connected_ms.retain(|id, _| connected.contains(id));
        for id in connected {
            let since_ms = *seen.connected_ms.entry(id).or_insert(now_ms);
            ensure_invariant(
                Invariant::RemovedStaysRemoved,
                now_ms - since_ms <= DISCONNECT_MAX_MS,
                || format!("h{host} goes on talking with {id:?}, which it knows to be removed"),
            )?;
        }
        let uninvited = all.iter().find(|id| !self.ledger.invited.contains(id));
        ensure_invariant(Invariant::OnlyInvitedNodes, uninvited.is_none(), || {
            format!("h{host} has {uninvited:?} in its roster, whom nobody invited")
        })
    }

    /// Checks that no pending command has exceeded the time limit for its kind.
    fn check_command_timeouts(&self) -> Result<(), InvariantViolation> {
        for (number, pending) in &self.pending {
            let waited_ms = self.now_ms() - pending.sent_ms;
            let bound_ms = match pending.command {
                SimCommand::Join { .. } => 180_000,
                // A rename gets a longer limit because it waits for any join in progress, which in
                // turn waits for other nodes.
                SimCommand::Rename { .. } => 60_000,
                SimCommand::Leave | SimCommand::Stop | SimCommand::Remove { .. } => 20_000,
                _ => 10_000,
            };
            let Some(_) = waited_ms.checked_sub(bound_ms) else { continue };
            let host = pending.host;
            ensure_invariant(Invariant::RequestsComplete, false, || {
                format!(
                    "h{host} has not answered {number} in {waited_ms} ms: {:?}",
                    pending.command
                )
            })?;
        }
        Ok(())
    }

    /// Checks that all writes acknowledged by the host's agent are on its disk.
    pub(super) fn check_acked_writes_on_disk(&self, host: usize) -> Result<(), InvariantViolation> {
        let image = self.hosts[host].disk.stored_state();
        if !image.meta.contains_key("datacenter") {
            return Ok(());
        }
        let changes =
            image.changes.iter().filter_map(|b| SignedChange::decode_trusted(b.clone()).ok());
        let stored: BTreeSet<String> = changes.map(|change| change.stamp().to_string()).collect();
        let writes = self.ledger.writes.iter().filter(|write| write.host == host);
        for write in writes.filter(|write| !self.ledger.may_have_lost(host, write.at_ms)) {
            ensure_invariant(
                Invariant::AcknowledgedMeansKept,
                stored.contains(&write.stamp),
                || format!("h{host} acknowledged {write:?}, and it is not on its disk"),
            )?;
        }
        Ok(())
    }

    pub(super) fn membership(&self, host: usize) -> Option<Arc<Membership>> {
        self.hosts[host].node()?.membership()
    }
}

/// Checks that member names are unique. If several members asked for the same name, the one that
/// asked first must have it without a suffix. `roster::precedence` defines and tests that order.
fn check_unique_names(host: usize, roster: &Roster) -> Result<(), InvariantViolation> {
    let mut shown = BTreeSet::new();
    let twice = roster.current().find(|member| !shown.insert(&member.name));
    ensure_invariant(Invariant::NamesAreUnique, twice.is_none(), || {
        format!("h{host} shows two members as {:?}", twice.map(|member| &member.name))
    })?;
    let mut earliest = BTreeMap::new();
    for member in roster.current() {
        let claim = (member.claim, member.id, &member.name);
        let first = earliest.entry(&member.given_name).or_insert(claim);
        if (claim.0, claim.1) < (first.0, first.1) {
            *first = claim;
        }
    }
    let wrong = earliest.iter().find(|(given, (_, _, shown))| *given != shown);
    ensure_invariant(Invariant::NamesAreUnique, wrong.is_none(), || {
        format!("h{host} does not leave a name to the earliest claim: {wrong:?}")
    })
}
