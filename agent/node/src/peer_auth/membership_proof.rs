//! Membership proofs exchanged with peers: chains of admissions, and the changes that ended a
//! membership.
//!
//! Changes written by non-members, including removed nodes, are never merged.

use std::sync::Arc;

use peerage_cluster::roster::{
    Member, MembershipState, Roster, departure_proof, is_admission, is_refutation,
};
use peerage_cluster::wire::{Refusal, RefusalCode, encode_proof};
use peerage_crdt::SignedChange;
use peerage_types::id::NodeId;
use serde_bytes::ByteBuf;
use tracing::warn;

use crate::admission::last_membership::{PROOF_CHANGES_MAX, describe_departure};
use crate::replica::ReplicaHandle;

/// Merges into the replica the signed changes that a peer presents to prove its membership.
///
/// Only two kinds of change are accepted: an admission written by a current member, and a node's
/// refutation of its own removal while that removal is not final. Others are skipped, and a change
/// that fails verification ends the merge.
///
/// The admissions form a chain (A admits B, B admits C), so the roster is re-read after each one.
/// A valid signature on B's admission does not make B a member: the admission may belong to another
/// cluster, or B may have been removed since. In that case B's admission of C must not count.
pub(super) async fn merge_proof(replica: &ReplicaHandle, proof: &[ByteBuf]) {
    for bytes in proof.iter().take(PROOF_CHANGES_MAX) {
        let Ok(change) = SignedChange::verify(Arc::from(bytes.as_slice())) else { return };
        let writer = change.dot.writer.node;
        let roster = replica.views().borrow().roster.clone();
        let is_valid = match is_refutation(&change) {
            true => roster.member(&writer).is_some_and(Member::can_refute),
            false => is_admission(&change) && roster.is_current(&writer),
        };
        if !is_valid {
            continue;
        }
        let relay = true;
        if let Err(error) = replica.merge_proof(vec![change], relay).await {
            return warn!(%error, "the proof of a new member could not be kept");
        }
    }
}

/// Returns whether the peer's own admission, the last change of its proof, is unknown here. After
/// [`merge_proof`], this means that its writer was not allowed to admit nodes.
pub(super) async fn has_unknown_admission(replica: &ReplicaHandle, proof: &[ByteBuf]) -> bool {
    let last = proof.iter().take(PROOF_CHANGES_MAX).next_back();
    let Some(admission) =
        last.and_then(|bytes| SignedChange::verify(Arc::from(bytes.as_slice())).ok())
    else {
        return false;
    };
    let is_known = replica.read(move |replica| replica.knows(&admission.dot));
    is_known.await.is_ok_and(|is_known| !is_known)
}

/// Builds the refusal for an ex-member, with the change that ended its membership as evidence.
pub(super) async fn refusal_for_ex_member(
    replica: &ReplicaHandle,
    roster: &Roster,
    peer: NodeId,
    state: &MembershipState,
) -> Refusal {
    let code = match state {
        MembershipState::Removed(_) => RefusalCode::Removed,
        MembershipState::Left(_) => RefusalCode::Left,
        MembershipState::Member => return Refusal::new(RefusalCode::Busy, "try again"),
    };
    let evidence = departure_evidence(replica, peer).await;
    let how = describe_departure(roster, state);
    Refusal { evidence, ..Refusal::new(code, how.trim_start_matches("was ")) }
}

/// Builds the refusal for a peer whose admission is not valid here. If the admitting node's
/// membership had already ended, the change that ended it is included as evidence.
pub(super) async fn refusal_for_non_member(
    replica: &ReplicaHandle,
    roster: &Roster,
    proof: &[ByteBuf],
) -> Refusal {
    let message = "this node has no record that your node was admitted";
    // Walk the admission chain backwards: the peer's own admission is last, preceded by that of the
    // node that admitted it.
    for bytes in proof.iter().take(PROOF_CHANGES_MAX).rev() {
        let Ok(change) = SignedChange::verify(Arc::from(bytes.as_slice())) else { break };
        let writer = change.dot.writer.node;
        let Some(admitter) = roster.member(&writer) else { continue };
        if admitter.is_current() {
            break;
        }
        let how = describe_departure(roster, &admitter.standing);
        let message = format!("{message} before {} {how}", admitter.name);
        let evidence = departure_evidence(replica, writer).await;
        return Refusal { evidence, ..Refusal::new(RefusalCode::NotMember, message) };
    }
    Refusal::new(RefusalCode::NotMember, message)
}

/// Returns the changes that ended a membership, as evidence.
async fn departure_evidence(replica: &ReplicaHandle, node: NodeId) -> Vec<ByteBuf> {
    let roster = replica.views().borrow().roster.clone();
    let changes = replica.read(move |replica| departure_proof(replica, &roster, &node)).await;
    encode_proof(&changes.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use peerage_cluster::roster::member_path;
    use peerage_crdt::{Actor, Edit, Limits, Replica};
    use peerage_host::clock::Clock;
    use peerage_types::id::DataCenterId;
    use peerage_types::identity::Keypair;

    use super::*;
    use crate::replica::memory;

    fn test_keypair(n: u8) -> Keypair {
        Keypair::from_seed([n; 32])
    }

    /// Produces membership proofs as one node would write them. The cluster was created by
    /// `founder` at time 1.
    struct ProofWriter(Replica, Clock);

    impl ProofWriter {
        fn new(n: u8, founder: u8) -> Self {
            let id = DataCenterId::founded(&test_keypair(founder).node_id(), 1);
            Self(Replica::new(id, test_keypair(n), Limits::default()), Clock::start())
        }

        fn write_member_record(&mut self, member: u8, edit: Edit) -> ByteBuf {
            let actor = Actor { who: "root".into(), via: "test".into() };
            let path = member_path(&test_keypair(member).node_id());
            let written = self.0.write(&path, edit, actor, rand::random(), self.1.now());
            let (written, outputs) = written.expect("the write is in bounds");
            self.0.committed(&outputs.commit);
            ByteBuf::from(written.change.expect("it says something new").bytes().to_vec())
        }

        fn admit_member(&mut self, member: u8) -> ByteBuf {
            let name = format!("n{member}").parse().expect("a name");
            let id = test_keypair(member).node_id();
            let edit = Roster::of(&self.0).admission(&id, &name, &[], None, 1);
            self.write_member_record(member, edit)
        }

        fn spawn_replica_task(self) -> ReplicaHandle {
            memory::spawn_in_memory_replica(self.0, self.1)
        }
    }

    #[tokio::test]
    async fn admission_chain_from_a_member_is_accepted() {
        let mut founder = ProofWriter::new(1, 1);
        let _ = founder.admit_member(1);
        let mut second = ProofWriter::new(2, 1);
        let mut elsewhere = ProofWriter::new(1, 1);
        let proof = [elsewhere.admit_member(2), second.admit_member(3)];
        let replica = founder.spawn_replica_task();
        merge_proof(&replica, &proof).await;
        assert!(replica.views().borrow().roster.is_current(&test_keypair(3).node_id()));
    }

    /// A removed node still has its genuine admission on disk. Replaying it must not restore the
    /// right to admit.
    #[tokio::test]
    async fn removed_node_cannot_admit_with_its_old_admission() {
        let mut founder = ProofWriter::new(1, 1);
        let _ = founder.admit_member(1);
        let old = founder.admit_member(2);
        let removal = Roster::of(&founder.0).removal(test_keypair(1).node_id(), 1);
        let _ = founder.write_member_record(2, removal);
        let proof = [old, ProofWriter::new(2, 1).admit_member(3)];
        let replica = founder.spawn_replica_task();
        merge_proof(&replica, &proof).await;
        assert_eq!(replica.views().borrow().roster.member(&test_keypair(3).node_id()), None);
    }

    #[tokio::test]
    async fn admission_to_another_cluster_is_ignored() {
        let mut founder = ProofWriter::new(1, 1);
        let _ = founder.admit_member(1);
        let proof =
            [ProofWriter::new(1, 9).admit_member(2), ProofWriter::new(2, 1).admit_member(3)];
        let replica = founder.spawn_replica_task();
        merge_proof(&replica, &proof).await;
        assert_eq!(replica.views().borrow().roster.current().count(), 1);
    }
}
