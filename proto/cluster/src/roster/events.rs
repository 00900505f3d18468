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
        let old_name = &earlier.datacenter_name;
        if !old_name.is_empty() && *old_name != self.datacenter_name {
            events.push(RosterEvent::DataCenterRenamed(old_name.clone()));
        }
        for member in self.all() {
            let before = earlier.member(&member.id);
            match (&member.standing, before.map(|before| &before.standing)) {
                (state, Some(old_state)) if state == old_state => {}
                // A removal that is refuted or restated is neither a join nor a new removal.
                (
                    MembershipState::Removed(_) | MembershipState::Member,
                    Some(MembershipState::Removed(_)),
                ) => {}
                (MembershipState::Member, _) => events.push(RosterEvent::Joined(member.clone())),
                (MembershipState::Left(stamp), _) => {
                    events.push(RosterEvent::Left(member.clone(), stamp.clone()));
                }
                (MembershipState::Removed(stamp), _) => {
                    events.push(RosterEvent::Removed(member.clone(), stamp.clone()));
                }
            }
            if let Some(stamp) = member.pending_removal()
                && before.and_then(Member::pending_removal).is_none()
            {
                events.push(RosterEvent::Objected(member.clone(), stamp.clone()));
            }
            if let Some(before) = before
                && before.name != member.name
                && member.is_current()
            {
                events.push(RosterEvent::Renamed(member.clone(), before.name.clone()));
            }
            let was_unaccepted =
                before.is_some_and(|old| old.is_current() && old.unaccepted.is_some());
            match (was_unaccepted, member.is_current(), &member.unaccepted) {
                (false, true, Some(_)) => events.push(RosterEvent::Unaccepted(member.clone())),
                (true, true, None) => events.push(RosterEvent::Accepted(member.clone())),
                _ => {}
            }
        }
        events
    }
}
