//! Keeps the stale originals of this node off the network.
//!
//! A guest is *stale* if it was restored as itself while this host was off. Both then have the same
//! UUID, MAC addresses and IP addresses. The original is only paused, and nothing is deleted, because
//! it may have data that is in no backup.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::{BootVerdict, VmId};
use peerage_guests::PowerRequest;
use peerage_inventory::{Action, State, vm_index};
use peerage_node::membership::Membership;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::boot_verdict::read_verdict;
use super::conflicts::{STALE_MESSAGE, is_listed};
use crate::Vms;
use crate::identity::{commit_edits, guest_key};
use crate::worker::read_error;

/// The time in which changes are coalesced.
const DEBOUNCE: Duration = Duration::from_millis(250);

/// The time until a pause that has failed is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

impl Vms {
    /// Returns whether a guest of this node is a stale original.
    pub(crate) fn is_stale(&self, id: &VmId) -> bool {
        self.0.health.held.borrow().stale.contains(id)
    }

    /// Checks that a guest of this node is no stale original.
    ///
    /// # Errors
    /// It is one.
    pub fn check_not_stale(&self, id: &VmId) -> Result<(), ApiError> {
        if self.is_stale(id) { Err(stale_error()) } else { Ok(()) }
    }

    /// Like [`check_not_stale`](Self::check_not_stale), for a guest of the node with this ID.
    pub(crate) async fn check_not_stale_on(&self, id: &VmId, node: &str) -> Result<(), ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        let id = id.clone();
        let nodes =
            membership.replica.read(move |replica| vm_index::stale_nodes_of(replica, id.as_str()));
        if nodes.await.map_err(read_error)?.iter().any(|stale| stale.to_string() == node) {
            return Err(stale_error());
        }
        Ok(())
    }

    /// Pauses each stale original that runs with a network card, whenever this node is in a cluster.
    pub async fn run_stale_guard(self) {
        let mut memberships = self.0.node.watch_membership();
        loop {
            let membership = memberships.borrow_and_update().clone();
            let guard = async {
                if let Some(membership) = &membership {
                    self.guard_stale_guests(membership).await;
                }
                pending::<()>().await;
            };
            tokio::select! {
                () = guard => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
            self.0.health.held.send_replace(BootVerdict::default());
        }
    }

    /// Returns when the membership has ended.
    async fn guard_stale_guests(&self, membership: &Membership) {
        let mut commits = membership.replica.progress();
        let mut listings = self.0.guests.changes();
        let mut failed_at = BTreeMap::new();
        loop {
            commits.mark_unchanged();
            listings.mark_unchanged();
            // After a failed read, the last result stays.
            let last = self.0.health.held.borrow().clone();
            let verdict = read_verdict(membership).await.unwrap_or_else(|| last.clone());
            if verdict != last {
                self.0.health.held.send_replace(verdict.clone());
                self.0.health.request_check();
            }

            failed_at.retain(|_, at: &mut Instant| at.elapsed() < RETRY_INTERVAL);
            for id in &verdict.stale {
                if !failed_at.contains_key(id)
                    && let Err(error) = self.contain_stale_guest(membership, id).await
                {
                    warn!(vm = %id, %error, "cannot pause the stale guest");
                    failed_at.insert(id.clone(), Instant::now());
                }
            }

            self.end_trials(membership, &verdict.on_trial).await;
            let holds_guests = verdict.held().next().is_some();
            if verdict != last {
                self.send_verdict(verdict).await;
            }

            sleep(DEBOUNCE).await;
            tokio::select! {
                changed = commits.changed() => if changed.is_err() { return },
                Ok(()) = listings.changed(), if holds_guests => {}
                () = sleep(RETRY_INTERVAL), if holds_guests => {}
            }
        }
    }

    async fn contain_stale_guest(
        &self,
        membership: &Membership,
        id: &VmId,
    ) -> Result<(), ApiError> {
        let key = guest_key(id);
        let inventory = self.0.guests.inventory();
        match inventory.guest(&key) {
            Some(guest) if guest.state == State::Running && !guest.macs.is_empty() => {
                let request = PowerRequest::new(key, Action::Pause, "restore".to_owned());
                self.0.guests.power.perform(request).await.map(drop)
            }
            // This node never had the guest, or has lost it. The mark must not hit the restored guest
            // if that migrates here.
            None if is_listed(&inventory, key.engine) => {
                let me = membership.me;
                let written = commit_edits(membership, move |replica, _| {
                    vm_index::unmark_edits(replica, &key.key, Some(me))
                });
                written.await.map_err(read_error)
            }
            _ => Ok(()),
        }
    }
}

fn stale_error() -> ApiError {
    ApiError::new(ErrorCode::Refused, STALE_MESSAGE).hint("`peerage doctor` says what to do")
}
