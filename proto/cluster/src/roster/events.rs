//! What people want to hear of how the roster changes.

use super::{Ending, Member, Roster, Standing};

/// A change of the roster that people want to hear of.
#[derive(Debug, Clone, PartialEq)]
pub enum RosterEvent {
    /// A node was admitted.
    Joined(Member),
    /// A node left.
    Left(Member, Ending),
    /// A node was removed.
    Removed(Member, Ending),
    /// A node objects to its removal, which waits for a second member's word.
    Objected(Member, Ending),
    /// A node shows another name; the earlier one comes with it.
    Renamed(Member, String),
    /// The Data Center has another name; the earlier one comes with it.
    DataCenterRenamed(String),
    /// A node came in beyond the uses of an invitation, or through a member that did.
    Unaccepted(Member),
    /// A node that came in so is accepted.
    Accepted(Member),
}

impl Roster {
    /// The changes from an earlier roster to this one that people want to hear of.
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
                (Standing::Removed(_) | Standing::Member, Some(Standing::Removed(_))) => {}
                (Standing::Member, _) => events.push(RosterEvent::Joined(member.clone())),
                (Standing::Left(e), _) => {
                    events.push(RosterEvent::Left(member.clone(), e.clone()));
                }
                (Standing::Removed(e), _) => {
                    events.push(RosterEvent::Removed(member.clone(), e.clone()));
                }
            }
            let objected = member.asked_out();
            let objected = objected.filter(|_| before.is_none_or(|b| b.asked_out().is_none()));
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
