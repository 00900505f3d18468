//! Records how this node's last membership ended, for nodes that still consider it a member.
//!
//! If a node left or was removed while partitioned, other members keep dialling it. It responds
//! with the signed change that ended its membership. It sends the admissions that it wrote first,
//! because members reject those once they know that its membership has ended.

use peerage_cluster::roster::{
    MembershipState, Roster, admissions_by, departure_proof, member_path,
};
use peerage_cluster::wire::{Refusal, RefusalCode, encode_proof};
use peerage_crdt::{Replica, SignedChange};
use peerage_types::codec;
use peerage_types::id::{DataCenterId, NodeId};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// Maximum number of signed changes that are sent or examined as proof that a membership exists or
/// has ended.
pub(crate) const PROOF_CHANGES_MAX: usize = 8;

/// Maximum encoded size of the record.
const PAST_BYTES_MAX: usize = 64 * 1024;

/// A record of an ended membership. It is kept on disk until the node rejoins the same cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastMembership {
    /// The id of the cluster that the node belonged to.
    pub datacenter: DataCenterId,
    /// How the membership ended, as a phrase that follows the node's name:
    /// `was removed from North by root on pve-1`.
    pub how: String,
    /// Signed changes that prove the end of the membership: first the admissions of other nodes
    /// that this node wrote, then its own leave or removal. At most `PROOF_CHANGES_MAX`.
    pub evidence: Vec<ByteBuf>,
}

impl LastMembership {
    /// Builds the record for `node` from its replica.
    pub fn of(replica: &Replica, node: &NodeId, how: String) -> Self {
        let roster = Roster::of(replica);
        let ends = departure_proof(replica, &roster, node);
        let admissions_max = PROOF_CHANGES_MAX.saturating_sub(ends.len());
        let changes = admissions_by(replica, &roster, node, admissions_max).into_iter().chain(ends);
        let evidence = encode_proof(&changes.collect::<Vec<_>>());
        Self { datacenter: replica.datacenter(), how, evidence }
    }

    /// Encodes the record for storage.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a stored record. Returns `None` if it is invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode(bytes, PAST_BYTES_MAX).ok()
    }

    /// Whether the evidence shows that the node was removed.
    pub fn was_removed(&self, node: &NodeId) -> bool {
        let Some(last) = self.evidence.last() else { return false };
        SignedChange::decode_trusted(last.to_vec().into())
            .is_ok_and(|end| end.path == member_path(node) && end.set.contains_key("removed"))
    }

    /// Returns the refusal for a peer that still considers this node a member.
    pub fn refusal(&self, code: RefusalCode) -> Refusal {
        let evidence = self.evidence.clone();
        Refusal { evidence, ..Refusal::new(code, format!("the responding node {}", self.how)) }
    }
}

/// Describes how a membership ended, as a phrase that follows the node's name.
pub(crate) fn describe_departure(roster: &Roster, state: &MembershipState) -> String {
    let datacenter = &roster.datacenter_name;
    match state {
        MembershipState::Removed(ending) => {
            let node_name = roster.name_of(&ending.by);
            format!("was removed from {datacenter} by {} on {}", ending.who, node_name)
        }
        MembershipState::Left(ending) => {
            format!("left {datacenter}: {} on {}", ending.who, roster.name_of(&ending.by))
        }
        MembershipState::Member => String::new(),
    }
}

/// Returns the changes of a proof that have a valid signature.
pub(crate) fn verify_proof(proof: &[ByteBuf]) -> impl Iterator<Item = SignedChange> {
    let changes = proof.iter().take(PROOF_CHANGES_MAX);
    changes.filter_map(|bytes| SignedChange::verify(bytes.as_slice().into()).ok())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use peerage_crdt::{Actor, Edit, Limits};
    use peerage_types::identity::Keypair;
    use peerage_types::time::Now;

    use super::*;

    fn test_keypair(n: u8) -> Keypair {
        Keypair::from_seed([n; 32])
    }

    fn write_member_record(replica: &mut Replica, member: u8, edit: Edit, wall_ms: u64) {
        let actor = Actor { who: "root".into(), via: "test".into() };
        let now = Now { mono: Duration::ZERO, wall_ms };
        let path = member_path(&test_keypair(member).node_id());
        let _ = replica.write(&path, edit, actor, 1, now).expect("within the bounds");
    }

    fn admit_member(replica: &mut Replica, member: u8, wall_ms: u64) {
        let name = format!("n{member}").parse().expect("a name");
        let id = test_keypair(member).node_id();
        let edit = Roster::of(replica).admission(&id, &name, &[], None, wall_ms);
        write_member_record(replica, member, edit, wall_ms);
    }

    /// The leave record must come last in the evidence. A node that has merged it rejects any
    /// further admissions signed by the departed node.
    #[test]
    fn evidence_lists_admissions_before_the_leave_record() {
        let datacenter = DataCenterId::founded(&test_keypair(1).node_id(), 1001);
        let mut replica = Replica::new(datacenter, test_keypair(1), Limits::default());
        (1..=20).for_each(|n| admit_member(&mut replica, n, 1000 + u64::from(n)));
        let me = replica.node_id();
        write_member_record(&mut replica, 1, Roster::leave_edit(2000), 2000);

        let last_membership = LastMembership::of(&replica, &me, "left North: root".into());

        let changes: Vec<_> = last_membership
            .evidence
            .iter()
            .map(|bytes| SignedChange::decode_trusted(bytes.to_vec().into()).expect("a change"))
            .collect();
        let (end, admissions) = changes.split_last().expect("the end at least");
        assert!(end.set.contains_key("left") && end.path == member_path(&me));
        let expected: Vec<_> = (14..=20).map(|n| member_path(&test_keypair(n).node_id())).collect();
        assert_eq!(admissions.iter().map(|c| c.path.clone()).collect::<Vec<_>>(), expected);
        let encoded = last_membership.encode();
        assert!(encoded.len() < PAST_BYTES_MAX / 4);
        assert_eq!(LastMembership::decode(&encoded), Some(last_membership));
        assert_eq!(LastMembership::decode(b"something else"), None);
    }

    /// An upgraded node must be able to read its old record.
    #[test]
    fn disk_format_is_stable() {
        let last_membership = LastMembership {
            datacenter: DataCenterId([1; 16]),
            how: "left North: root on pve-1".into(),
            evidence: [b"one".to_vec(), b"two".to_vec()].map(ByteBuf::from).into(),
        };
        let golden = "83aa6461746163656e746572c41001010101010101010101010101010101\
                      a3686f77b96c656674204e6f7274683a20726f6f74206f6e207076652d31\
                      a865766964656e636592c4036f6e65c40374776f";
        assert_eq!(data_encoding::HEXLOWER.encode(&last_membership.encode()), golden);
        assert_eq!(LastMembership::decode(&last_membership.encode()), Some(last_membership));
    }
}
