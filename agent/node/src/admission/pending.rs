//! Tracks admissions in progress, here and on other members. This enforces the use limit of
//! invitations and prevents two hosts with the same key from joining concurrently.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_cluster::admission::exchange::LISTED_MAX;
use peerage_types::id::{InviteId, NodeId};
use tokio::time::Instant;

use super::batch::AdmissionBatch;

/// How long a pending admission counts as a use of its invitation.
const PENDING_FOR: Duration = Duration::from_secs(30);

/// The admissions in progress, by invitation.
#[derive(Debug, Default)]
pub struct PendingAdmissions {
    /// The joiners of each invitation, with the time at which each stops counting as a use.
    invites: Mutex<BTreeMap<InviteId, BTreeMap<NodeId, Instant>>>,
    /// The joining nodes that this node is serving, each with its address and number of
    /// connections.
    served: Mutex<BTreeMap<NodeId, (SocketAddr, usize)>>,
    pub(super) batch: AdmissionBatch,
}

impl PendingAdmissions {
    /// Records a pending admission. Returns the other nodes that are pending with the same
    /// invitation.
    pub(super) fn record_pending_join(&self, invite: InviteId, joiner: NodeId) -> Vec<NodeId> {
        let now = Instant::now();
        let mut invites = self.invites.lock().unwrap_or_else(PoisonError::into_inner);
        for joiners in invites.values_mut() {
            joiners.retain(|_, until| *until > now);
        }
        invites.retain(|_, joiners| !joiners.is_empty());
        let joiners = invites.entry(invite).or_default();
        joiners.insert(joiner, now + PENDING_FOR);
        joiners.keys().filter(|node| **node != joiner).take(LISTED_MAX).copied().collect()
    }

    /// Registers a joining node as being served. Returns `None` if a host with the same key,
    /// possibly a clone, is being served from another address.
    pub(super) fn try_register_joiner(
        &self,
        joiner: NodeId,
        remote: SocketAddr,
    ) -> Option<ServingGuard<'_>> {
        let mut served = self.lock_served();
        let (address, connection_count) = served.entry(joiner).or_insert((remote, 0));
        if *address != remote {
            return None;
        }
        *connection_count += 1;
        Some(ServingGuard { pending: self, joiner })
    }

    fn lock_served(&self) -> MutexGuard<'_, BTreeMap<NodeId, (SocketAddr, usize)>> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remove_pending_join(&self, invite: InviteId, joiner: NodeId) {
        let mut invites = self.invites.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(joiners) = invites.get_mut(&invite) {
            joiners.remove(&joiner);
        }
    }
}

/// Marks a joiner as being served until dropped.
pub(super) struct ServingGuard<'a> {
    pending: &'a PendingAdmissions,
    joiner: NodeId,
}

impl Drop for ServingGuard<'_> {
    fn drop(&mut self) {
        let mut served = self.pending.lock_served();
        if let Some((_, connection_count)) = served.get_mut(&self.joiner) {
            *connection_count -= 1;
            if *connection_count == 0 {
                served.remove(&self.joiner);
            }
        }
    }
}

/// Removes a pending admission when dropped, whatever the outcome.
pub(super) struct PendingAdmissionGuard<'a> {
    pub(super) pending: &'a PendingAdmissions,
    pub(super) invite: InviteId,
    pub(super) joiner: NodeId,
}

impl Drop for PendingAdmissionGuard<'_> {
    fn drop(&mut self) {
        self.pending.remove_pending_join(self.invite, self.joiner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two hosts with the same key must not be served concurrently, or both would be admitted as
    /// the same member.
    #[test]
    fn only_one_host_per_key_is_served_at_a_time() {
        let pending = PendingAdmissions::default();
        let joiner = NodeId([1; 32]);
        let at = |n: u8| SocketAddr::from(([192, 0, 2, n], 4747));
        let first = pending.try_register_joiner(joiner, at(1)).expect("nobody else is there");
        assert!(pending.try_register_joiner(joiner, at(2)).is_none());
        let again = pending.try_register_joiner(joiner, at(1)).expect("it hung up and comes again");
        assert!(pending.try_register_joiner(NodeId([2; 32]), at(2)).is_some(), "another key");
        drop(first);
        assert!(pending.try_register_joiner(joiner, at(2)).is_none());
        drop(again);
        assert!(pending.try_register_joiner(joiner, at(2)).is_some());
    }
}
