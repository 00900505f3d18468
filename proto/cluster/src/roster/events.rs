//! User-facing events derived from roster changes.

use super::{Member, MembershipStamp, MembershipState, Roster};

/// A roster change that is reported to users.
#[derive(Debug, Clone, PartialEq)]
pub enum RosterEvent {
    /// A node was admitted.
    Joined(Member),
    /// A node left.
    Left(Member, MembershipStamp),
    /// A node was removed.
    Removed(Member, MembershipStamp),
    /// A node refuted its removal, which now needs a second member's vote.
    Objected(Member, MembershipStamp),
    /// A node's display name changed. Carries the old name.
    Renamed(Member, String),
    /// The cluster was renamed. Carries the old name.
    DataCenterRenamed(String),
    /// A node joined beyond an invitation's use limit, or through a member that did.
    Unaccepted(Member),
    /// A node that joined beyond an invitation's use limit was accepted, and can now admit others.
    Accepted(Member),
}

impl Roster {
    /// Returns the events that lead from `earlier` to this roster.
    pub fn events_since(&self, earlier: &Self) -> Vec<RosterEvent> {
        let mut events = Vec::new();
        let was = &earlier.datacenter_name;
        if !was.is_empty() && *was != self.datacenter_name {
            events.push(RosterEvent::DataCenterRenamed(was.clone()));
        }
        for member in self.all() {
            let before = earlier.member(&member.id);
            match (&member.standing, before.map(|before| &before.standing)) {
                (standing, Some(before)) if standing == before => {}
                (
                    MembershipState::Removed(_) | MembershipState::Member,
                    Some(MembershipState::Removed(_)),
                ) => {}
                (MembershipState::Member, _) => events.push(RosterEvent::Joined(member.clone())),
                (MembershipState::Left(e), _) => {
                    events.push(RosterEvent::Left(member.clone(), e.clone()));
                }
                (MembershipState::Removed(e), _) => {
                    events.push(RosterEvent::Removed(member.clone(), e.clone()));
                }
            }
            let objected = member.pending_removal();
            let objected =
                objected.filter(|_| before.is_none_or(|b| b.pending_removal().is_none()));
            events.extend(objected.map(|e| RosterEvent::Objected(member.clone(), e.clone())));
            let before_name = before.filter(|b| b.name != member.name && member.is_current());
            events
                .extend(before_name.map(|b| RosterEvent::Renamed(member.clone(), b.name.clone())));
            let was_held = before.is_some_and(|b| b.is_current() && b.unaccepted.is_some());
            match (was_held, member.is_current(), &member.unaccepted) {
                (false, true, Some(_)) => events.push(RosterEvent::Unaccepted(member.clone())),
                (true, true, None) => events.push(RosterEvent::Accepted(member.clone())),
                _ => {}
            }
        }
        events
    }
}
