//! What the agents believe about each other, and the events that they report.

use std::time::Duration;

use peerage_node::feed::FeedEvent;
use peerage_swim::liveness::State;

use super::Cluster;

/// An event from an agent's feed.
#[derive(Debug, Clone)]
pub(crate) struct Report {
    pub(crate) reporter: usize,
    pub(crate) event: FeedEvent,
}

impl Cluster {
    /// Returns the state of `subject` in the failure detector of `observer`.
    pub(crate) fn state(&self, observer: usize, subject: usize) -> Option<State> {
        let membership = self.hosts[observer].node()?.membership()?;
        Some(membership.members.status(&self.hosts[subject].id())?.state)
    }

    /// Waits until all other running agents see `subject` in `state`.
    #[track_caller]
    pub(crate) fn wait_for_state(
        &mut self,
        subject: usize,
        state: State,
        limit: Duration,
    ) -> Duration {
        self.wait_until(&format!("all see h{subject} as {state}"), limit, |cluster| {
            let mut observers = cluster.running().into_iter().filter(|host| *host != subject);
            observers.all(|observer| cluster.state(observer, subject) == Some(state))
        })
    }

    /// Waits until all running agents see each other as alive.
    #[track_caller]
    pub(crate) fn wait_all_alive(&mut self, limit: Duration) -> Duration {
        let all = self.running();
        self.wait_for_sides(&[&all], limit)
    }

    /// Waits until each host of `sides` sees its own side as alive and the other sides as down.
    #[track_caller]
    pub(crate) fn wait_for_sides(&mut self, sides: &[&[usize]], limit: Duration) -> Duration {
        let all = sides.concat();
        self.wait_until(&format!("the hosts see the sides {sides:?}"), limit, |cluster| {
            let sees_sides = |observer: usize, side: &[usize]| {
                all.iter().filter(|subject| **subject != observer).all(|subject| {
                    let expected = if side.contains(subject) { State::Alive } else { State::Down };
                    cluster.state(observer, *subject) == Some(expected)
                })
            };
            sides.iter().all(|side| side.iter().all(|observer| sees_sides(*observer, side)))
        })
    }

    /// Returns the events of one kind since the cluster was formed.
    pub(crate) fn reports(&self, kind: &str) -> Vec<&Report> {
        self.reports.iter().filter(|report| report.event.kind == kind).collect()
    }

    /// Asserts that no node was declared down since the cluster was formed.
    #[track_caller]
    pub(crate) fn assert_none_down(&self) {
        let down = self.reports("down");
        assert!(down.is_empty(), "false positives: {down:#?}");
    }

    /// Asserts that the other nodes have declared `subject` down, and nobody else.
    #[track_caller]
    pub(crate) fn assert_only_down(&self, subject: usize) {
        let name = Some(self.hosts[subject].name());
        let mut down = self.reports("down");
        down.retain(|report| report.reporter != subject);
        assert!(!down.is_empty(), "nobody has reported h{subject} as down");
        down.retain(|report| report.event.node != name);
        assert!(down.is_empty(), "false positives: {down:#?}");
    }

    pub(super) fn collect_reports(&mut self) {
        for (host, cursor) in self.hosts.iter().zip(&mut self.event_cursors) {
            let Some(node) = host.node() else { continue };
            let is_complete = node.events().catch_up(cursor, |event| {
                self.reports.push(Report { reporter: host.number, event: event.clone() });
            });
            assert!(is_complete, "{} has dropped events", host.name());
        }
    }
}
