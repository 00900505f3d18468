//! Membership proofs: the signed changes that show a peer that a node is, or no longer is, a
//! member.

use peerage_crdt::{Replica, SignedChange};
use peerage_types::id::NodeId;

use super::precedence::{admission_of, changes_setting};
use super::records::{ADMITTED, AGAIN, LEFT, member_id_from_path};
use super::{MembershipState, Roster, member_path, removal};

/// Whether a change admits a node.
pub fn is_admission(change: &SignedChange) -> bool {
    member_id_from_path(&change.path).is_some()
        && [ADMITTED, AGAIN].iter().any(|field| change.set.contains_key(*field))
}

/// Returns the chain of admissions that proves a node's membership to a peer that does not know it:
/// the node's admission, its admitter's, and so on towards the founder. At most `links` changes,
/// the node's own last.
pub fn admission_chain(replica: &Replica, node: &NodeId, links: usize) -> Vec<SignedChange> {
    let mut chain = Vec::new();
    let mut next = *node;
    while chain.len() < links {
        let document = replica.document(&member_path(&next));
        let Some(change) = document.and_then(|document| admission_of(next, document)) else {
            break;
        };
        chain.push(change.clone());
        let is_founder = change.dot.writer.node == next;
        if is_founder {
            break;
        }
        next = change.dot.writer.node;
    }
    chain.reverse();
    chain
}

/// Returns the changes that prove the end of a node's membership, with the one on its own record
/// last. Empty for a current member. Any node that merges them reaches the same result.
pub fn departure_proof(replica: &Replica, roster: &Roster, node: &NodeId) -> Vec<SignedChange> {
    let Some(member) = roster.member(node) else { return Vec::new() };
    match member.standing {
        MembershipState::Member => Vec::new(),
        MembershipState::Left(_) => {
            let document = replica.document(&member_path(node));
            let leaves = document.into_iter().flat_map(|document| changes_setting(document, LEFT));
            let own_leave = leaves.filter(|change| change.dot.writer.node == *node).last();
            Vec::from_iter(own_leave.cloned())
        }
        MembershipState::Removed(_) => removal::removal_proof(replica, roster, member),
    }
}

/// Filters `changes` down to leaves and removals, plus the admissions of the removers. Empty if
/// none of them ends the membership of `node`.
pub fn filter_departure_proof(mut changes: Vec<SignedChange>, node: &NodeId) -> Vec<SignedChange> {
    let path = member_path(node);
    let mut on_own_record = changes.iter().filter(|change| change.path == path);
    if !on_own_record.any(|change| removal::is_removal(change) || change.set.contains_key(LEFT)) {
        return Vec::new();
    }

    let removals = changes.iter().filter(|change| removal::is_removal(change));
    let remover_records: Vec<_> =
        removals.map(|removal| member_path(&removal.dot.writer.node)).collect();
    changes.retain(|change| {
        let is_leave = change.path == path && change.set.contains_key(LEFT);
        let admits_remover = is_admission(change) && remover_records.contains(&change.path);
        removal::is_removal(change) || is_leave || admits_remover
    });
    changes
}

/// Returns the admissions of current members that `node` wrote, oldest first. Only the latest
/// `limit` are returned.
pub fn admissions_by(
    replica: &Replica,
    roster: &Roster,
    node: &NodeId,
    limit: usize,
) -> Vec<SignedChange> {
    let admitted = roster.current().filter(|member| member.admitted_by == *node);
    let records = admitted
        .filter_map(|member| Some((member.id, replica.document(&member_path(&member.id))?)));
    let mut admissions =
        Vec::from_iter(records.filter_map(|(id, record)| admission_of(id, record).cloned()));
    admissions.sort_by_key(|change| change.stamp());
    let surplus = admissions.len().saturating_sub(limit);
    admissions.split_off(surplus)
}
