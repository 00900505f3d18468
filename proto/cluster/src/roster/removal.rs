//! Decides when the removal of a node takes effect.
//!
//! # Rules
//!
//! Removal is permanent, but a single compromised member must not be able to remove all the others:
//!
//! - Each member numbers its removal votes. Numbers 1 to [`ALONE_MAX`] take effect immediately,
//!   unless the member used the same number for two nodes.
//! - Any other removal takes effect unless the node *refutes* it with a signed write to its own
//!   record. The node then stays a member until a second member votes, with no time limit.
//! - Two members' votes, or the node's own, take effect despite a refutation.
//!
//! A node that is gone cannot refute, so the last remaining member can remove all the others. A
//! refutation is permanent and only the node itself can write it; otherwise a compromised member
//! could keep erasing it. A node that refuted before it went away therefore needs a second vote.
//!
//! # Finality
//!
//! A removal is *final* once it cannot be refuted. This follows from the records alone, independent
//! of delivery order and of timestamps, which a writer could invent. There is one exception to
//! finality: a member that reuses a number forfeits its first vote with that number, and the node
//! that it removed may refute. Such a member could just as well admit the same host under a new
//! key. A second member's vote rules out both.
//!
//! A member could show each node only that node's own removal, always with number 1. A node that
//! learns of its removal by a single member therefore syncs with the others before it archives its
//! data.
//!
//! Only admitted nodes can vote. A member that admits nodes of its own gains their votes, but each
//! is reported as `joined` and appears in the member list.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Document, Edit, Replica, SignedChange};
use peerage_types::id::NodeId;
use serde_json::json;

use super::fields::edit_setting_fields;
use super::precedence::{admission_of, changes_setting};
use super::records::member_id_from_path;
use super::{Member, MembershipStamp, MembershipState, Removal, Roster, member_path};

/// Number of nodes that one member can remove on its own, even if they refute.
pub const ALONE_MAX: u64 = 3;

/// Number of votes that make a removal final.
const VOTES_REQUIRED: usize = 2;

/// The member record field that holds removal votes.
const REMOVED: &str = "removed";
/// The field in which a node refutes its removal. Like the removal field it is terminal
/// ([`peerage_crdt::document`]): every write is kept.
const REFUTATION: &str = "revoked";

impl Removal {
    /// Returns the recorded votes to remove a node, one per voter, earliest first.
    pub(super) fn votes_in_document(document: &Document) -> Vec<Self> {
        let mut votes = BTreeMap::new();
        for change in changes_setting(document, REMOVED) {
            let vote = votes.entry(change.dot.writer.node).or_insert_with(|| Self {
                dot: change.dot,
                stamp: change.stamp(),
                numbers: BTreeSet::new(),
                asked: MembershipStamp::from_change(change),
            });
            vote.numbers.extend(vote_number(change));
        }
        let mut removals: Vec<_> = votes.into_values().collect();
        removals.sort_unstable_by_key(|removal| removal.stamp);
        removals
    }

    /// Returns (voter, vote number) for each number of this vote that is at most [`ALONE_MAX`].
    /// Such a vote removes a node without a second voter.
    fn solo_numbers(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.numbers.range(1..=ALONE_MAX).map(|number| (self.asked.by, *number))
    }
}

fn vote_number(removal: &SignedChange) -> Option<u64> {
    removal.set.get(REMOVED)?.get("number")?.as_u64()
}

/// Whether a node has refuted its removal in its own record.
pub(super) fn has_refuted(id: NodeId, document: &Document) -> bool {
    changes_setting(document, REFUTATION).any(|change| change.dot.writer.node == id)
}

/// Whether a change is a vote to remove a node.
pub(super) fn is_removal(change: &SignedChange) -> bool {
    member_id_from_path(&change.path).is_some() && change.set.contains_key(REMOVED)
}

/// Whether a change is its writer's refutation of its own removal.
pub fn is_refutation(change: &SignedChange) -> bool {
    change.set.contains_key(REFUTATION) && change.path == member_path(&change.dot.writer.node)
}

/// Returns a node's refutation of its removal, if any.
pub fn refutation_of(replica: &Replica, node: &NodeId) -> Option<SignedChange> {
    let document = replica.document(&member_path(node))?;
    changes_setting(document, REFUTATION).find(|change| change.dot.writer.node == *node).cloned()
}

impl Member {
    /// Returns who requested a removal that the node has refuted and that awaits a second vote.
    pub fn pending_removal(&self) -> Option<&MembershipStamp> {
        self.removals.first().filter(|_| self.is_current()).map(|removal| &removal.asked)
    }

    /// Whether the node is removed but could still refute that.
    pub fn can_refute(&self) -> bool {
        matches!(self.standing, MembershipState::Removed(_)) && !self.is_removal_final
    }

    /// Returns the voter if exactly one node, other than this member itself, voted for the removal.
    /// Other nodes may know of more removals by that voter.
    pub fn removed_alone_by(&self) -> Option<NodeId> {
        match &self.removals[..] {
            [removal] if removal.asked.by != self.id => Some(removal.asked.by),
            _ => None,
        }
    }

    /// Whether `node` has voted to remove this member.
    pub fn has_removal_vote_from(&self, node: &NodeId) -> bool {
        self.removals.iter().any(|removal| removal.asked.by == *node)
    }
}

impl Roster {
    /// Returns the edit by which the member `voter` votes to remove a node, for that node's
    /// [`member_path`]. Also seconds a pending removal.
    pub fn removal(&self, voter: NodeId, at_ms: u64) -> Edit {
        let earlier = self.all().filter(|member| member.has_removal_vote_from(&voter)).count();
        // Including the time makes a second member's vote differ from the first, so it is not
        // skipped as a no-op.
        edit_setting_fields([(REMOVED, json!({"number": earlier + 1, "at_ms": at_ms}))])
    }

    /// Returns the edit by which a node refutes its removal, for [`member_path`].
    pub fn refute_edit(at_ms: u64) -> Edit {
        edit_setting_fields([(REFUTATION, json!(at_ms))])
    }

    /// Evaluates the removal votes and updates each node's status.
    pub(super) fn update_removals(&mut self) {
        // For each (voter, vote number), how many nodes it was used against.
        let mut number_uses: BTreeMap<(NodeId, u64), usize> = BTreeMap::new();
        for number in self.all().flat_map(|member| &member.removals).flat_map(Removal::solo_numbers)
        {
            *number_uses.entry(number).or_default() += 1;
        }

        let mut changed = Vec::new();
        for member in self.all() {
            let is_final = self.has_final_removal(member, &number_uses);
            let votes_take_effect = is_final || !member.has_refuted_removal;
            let standing = match (member.removals.first(), &member.left) {
                (Some(removal), _) if votes_take_effect => {
                    MembershipState::Removed(removal.asked.clone())
                }
                (_, Some(ending)) => MembershipState::Left(ending.clone()),
                (_, None) => MembershipState::Member,
            };
            if standing != member.standing || is_final != member.is_removal_final {
                changed.push((member.id, standing, is_final));
            }
        }
        for (id, standing, is_final) in changed {
            self.update_member(&id, |member| {
                (member.standing, member.is_removal_final) = (standing, is_final)
            });
        }
    }

    /// Returns whether `member` has enough votes against it, or one vote that suffices alone.
    fn has_final_removal(
        &self,
        member: &Member,
        number_uses: &BTreeMap<(NodeId, u64), usize>,
    ) -> bool {
        let mut votes = member.removals.iter().filter(|removal| {
            self.member(&removal.asked.by).is_some_and(|voter| voter.admission.is_some())
        });
        votes.clone().count() >= VOTES_REQUIRED
            || votes.any(|removal| {
                removal.asked.by == member.id
                    || removal.solo_numbers().any(|number| number_uses[&number] == 1)
            })
    }
}

/// Returns the changes that prove a node's removal: as many votes as are needed, each preceded by
/// the voter's admission. If a vote is insufficient because its number was reused, the other
/// removal with that number comes first.
pub(super) fn removal_proof(
    replica: &Replica,
    roster: &Roster,
    member: &Member,
) -> Vec<SignedChange> {
    let reuse =
        if member.is_removal_final { None } else { vote_reusing_number(replica, roster, member) };
    // Prefer voters whose admission can be shown.
    let (provable, unprovable): (Vec<_>, Vec<_>) =
        member.removals.iter().partition(|removal| voter_admission(replica, removal).is_some());
    let votes = provable.into_iter().chain(unprovable).take(VOTES_REQUIRED).flat_map(|removal| {
        [voter_admission(replica, removal), vote_change(replica, &member.id, removal)]
    });
    reuse.into_iter().chain(votes.flatten()).cloned().collect()
}

/// Returns a vote against another node that has the voter and number of a vote against `member`.
fn vote_reusing_number<'r>(
    replica: &'r Replica,
    roster: &Roster,
    member: &Member,
) -> Option<&'r SignedChange> {
    let numbers: BTreeSet<_> = member.removals.iter().flat_map(Removal::solo_numbers).collect();
    roster.all().filter(|other| other.id != member.id).find_map(|other| {
        let mut votes = other.removals.iter();
        let vote =
            votes.find(|vote| vote.solo_numbers().any(|number| numbers.contains(&number)))?;
        vote_change(replica, &other.id, vote)
    })
}

/// Returns the change that cast a vote against `node`. Of several by one member, it is the one with
/// the lowest number. Numbers start at 1, so 0 ranks last, like a missing number.
fn vote_change<'r>(
    replica: &'r Replica,
    node: &NodeId,
    removal: &Removal,
) -> Option<&'r SignedChange> {
    changes_setting(replica.document(&member_path(node))?, REMOVED)
        .filter(|change| change.dot.writer.node == removal.asked.by)
        .min_by_key(|change| vote_number(change).filter(|number| *number > 0).unwrap_or(u64::MAX))
}

fn voter_admission<'r>(replica: &'r Replica, removal: &Removal) -> Option<&'r SignedChange> {
    admission_of(removal.asked.by, replica.document(&member_path(&removal.asked.by))?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use peerage_crdt::Actor;
    use peerage_types::time::Now;
    use proptest::prelude::*;

    use super::*;
    use crate::roster::tests::{
        merge_change, node_id, replica_with_members, write_as_node, write_edit,
    };
    use crate::roster::{RosterEvent, departure_proof};

    fn vote_to_remove(replica: &mut Replica, node: u8, voter: u8, wall_ms: u64) -> SignedChange {
        let edit = Roster::of(replica).removal(node_id(voter), wall_ms);
        write_as_node(replica, voter, &member_path(&node_id(node)), edit, wall_ms)
    }

    fn refute_removal(replica: &mut Replica, node: u8, wall_ms: u64) -> SignedChange {
        write_as_node(
            replica,
            node,
            &member_path(&node_id(node)),
            Roster::refute_edit(wall_ms),
            wall_ms,
        )
    }

    fn current_members(replica: &Replica) -> Vec<u8> {
        let roster = Roster::of(replica);
        (1..=20).filter(|n| roster.is_current(&node_id(*n))).collect()
    }

    #[test]
    fn fourth_removal_needs_second_vote_if_refuted() {
        let mut a = replica_with_members(8);
        for n in 3..=7 {
            vote_to_remove(&mut a, n, 2, 100 + u64::from(n));
            refute_removal(&mut a, n, 200 + u64::from(n));
        }
        assert_eq!(current_members(&a), [1, 2, 6, 7, 8]);
        let before = Roster::of(&a);
        let asked = before.member(&node_id(6)).unwrap().pending_removal().unwrap();
        assert_eq!((asked.by, &*asked.who), (node_id(2), "root"));

        vote_to_remove(&mut a, 6, 8, 300);
        refute_removal(&mut a, 6, 400);

        assert_eq!(current_members(&a), [1, 2, 7, 8]);
        let removed =
            |e: &RosterEvent| matches!(e, RosterEvent::Removed(m, _) if m.id == node_id(6));
        assert!(Roster::of(&a).events_since(&before).iter().any(removed));
    }

    /// A compromised member labels each of its removal votes as its first, and backdates each to
    /// before the previous one. The removed nodes must still be able to refute.
    #[test]
    fn reused_removal_numbers_can_be_refuted() {
        let mut a = replica_with_members(6);
        for n in 3..=6 {
            let edit = Roster::default().removal(node_id(2), 1000);
            let wall_ms = 1000 - u64::from(n);
            write_as_node(&mut a, 2, &member_path(&node_id(n)), edit, wall_ms);
            refute_removal(&mut a, n, 2000);
        }
        assert_eq!(current_members(&a), [1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn last_member_can_remove_all_absent_nodes() {
        let mut a = replica_with_members(9);
        (2..=8).for_each(|n| drop(vote_to_remove(&mut a, n, 1, 100)));
        assert_eq!(current_members(&a), [1, 9]);
        vote_to_remove(&mut a, 9, 1, 200);
        assert_eq!(current_members(&a), [1]);
    }

    /// A compromised member must not be able to erase other nodes' refutations.
    #[test]
    fn refutation_cannot_be_erased() {
        let mut a = replica_with_members(6);
        for n in 2..=6 {
            vote_to_remove(&mut a, n, 1, 100 + u64::from(n));
            refute_removal(&mut a, n, 200 + u64::from(n));
        }
        assert_eq!(current_members(&a), [1, 5, 6]);
        let path = member_path(&node_id(6));
        let unset = [REFUTATION.parse().unwrap()].into();
        let actor = Actor { who: "root".into(), via: "test".into() };
        let now = Now { mono: Duration::ZERO, wall_ms: 300 };
        let _ = a.write(&path, Edit { unset, ..Edit::default() }, actor, 1, now);
        assert_eq!(current_members(&a), [1, 5, 6]);
        // Overwriting the refutation must not erase it either.
        write_edit(&mut a, &path, Roster::refute_edit(400), 400);
        vote_to_remove(&mut a, 5, 1, 500);
        assert_eq!(current_members(&a), [1, 5, 6]);
    }

    /// A compromised member votes with invented keys.
    #[test]
    fn unadmitted_keys_cannot_vote() {
        let mut a = replica_with_members(4);
        for voter in [20, 21, 22] {
            vote_to_remove(&mut a, 4, voter, u64::from(voter) * 100);
        }
        refute_removal(&mut a, 4, 9000);
        assert_eq!(current_members(&a), [1, 2, 3, 4]);
    }

    /// A returning node receives the proof of its removal before the same member's other removals.
    #[test]
    fn removal_proof_reproduces_the_status() {
        let mut a = replica_with_members(8);
        (3..=7).for_each(|n| drop(vote_to_remove(&mut a, n, 2, 100)));
        let twice = Roster::default().removal(node_id(2), 200);
        write_as_node(&mut a, 2, &member_path(&node_id(8)), twice, 200);
        vote_to_remove(&mut a, 6, 1, 300);
        let roster = Roster::of(&a);
        for n in 3..=8 {
            let mut own = replica_with_members(8);
            departure_proof(&a, &roster, &node_id(n))
                .into_iter()
                .for_each(|change| merge_change(&mut own, change));
            let seen = Roster::of(&own);
            let [here, there] = [&roster, &seen].map(|r| r.member(&node_id(n)).unwrap());
            assert_eq!(here.standing, there.standing, "{n}");
            assert_eq!(here.can_refute(), there.can_refute(), "{n}");
        }
    }

    proptest! {
        /// Two members vote to remove nodes that refute, and one of the two sometimes reuses vote
        /// numbers. Every delivery order must give the same roster. A removal must never be undone
        /// if it is among the honest member's first [`ALONE_MAX`], or if both members voted for it.
        #[test]
        fn removals_converge_and_final_ones_persist(
            steps in prop::collection::vec((0..3u8, 3..11u8, any::<bool>()), 1..30),
            order in prop::collection::vec(any::<u32>(), 30),
        ) {
            let mut a = replica_with_members(10);
            let mut changes = Vec::new();
            for (at, (what, n, reuses_number)) in steps.into_iter().enumerate() {
                let wall_ms = 100 + at as u64;
                let roster = Roster::of(&a);
                let was_asked = roster.member(&node_id(n)).unwrap().has_removal_vote_from(&node_id(1 + what));
                changes.push(match what {
                    0 if !was_asked => vote_to_remove(&mut a, n, 1, wall_ms),
                    1 if !was_asked => {
                        let counted = if reuses_number { Roster::default() } else { roster };
                        let edit = counted.removal(node_id(2), wall_ms);
                        write_as_node(&mut a, 2, &member_path(&node_id(n)), edit, wall_ms)
                    }
                    _ => refute_removal(&mut a, n, wall_ms),
                });
            }
            let mut turned: Vec<_> = changes.iter().zip(order).collect();
            turned.sort_by_key(|(_, turn)| *turn);
            let mut receiver = replica_with_members(10);
            let mut out = BTreeSet::new();
            for (change, _) in turned {
                merge_change(&mut receiver, change.clone());
                let roster = Roster::of(&receiver);
                for n in 3..=10 {
                    let member = roster.member(&node_id(n)).unwrap();
                    let is_final = matches!(member.standing, MembershipState::Removed(_))
                        && member.removals.iter().any(|r| r.asked.by == node_id(1) && r.solo_numbers().count() > 0);
                    if is_final || member.removals.len() >= VOTES_REQUIRED {
                        out.insert(n);
                    }
                }
                prop_assert!(out.iter().all(|n| !roster.is_current(&node_id(*n))));
            }
            prop_assert_eq!(Roster::of(&receiver), Roster::of(&a));
        }
    }
}
