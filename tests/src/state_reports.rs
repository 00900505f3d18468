//! Collects the member state changes that agents report in their event streams.

use std::collections::BTreeSet;
use std::fmt;

use crate::agent::Agent;
use crate::wait::SOON;

/// A state change of one node, as reported by another.
#[derive(Debug, Clone)]
pub struct StateReport {
    /// The reporting node.
    pub reporter: String,
    /// The node whose state changed.
    pub subject: String,
    /// The new state: `alive`, `suspect`, `down` or `stopped`.
    pub kind: String,
    /// The agent's timestamp.
    pub at: String,
    /// The event message.
    pub message: String,
}

impl fmt::Display for StateReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} says: {}", self.at, self.reporter, self.message)
    }
}

/// The state changes that some agents have reported since this value was created.
#[derive(Debug)]
pub struct StateReports {
    /// For each agent, the ID of the last event that was read.
    last_event_ids: Vec<Option<String>>,
    reports: Vec<StateReport>,
}

impl StateReports {
    /// Starts collecting, ignoring earlier events.
    pub fn from_now(agents: &[Agent]) -> Self {
        let mut verdicts = Self { last_event_ids: vec![None; agents.len()], reports: Vec::new() };
        verdicts.read_new_events(agents);
        verdicts.reports.clear();
        verdicts
    }

    /// Reads the new events of `agents`, which must be the same agents as at creation. An agent
    /// keeps only a few thousand events, so call this often enough.
    ///
    /// # Panics
    /// If an agent does not respond, or has dropped events since the last call.
    #[track_caller]
    pub fn read_new_events(&mut self, agents: &[Agent]) -> &[StateReport] {
        for (agent, last) in agents.iter().zip(&mut self.last_event_ids) {
            let mut events = agent
                .client()
                .open_event_stream("events?follow=false", last.as_deref())
                .unwrap_or_else(|why| panic!("{} does not stream its events: {why}", agent.name()));
            while let Some(event) = events.next(SOON) {
                let is_whole = last.is_none() || event.data["missed"].is_null();
                assert!(is_whole, "{} has forgotten some: {}", agent.name(), event.data);
                let word = |field: &str| event.data[field].as_str().unwrap_or_default().to_owned();
                *last = Some(event.id);
                self.reports.push(StateReport {
                    reporter: agent.name().to_owned(),
                    subject: word("node"),
                    kind: word("kind"),
                    at: word("at"),
                    message: word("message"),
                });
            }
        }
        &self.reports
    }

    /// Resets the position for a restarted agent, whose event IDs start over.
    pub fn on_restart(&mut self, index: usize) {
        self.last_event_ids[index] = None;
    }

    /// Returns the collected events of this kind. Those that an agent kept across a restart were read
    /// twice, and count once.
    pub fn of_kind(&self, kind: &str) -> Vec<&StateReport> {
        let mut seen = BTreeSet::new();
        let reports = self.reports.iter().filter(|it| it.kind == kind);
        reports.filter(|it| seen.insert((&it.reporter, &it.at, &it.message))).collect()
    }

    /// Reads the new events like [`StateReports::read_new_events`], and returns the collection.
    #[must_use]
    #[track_caller]
    pub fn finish(mut self, agents: &[Agent]) -> Self {
        self.read_new_events(agents);
        self
    }

    /// Asserts that no node was declared down. A host that stalls makes this fail, so it is for the
    /// long tests.
    ///
    /// # Panics
    /// If one was. The message names the reporter and the reason.
    #[track_caller]
    pub fn assert_none_down(&mut self, agents: &[Agent]) {
        self.read_new_events(agents);
        let down: Vec<_> = self.of_kind("down").iter().map(ToString::to_string).collect();
        assert!(
            down.is_empty(),
            "{} times a node that lives was called down: {down:#?}",
            down.len()
        );
    }
}
