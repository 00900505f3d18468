//! Starts a membership, and handles the cases in which other nodes end it.
//!
//! A node that other members removed archives its data and becomes standalone. A node that is
//! rejected as a duplicate identity disconnects and keeps its data.

use std::sync::Arc;

use peerage_cluster::roster::MembershipState;
use peerage_cluster::wire::CloseCode;
use peerage_crdt::Replica;
use peerage_host::clock::rfc3339;
use peerage_host::machine::machine;
use tokio::sync::mpsc;
use tracing::{error, warn};

use super::disk::META_DUPLICATE_IDENTITY;
use super::notice::{DUPLICATE_IDENTITY_HINT, LEFT_HINT, REMOVED_HINT};
use super::{Node, NodeError, Notice};
use crate::membership::{Membership, MembershipDeps, MembershipEnd};

impl Node {
    /// Starts the membership for `replica`, publishes it, and begins to accept peers.
    pub(super) async fn start_membership(&self, replica: Replica) {
        let datacenter = replica.datacenter();
        let starting = Membership::start(MembershipDeps {
            key: self.deps.key.clone(),
            boot: self.deps.boot,
            instance: self.instance,
            machine: machine(datacenter).map(Vec::from),
            version: self.deps.version.clone(),
            addresses: self.deps.addresses.clone(),
            clock: self.deps.clock,
            host_sampler: self.deps.look,
            connections: self.deps.connections,
            network: self.deps.network,
            replica,
            disk: Arc::new(self.replica_disk(datacenter)),
            mesh: self.deps.mesh.clone(),
            inbound: self.deps.inbound.clone(),
            changes: self.changes.clone(),
            events: self.events.clone(),
            notices: self.notices.clone(),
            ended: self.ended.clone(),
        });
        let (membership, startup) = starting.await;
        self.deps.membership.send_replace(Some(membership.clone()));
        membership.open(startup);
    }

    /// Archives the cluster data and becomes standalone after other nodes ended this membership.
    async fn on_membership_ended(&self, state: &MembershipState) -> Result<(), NodeError> {
        let mut transition = self.transition.lock().await;
        let Some(membership) = self.membership() else { return Ok(()) };
        let roster = membership.roster();
        if roster.is_current(&self.id()) {
            // The report is about an earlier membership, not the current one.
            return Ok(());
        }
        let datacenter = &roster.datacenter_name;
        let (removed, ending) = match state {
            MembershipState::Removed(ending) => (true, ending),
            MembershipState::Left(ending) => (false, ending),
            MembershipState::Member => return Ok(()),
        };
        let on = roster.name_of(&ending.by);
        let at = rfc3339(ending.at_ms);
        let message = if removed {
            format!("this node was removed from {datacenter} by {} on {on} at {at}", ending.who)
        } else {
            format!("this node left {datacenter} on {at}, according to the other nodes")
        };
        let hint = if removed { REMOVED_HINT } else { LEFT_HINT };
        let notice = Notice { message, hint: hint.into(), removed };

        let how = match removed {
            true => format!("was removed from {datacenter} by {} on {on}", ending.who),
            false => format!("left {datacenter}: {} on {on}", ending.who),
        };
        let past = self.last_membership_record(&membership, how).await;

        let send_leave = false;
        membership.stop(send_leave).await;
        self.deps.mesh.disconnect_all(CloseCode::Leaving, "no longer a member");
        warn!("{}", notice.message);
        let reason = if removed { "removed" } else { "left" };
        self.publish_event(reason, notice.message.clone());
        self.become_standalone(&mut transition, notice, past, reason).await.map(drop)
    }

    /// Disconnects from the cluster because its members know another host by this node's key. The
    /// local data is kept.
    async fn isolate_duplicate(&self, by: &str, cause: &str) {
        let _transition = self.transition.lock().await;
        let Some(membership) = self.membership() else { return };
        let datacenter = membership.roster().datacenter_name.clone();
        let notice = Notice {
            message: format!("{by} of {datacenter} refuses this node: {cause}"),
            hint: DUPLICATE_IDENTITY_HINT.into(),
            removed: false,
        };
        let send_leave = false;
        membership.stop(send_leave).await;
        // Not `Leaving`, because the other host remains a member under this identity.
        self.deps.mesh.disconnect_all(CloseCode::Done, "another host has this identity");
        if let Err(error) =
            self.deps.store.commit(vec![notice.to_store_write(META_DUPLICATE_IDENTITY)]).await
        {
            error!(%error, "cannot record that this host was refused; it will not be remembered after a \
                 restart");
        }
        self.duplicate_identity.send_replace(Some(notice.clone()));
        self.deps.membership.send_replace(None);
        self.refresh_departure_notices();
        error!("{}; {}", notice.message, notice.hint);
        self.publish_event("duplicate", notice.message);
    }
}

/// Handles each report that this node's membership has ended, until the disk fails or the node is
/// dropped.
pub(super) async fn handle_membership_ends(
    node: Arc<Node>,
    mut ends: mpsc::Receiver<MembershipEnd>,
) {
    while let Some(end) = ends.recv().await {
        match end {
            MembershipEnd::Departed(state) => {
                if let Err(error) = node.on_membership_ended(&state).await {
                    error!(%error, "this node could not archive its cluster data");
                }
            }
            MembershipEnd::DuplicateIdentity { by, cause } => {
                node.isolate_duplicate(&by, &cause).await
            }
            MembershipEnd::DiskFailed(cause) => {
                let _ = node.deps.broken.send(cause).await;
                return;
            }
        }
    }
}
