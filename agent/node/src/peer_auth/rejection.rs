//! Handles the evidence in a refusal from a dialled peer. It can prove that one of three
//! memberships has ended: that of this node, of the node that admitted it, or of the peer.
//!
//! Evidence from non-members, including removed nodes, is never merged.

use peerage_cluster::roster::{
    MembershipState, admission_chain, filter_departure_proof, is_admission, member_path,
};
use peerage_cluster::wire::{Refusal, RefusalCode};
use peerage_crdt::SignedChange;
use peerage_types::id::NodeId;
use tracing::{info, warn};

use crate::admission::last_membership::{PROOF_CHANGES_MAX, verify_proof};
use crate::membership::{Membership, MembershipRejectionReason};

/// Processes the refusals that this node receives when it dials peers.
pub(super) struct RejectionHandler<'a> {
    pub(super) membership: &'a Membership,
}

impl RejectionHandler<'_> {
    /// Verifies and merges the evidence in a refusal.
    pub(super) async fn handle_refusal(&self, peer: NodeId, refusal: &Refusal) {
        let verified = verify_proof(&refusal.evidence);
        let changes =
            verified.filter(|change| change.datacenter == self.membership.datacenter).collect();
        match refusal.code {
            RefusalCode::Removed | RefusalCode::Left => {
                let departure = filter_departure_proof(changes, &self.membership.me);
                self.handle_own_departure(peer, departure).await;
            }
            RefusalCode::NotMember => self.handle_void_admission(peer, changes).await,
            RefusalCode::Standalone | RefusalCode::WrongDataCenter => {
                self.handle_peer_departure(peer, changes).await;
            }
            _ => {}
        }
    }

    /// Handles a peer's proof that this node has left or was removed. The changes are merged if the
    /// peer is a member. Their writer need not be known here, since it could have joined while this
    /// node was out of contact.
    async fn handle_own_departure(&self, peer: NodeId, changes: Vec<SignedChange>) {
        let roster = self.membership.roster();
        if changes.is_empty() {
            return warn!(
                "refused as one who left or was removed, with no evidence that holds; staying"
            );
        }
        if roster.is_current(&peer) {
            let relay = false;
            self.merge_evidence(changes, relay).await;
        } else if matches!(
            roster.member(&peer).map(|member| &member.standing),
            Some(MembershipState::Removed(_))
        ) {
            let path = member_path(&self.membership.me);
            let removal = changes.iter().find(|change| change.path == path);
            let by = removal.map_or(peer, |removal| removal.dot.writer.node);
            let reason = MembershipRejectionReason::MutualRemoval { by };
            self.membership.objections.record_rejection(peer, reason);
        }
    }

    /// Handles a peer that does not accept this node's admission, because a node in the admission
    /// chain was out of the cluster before the peer learned of the admission.
    async fn handle_void_admission(&self, peer: NodeId, changes: Vec<SignedChange>) {
        let me = self.membership.me;
        let replica = &self.membership.replica;
        let chain = replica.read(move |replica| admission_chain(replica, &me, PROOF_CHANGES_MAX));
        let admitters: Vec<_> =
            chain.await.into_iter().flatten().map(|change| change.dot.writer.node).collect();
        let found = admitters.into_iter().rev().filter(|node| *node != me).find_map(|node| {
            let departure = filter_departure_proof(changes.clone(), &node);
            (!departure.is_empty()).then_some((node, departure))
        });
        let Some((admitter, departure)) = found else { return };
        if self.membership.roster().is_current(&peer) {
            let relay = true;
            self.merge_evidence(departure, relay).await;
            let reason = MembershipRejectionReason::AdmittedBy(admitter);
            self.membership.objections.record_rejection(peer, reason);
        }
    }

    /// Handles a peer's proof that it is no longer a member. The admissions that it wrote are
    /// merged too, since it was a member at the time as far as this node knows.
    async fn handle_peer_departure(&self, peer: NodeId, changes: Vec<SignedChange>) {
        let departure = filter_departure_proof(changes.clone(), &peer);
        let roster = self.membership.roster();
        if departure.is_empty() || !roster.is_current(&peer) {
            return;
        }
        let admissions = changes
            .into_iter()
            .filter(|change| change.dot.writer.node == peer && is_admission(change));
        let changes = admissions.chain(departure).collect();
        info!(peer = roster.name_of(&peer), "reports how its membership ended");
        let relay = true;
        self.merge_evidence(changes, relay).await;
    }

    async fn merge_evidence(&self, changes: Vec<SignedChange>, relay: bool) {
        if let Err(error) = self.membership.replica.merge_proof(changes, relay).await {
            warn!(%error, "the end of a membership could not be kept");
        }
    }
}
