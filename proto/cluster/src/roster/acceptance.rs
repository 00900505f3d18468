//! Members admitted beyond an invitation's use limit. They cannot admit others until they are
//! accepted.
//!
//! During a partition, two members may each admit a node with a single-use invitation. Neither
//! acted wrongly and neither new node is removed, but one of them may have used leaked Join
//! Information. All nodes therefore apply the same rules:
//!
//! - Nodes that used one invitation are ordered by the start of their membership, then by ID. Those
//!   beyond the signed use limit are *unaccepted*. A node that has since left or been removed still
//!   counts as a use.
//! - A node is also unaccepted if it was admitted or invited by an unaccepted member whose own
//!   membership began earlier.
//! - Accepting a member also clears the nodes that joined through it.
//!
//! An unaccepted member reads and writes like any other. It cannot issue invitations, those that it
//! signed are not honoured, and it admits no nodes; joiners move on to the next seed.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Document, Edit};
use peerage_types::id::{InviteId, NodeId};
use peerage_types::time::Hlc;
use serde_json::{Value, json};

use super::fields::edit_setting_fields;
use super::{Member, MembershipStamp, Roster, Unaccepted};

/// The member record field that holds the acceptance.
const ACCEPTED: &str = "accepted";

/// Maximum number of an invitation's earlier users listed in a message.
const NAMED_MAX: usize = 3;

/// Returns who accepted a member that joined beyond an invitation's use limit, and when. Returns
/// `None` unless the acceptance is for `invite`, the invitation that the member joined with.
pub(super) fn read_acceptance(
    document: &Document,
    invite: Option<InviteId>,
) -> Option<MembershipStamp> {
    let (_, value, change) = document.fields().find(|(field, _, _)| field.as_str() == ACCEPTED)?;
    let accepted_for =
        value.get("invite").and_then(Value::as_str).and_then(|text| text.parse().ok());
    (accepted_for == invite).then(|| MembershipStamp::from_change(change))
}

impl Roster {
    /// Returns the edit that accepts a member, for [`member_path`](super::member_path). It applies
    /// only to the invitation that the member joined with.
    pub fn accept_edit(member: &Member) -> Edit {
        edit_setting_fields([(ACCEPTED, json!({"invite": member.invite}))])
    }

    /// Whether a member is allowed to accept nodes that joined beyond an invitation's use limit. It
    /// must not be awaiting acceptance itself. If every remaining member awaits acceptance, all are
    /// allowed, to avoid a deadlock.
    pub fn may_accept(&self, id: &NodeId) -> bool {
        self.member(id).is_some_and(|member| member.unaccepted.is_none())
            || self.current().all(|member| member.unaccepted.is_some())
    }

    /// Returns a message on why a member cannot admit nodes. `None` if it can, or is not a current
    /// member.
    pub fn why_unaccepted(&self, member: &Member) -> Option<String> {
        if !member.is_current() {
            return None;
        }
        match member.unaccepted.as_ref()? {
            Unaccepted::Beyond { invite, uses } => {
                let earlier_users =
                    self.invite_users(invite).take(*uses as usize).map(|(_, id)| id);
                let names: Vec<_> =
                    earlier_users.take(NAMED_MAX).map(|id| self.name_of(&id)).collect();
                let nodes = if *uses == 1 { "node" } else { "nodes" };
                let more = if *uses as usize > NAMED_MAX { " and others" } else { "" };
                Some(format!(
                    "its invitation {} is limited to {uses} {nodes}, and was already used by \
                     {}{more}",
                    invite.short(),
                    names.join(", ")
                ))
            }
            Unaccepted::Through(other) => Some(format!(
                "it was admitted by {}, which joined after its own invitation was used up",
                self.name_of(other)
            )),
        }
    }

    /// Returns the nodes that used an invitation, in order of use, including those that later
    /// rejoined with another.
    fn invite_users(&self, invite: &InviteId) -> impl Iterator<Item = (Hlc, NodeId)> {
        let users =
            self.all().filter_map(|member| Some((member.invite_used_at(invite)?, member.id)));
        BTreeSet::from_iter(users).into_iter()
    }

    /// Recomputes which members await acceptance because an invitation's use limit was exceeded.
    pub(super) fn update_acceptance(&mut self) {
        let reasons = self.find_unaccepted();
        let changed: Vec<_> = self
            .all()
            .filter(|member| member.unaccepted.as_ref() != reasons.get(&member.id))
            .map(|member| member.id)
            .collect();
        for id in changed {
            let unaccepted = reasons.get(&id).cloned();
            self.update_member(&id, |member| member.unaccepted = unaccepted);
        }
    }

    fn find_unaccepted(&self) -> BTreeMap<NodeId, Unaccepted> {
        let mut use_counts: BTreeMap<InviteId, u32> = BTreeMap::new();
        for invite in self.all().flat_map(Member::invites_used) {
            *use_counts.entry(invite).or_default() += 1;
        }

        let mut unaccepted = BTreeMap::new();
        for (invite, use_count) in use_counts {
            let limit = self.invite(&invite).and_then(|record| record.uses());
            let Some(limit) = limit.filter(|limit| use_count > *limit) else { continue };
            for (_, id) in self.invite_users(&invite).skip(limit as usize) {
                // A node that has since rejoined with another invitation is evaluated against that.
                if let Some(member) = self.member(&id)
                    && member.invite == Some(invite)
                    && member.accepted.is_none()
                {
                    unaccepted.insert(id, Unaccepted::Beyond { invite, uses: limit });
                }
            }
        }

        // Add the nodes admitted by unaccepted members, transitively, until a round finds none.
        while !unaccepted.is_empty() {
            let sponsored: Vec<_> = self
                .all()
                .filter(|member| member.accepted.is_none() && !unaccepted.contains_key(&member.id))
                .filter_map(|member| {
                    Some((member.id, self.unaccepted_sponsor(member, &unaccepted)?))
                })
                .collect();
            if sponsored.is_empty() {
                break;
            }
            unaccepted.extend(sponsored.into_iter().map(|(id, by)| (id, Unaccepted::Through(by))));
        }
        unaccepted
    }

    /// Returns the node that admitted or invited `member`, if that node is unaccepted.
    fn unaccepted_sponsor(
        &self,
        member: &Member,
        unaccepted: &BTreeMap<NodeId, Unaccepted>,
    ) -> Option<NodeId> {
        let issuer = member.invite.and_then(|invite| self.invite(&invite)?.issuer());
        [member.admitted_by].into_iter().chain(issuer).find(|id| {
            // A node is unaffected if it was admitted before the unaccepted member left and rejoined.
            *id != member.id
                && unaccepted.contains_key(id)
                && self.member(id).is_some_and(|sponsor| sponsor.since <= member.since)
        })
    }
}

#[cfg(test)]
mod tests {
    use peerage_crdt::{Replica, SignedChange};
    use peerage_types::identity::Keypair;
    use proptest::prelude::*;

    use super::*;
    use crate::roster::tests::{invitation, merge_change, replica, write_as_node, write_edit};
    use crate::roster::{RosterEvent, invite_path, member_path};

    const INVITE: InviteId = InviteId([7; 32]);
    const OTHER: InviteId = InviteId([8; 32]);

    fn keypair(n: u8) -> Keypair {
        Keypair::from_seed([n; 32])
    }

    fn node_id(n: u8) -> NodeId {
        keypair(n).node_id()
    }

    fn admit_node(
        replica: &mut Replica,
        node: u8,
        author: u8,
        invite: Option<InviteId>,
        wall_ms: u64,
    ) -> SignedChange {
        let name = format!("pve-{node}").parse().unwrap();
        let edit = Roster::of(replica).admission(&node_id(node), &name, &[], invite, wall_ms);
        write_as_node(replica, author, &member_path(&node_id(node)), edit, wall_ms)
    }

    fn record_invite(
        replica: &mut Replica,
        issuer: u8,
        invite: InviteId,
        uses: u32,
    ) -> SignedChange {
        let edit = Roster::invite_edit(&invitation(&keypair(issuer), invite, uses));
        write_edit(replica, &invite_path(&invite), edit, 10)
    }

    fn accept_node(replica: &mut Replica, node: u8, author: u8) {
        let roster = Roster::of(replica);
        let edit = Roster::accept_edit(roster.member(&node_id(node)).unwrap());
        write_as_node(replica, author, &member_path(&node_id(node)), edit, 9000);
    }

    fn remove_node(replica: &mut Replica, node: u8, author: u8, wall_ms: u64) {
        let edit = Roster::of(replica).removal(node_id(author), wall_ms);
        write_as_node(replica, author, &member_path(&node_id(node)), edit, wall_ms);
    }

    fn unaccepted_nodes(replica: &Replica) -> Vec<u8> {
        let roster = Roster::of(replica);
        (1..20)
            .filter(|n| roster.member(&node_id(*n)).is_some_and(|m| m.unaccepted.is_some()))
            .collect()
    }

    /// Returns the founder's replica, with a single-use invitation.
    fn founder_replica() -> Replica {
        let mut a = replica(1);
        admit_node(&mut a, 1, 1, None, 1);
        record_invite(&mut a, 1, INVITE, 1);
        a
    }

    #[test]
    fn second_user_of_single_use_invite_is_unaccepted() {
        let mut a = founder_replica();
        let mut b = replica(2);
        let later = admit_node(&mut b, 4, 2, Some(INVITE), 2000);
        let before = Roster::of(&a);
        admit_node(&mut a, 3, 1, Some(INVITE), 1000);
        assert_eq!(unaccepted_nodes(&a), [] as [u8; 0]);
        merge_change(&mut a, later);
        assert_eq!(unaccepted_nodes(&a), [4]);
        let roster = Roster::of(&a);
        let why = roster.why_unaccepted(roster.member(&node_id(4)).unwrap()).unwrap();
        assert!(why.contains("is limited to 1 node, and was already used by pve-3"), "{why}");
        let is_expected =
            |event: &RosterEvent| matches!(event, RosterEvent::Unaccepted(m) if m.id == node_id(4));
        assert!(roster.events_since(&before).iter().any(is_expected));

        accept_node(&mut a, 4, 1);

        assert_eq!(unaccepted_nodes(&a), [] as [u8; 0]);
        let is_expected =
            |event: &RosterEvent| matches!(event, RosterEvent::Accepted(m) if m.id == node_id(4));
        assert!(Roster::of(&a).events_since(&roster).iter().any(is_expected));
    }

    #[test]
    fn removed_node_still_counts_as_a_use() {
        let mut a = founder_replica();
        admit_node(&mut a, 3, 1, Some(INVITE), 1000);
        remove_node(&mut a, 3, 1, 1500);
        admit_node(&mut a, 4, 1, Some(INVITE), 2000);
        assert_eq!(unaccepted_nodes(&a), [4]);
    }

    /// A member that joined beyond the use limit admits a node and issues an invitation. The nodes
    /// that join through it must await acceptance too.
    #[test]
    fn unaccepted_status_is_transitive() {
        let mut a = founder_replica();
        admit_node(&mut a, 3, 1, Some(INVITE), 1000);
        admit_node(&mut a, 4, 1, Some(INVITE), 2000);
        admit_node(&mut a, 5, 4, None, 3000);
        record_invite(&mut a, 4, OTHER, 5);
        admit_node(&mut a, 6, 1, Some(OTHER), 4000);
        admit_node(&mut a, 7, 6, None, 5000);
        assert_eq!(unaccepted_nodes(&a), [4, 5, 6, 7]);
        accept_node(&mut a, 6, 1);
        assert_eq!(unaccepted_nodes(&a), [4, 5]);
        accept_node(&mut a, 4, 1);
        assert_eq!(unaccepted_nodes(&a), [] as [u8; 0]);
    }

    /// If the founder leaves and rejoins with a used invitation, the nodes that it admitted earlier
    /// must stay accepted.
    #[test]
    fn over_limit_rejoin_does_not_affect_earlier_admissions() {
        let mut a = founder_replica();
        admit_node(&mut a, 3, 1, None, 1000);
        write_as_node(&mut a, 1, &member_path(&node_id(1)), Roster::leave_edit(2000), 2000);
        admit_node(&mut a, 4, 3, Some(INVITE), 2500);
        admit_node(&mut a, 1, 3, Some(INVITE), 3000);
        assert_eq!(unaccepted_nodes(&a), [1]);
        admit_node(&mut a, 5, 1, None, 4000);
        assert_eq!(unaccepted_nodes(&a), [1, 5]);
    }

    /// If an invitation's first user rejoins with another one, that must not free a use or clear
    /// the second user.
    #[test]
    fn invite_stays_used_after_its_user_rejoins() {
        let mut a = founder_replica();
        record_invite(&mut a, 1, OTHER, 1);
        admit_node(&mut a, 3, 1, Some(INVITE), 1000);
        admit_node(&mut a, 4, 1, Some(INVITE), 2000);
        assert_eq!(unaccepted_nodes(&a), [4]);
        for at in [3000, 4000] {
            write_as_node(&mut a, 3, &member_path(&node_id(3)), Roster::leave_edit(at), at);
            admit_node(&mut a, 3, 1, Some(OTHER), at + 500);
        }
        assert_eq!(unaccepted_nodes(&a), [4]);
        let used: Vec<_> = Roster::of(&a).admitted_with(&INVITE).collect();
        assert_eq!(used.len(), 2);
    }

    #[test]
    fn acceptance_does_not_carry_over_to_a_rejoin() {
        let mut a = founder_replica();
        record_invite(&mut a, 1, OTHER, 1);
        admit_node(&mut a, 3, 1, Some(INVITE), 1000);
        admit_node(&mut a, 5, 1, Some(OTHER), 1000);
        admit_node(&mut a, 4, 1, Some(INVITE), 2000);
        accept_node(&mut a, 4, 1);
        write_as_node(&mut a, 4, &member_path(&node_id(4)), Roster::leave_edit(9500), 9500);
        admit_node(&mut a, 4, 1, Some(OTHER), 9600);
        assert_eq!(unaccepted_nodes(&a), [4]);
    }

    #[test]
    fn unaccepted_member_may_accept_only_as_last_resort() {
        let mut a = founder_replica();
        admit_node(&mut a, 3, 1, Some(INVITE), 1000);
        admit_node(&mut a, 4, 1, Some(INVITE), 2000);
        let may = |a: &Replica| [1, 3, 4].map(|n| Roster::of(a).may_accept(&node_id(n)));
        assert_eq!(may(&a), [true, true, false]);
        for n in [1, 3] {
            remove_node(&mut a, n, 4, 3000);
        }
        assert!(Roster::of(&a).may_accept(&node_id(4)));
    }

    #[test]
    fn unknown_use_limit_leaves_members_accepted() {
        let mut a = founder_replica();
        for n in 3..6 {
            admit_node(&mut a, n, 1, Some(OTHER), 1000 + u64::from(n));
        }
        assert_eq!(unaccepted_nodes(&a), [] as [u8; 0]);
        // The invitation's record, which holds the use limit, arrives after the admissions.
        record_invite(&mut a, 1, OTHER, 2);
        assert_eq!(unaccepted_nodes(&a), [5]);
    }

    proptest! {
        /// Every delivery order must mark the same members as unaccepted. Their number equals the
        /// number of uses beyond the limit.
        #[test]
        fn unaccepted_set_is_independent_of_delivery_order(
            times in prop::collection::vec(100..105u64, 1..8),
            uses in 1..4u32,
            rotation in any::<prop::sample::Index>(),
        ) {
            let mut writers = [replica(1), replica(2)];
            let mut changes = vec![record_invite(&mut writers[0], 1, INVITE, uses)];
            for (n, at) in times.iter().enumerate() {
                let writer = &mut writers[n % 2];
                changes.push(admit_node(writer, 10 + n as u8, 1 + (n % 2) as u8, Some(INVITE), *at));
            }
            let mut found = Vec::new();
            for turned in [false, true] {
                let mut receiver = replica(9);
                if turned {
                    let middle = rotation.index(changes.len());
                    changes.rotate_left(middle);
                }
                for change in &changes {
                    merge_change(&mut receiver, change.clone());
                }
                found.push(unaccepted_nodes(&receiver));
            }
            prop_assert_eq!(&found[0], &found[1]);
            prop_assert_eq!(found[0].len(), times.len().saturating_sub(uses as usize));
        }
    }
}
