//! Reports a node that has gone offline in maintenance and does not come back.
//!
//! Its `down` event was suppressed when it happened, and the failure detector does not repeat it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerage_inventory::Maintenance;
use peerage_node::feed::FeedEvent;
use peerage_node::node::Node;
use peerage_swim::liveness::State;
use peerage_types::id::NodeId;
use serde_json::json;
use tokio::time::{sleep, timeout};

/// Well below the window in which the notifications of several nodes count as one.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The shortest time between two checks.
const COALESCE_DELAY: Duration = Duration::from_millis(100);

/// The members that are or were in maintenance, and have not been seen online since it ended.
#[derive(Default)]
struct Absences(BTreeMap<NodeId, Absence>);

enum Absence {
    /// Online at the last check. It can go offline and lose its mark before the next one.
    NotBegun,
    /// Not online since this monotonic time, in milliseconds.
    Since(u64),
    Reported,
}

impl Absences {
    /// Returns why a member is to be reported now, if it is. `now_ms` is monotonic.
    fn observe(
        &mut self,
        node: NodeId,
        state: State,
        mark: Option<&Maintenance>,
        now_ms: u64,
    ) -> Option<&'static str> {
        // The failure of a member that is only suspected will be reported as usual.
        if mark.is_none() && matches!(state, State::Alive | State::Suspect) {
            self.0.remove(&node);
            return None;
        }
        if state == State::Alive {
            self.0.insert(node, Absence::NotBegun);
            return None;
        }
        if mark.is_some() {
            self.0.entry(node).or_insert(Absence::NotBegun);
        }
        let absence = self.0.get_mut(&node)?;
        let since_ms = match *absence {
            Absence::NotBegun => now_ms,
            Absence::Since(since_ms) => since_ms,
            Absence::Reported => return None,
        };
        *absence = Absence::Since(since_ms);
        let offline_ms = now_ms.saturating_sub(since_ms);
        let why = match mark {
            Some(mark) if mark.is_overdue(offline_ms) => "it has not come back from maintenance",
            Some(_) => return None,
            None => "its maintenance has ended, and it is not back",
        };
        *absence = Absence::Reported;
        Some(why)
    }
}

/// Watches the members for as long as the agent runs.
pub async fn run(node: Arc<Node>) {
    let mut absences = Absences::default();
    // Joins, changes of state and changes of a mark all publish an event.
    let mut events = node.events().watch_count();
    loop {
        sleep(COALESCE_DELAY).await;
        let _ = timeout(CHECK_INTERVAL, events.changed()).await;
        let Some(membership) = node.membership() else { continue };
        let roster = membership.roster();
        let labels = membership.labels();
        let now = node.now();
        let mono_ms = now.mono.as_millis() as u64;
        absences.0.retain(|id, _| roster.is_current(id));
        let is_watched =
            |id: &NodeId| labels.maintenance(id).is_some() || absences.0.contains_key(id);
        let watched = Vec::from_iter(roster.others(membership.me).filter(is_watched));
        for id in watched {
            let state =
                membership.members.status(&id).map_or(State::Unknown, |status| status.state);
            let Some(why) = absences.observe(id, state, labels.maintenance(&id), mono_ms) else {
                continue;
            };
            let name = roster.name_of(&id);
            let event =
                FeedEvent::local_observation("down", &name, format!("{name} is offline: {why}"));
            let data = json!({"id": id, "was": "down", "restarted": false, "overdue": true});
            node.events().publish(FeedEvent { data, ..event }, now.wall_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use peerage_inventory::Phase;

    use super::*;

    #[test]
    fn absent_node_is_reported_once_when_it_is_overdue_or_its_mark_is_cleared() {
        let [repair, shut_down] = ["repair", Maintenance::SHUT_DOWN]
            .map(|reason| Maintenance::in_phase(None, Phase::Marked, ("root", reason), 0));
        let mut absences = Absences::default();
        for (minute, is_alive, mark, is_reported) in [
            (0, false, None, false),
            (10, false, Some(&repair), false),
            (39, false, Some(&repair), false),
            (40, false, Some(&repair), true),
            (90, false, Some(&repair), false),
            (91, true, Some(&repair), false),
            (92, false, Some(&shut_down), false),
            (900, false, Some(&shut_down), false),
            (901, false, None, true),
            (902, false, None, false),
            (903, true, Some(&repair), false),
            (904, false, None, true),
            (905, true, None, false),
            (906, false, None, false),
        ] {
            let state = if is_alive { State::Alive } else { State::Down };
            let why = absences.observe(NodeId([1; 32]), state, mark, minute * 60_000);
            assert_eq!(why.is_some(), is_reported, "minute {minute}");
        }
    }
}
