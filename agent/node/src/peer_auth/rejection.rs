//! Handles the evidence in a refusal from a dialled peer. It can prove that one of three
//! memberships has ended: that of this node, of the node that admitted it, or of the peer.
//!
//! Evidence from non-members, including removed nodes, is never merged.

use std::sync::Arc;

use peerage_cluster::roster::{
    MembershipState, admission_chain, filter_departure_proof, is_admission, member_path,
};
use peerage_cluster::wire::{Refusal, RefusalCode};
use peerage_crdt::SignedChange;
use peerage_types::id::{DataCenterId, NodeId};
use serde_bytes::ByteBuf;
use tracing::{info, warn};

use crate::admission::last_membership::PROOF_CHANGES_MAX;
use crate::membership::{Members, MembershipRejectionReason, MembershipRejections};
use crate::replica::ReplicaHandle;

/// Processes the refusals that this node receives when it dials peers.
pub(super) struct RejectionHandler {
    pub(super) datacenter: DataCenterId,
    pub(super) members: Members,
    pub(super) replica: ReplicaHandle,
    pub(super) rejections: MembershipRejections,
}

impl RejectionHandler {
    /// Verifies and merges the evidence in a refusal.
    pub(super) async fn handle_refusal(&self, peer: NodeId, refusal: &Refusal) {
        let changes = self.verify_evidence(&refusal.evidence);
        match refusal.code {
            RefusalCode::Removed | RefusalCode::Left => {
                self.handle_own_departure(peer, filter_departure_proof(changes, &self.members.me))
                    .await;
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
        let roster = self.members.roster();
        if changes.is_empty() {
            return warn!(
                "refused as one who left or was removed, with no evidence that holds; staying"
            );
        }
        if roster.is_current(&peer) {
            self.merge_evidence(changes, false).await;
        } else if matches!(
            roster.member(&peer).map(|m| &m.standing),
            Some(MembershipState::Removed(_))
        ) {
            let path = member_path(&self.members.me);
            let removal = changes.iter().find(|change| change.path == path);
            let by = removal.map_or(peer, |removal| removal.dot.writer.node);
            self.rejections.record_rejection(peer, MembershipRejectionReason::PutOutBoth { by });
        }
    }

    /// Handles a peer that does not accept this node's admission, because a node in the admission
    /// chain was out of the cluster before the peer learned of the admission.
    async fn handle_void_admission(&self, peer: NodeId, changes: Vec<SignedChange>) {
        let me = self.members.me;
        let chain = self.replica.read(move |r| admission_chain(r, &me, PROOF_CHANGES_MAX)).await;
        let admitters: Vec<_> = chain.into_iter().flatten().map(|c| c.dot.writer.node).collect();
        let found = admitters.into_iter().rev().filter(|node| *node != me).find_map(|node| {
            let ends = filter_departure_proof(changes.clone(), &node);
            (!ends.is_empty()).then_some((node, ends))
        });
        let Some((admitter, ends)) = found else { return };
        if self.members.roster().is_current(&peer) {
            self.merge_evidence(ends, true).await;
            self.rejections.record_rejection(peer, MembershipRejectionReason::AdmittedBy(admitter));
        }
    }

    /// Handles a peer's proof that it is no longer a member. The admissions that it wrote are
    /// merged too, since it was a member at the time as far as this node knows.
    async fn handle_peer_departure(&self, peer: NodeId, changes: Vec<SignedChange>) {
        let ends = filter_departure_proof(changes.clone(), &peer);
        let roster = self.members.roster();
        if ends.is_empty() || !roster.is_current(&peer) {
            return;
        }
        let admissions =
            changes.into_iter().filter(|c| c.dot.writer.node == peer && is_admission(c));
        let changes = admissions.chain(ends).collect();
        info!(peer = roster.name_of(&peer), "reports how its membership ended");
        self.merge_evidence(changes, true).await;
    }

    async fn merge_evidence(&self, changes: Vec<SignedChange>, relay: bool) {
        if let Err(error) = self.replica.merge_proof(changes, relay).await {
            warn!(%error, "the end of a membership could not be kept");
        }
    }

    /// Returns the changes that have a valid signature and belong to this cluster.
    fn verify_evidence(&self, evidence: &[ByteBuf]) -> Vec<SignedChange> {
        let changes = evidence.iter().take(PROOF_CHANGES_MAX);
        let changes = changes.filter_map(|b| SignedChange::verify(Arc::from(b.as_slice())).ok());
        changes.filter(|change| change.datacenter == self.datacenter).collect()
    }
}
