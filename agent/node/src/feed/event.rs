//! The events shown by `peerage events`, and their messages.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_access_proto::Access;
use peerage_cluster::roster::{Member, MembershipStamp, Roster, RosterEvent};
use peerage_crdt::{Path, SignedChange};
use peerage_swim::liveness::{LivenessEvent, RecoveryKind, State, StateReason};
use peerage_types::id::NodeId;
use peerage_types::redact::redact;
use peerage_types::time::HumanDuration;
use serde_json::{Value, json};

/// Maximum number of fields listed for a change.
const FIELDS_LISTED_MAX: usize = 16;

/// A cluster event, as observed by this node.
#[derive(Debug, Clone, PartialEq)]
pub struct FeedEvent {
    /// The machine-readable event kind.
    pub kind: &'static str,
    /// The name of the node that the event is about.
    pub node: Option<String>,
    /// A human-readable description of what happened and why.
    pub message: String,
    /// Details that depend on the kind.
    pub data: Value,
}

impl FeedEvent {
    /// Returns the approximate size in bytes.
    pub fn bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 512;
        OVERHEAD_BYTES + self.message.len()
    }

    /// Creates an event without structured data, for something that only this node observed. `name`
    /// is the node that it is about.
    pub fn local_observation(kind: &'static str, name: &str, message: String) -> Self {
        Self { kind, node: Some(name.to_owned()), message: redact(&message), data: Value::Null }
    }

    /// Creates the event for a roster change.
    pub fn of_roster(event: &RosterEvent, roster: &Roster) -> Self {
        match event {
            RosterEvent::Joined(member) => {
                let by = roster.name_of(&member.admitted_by);
                let message = format!("{} joined, admitted by {by}", member.name);
                let data = json!({ "id": member.id, "stamp": member.admitted.to_string() });
                Self::of_member("joined", member, message, data)
            }
            RosterEvent::Left(member, ending) => {
                let node_name = roster.name_of(&ending.by);
                let message = format!(
                    "{} left the cluster, at the request of {} on {node_name}",
                    member.name, ending.who
                );
                let data = json!({ "id": member.id, "ended_ms": ending.at_ms });
                Self::of_member("left", member, message, data)
            }
            RosterEvent::Removed(member, ending) => {
                let node_name = roster.name_of(&ending.by);
                let message = format!(
                    "{} was removed from the cluster by {} on {node_name}",
                    member.name, ending.who
                );
                let data = json!({ "id": member.id, "ended_ms": ending.at_ms });
                Self::of_member("removed", member, message, data)
            }
            RosterEvent::Objected(member, removal_request) => {
                let name = &member.name;
                let who = removal_request.describe(roster);
                let message = format!(
                    "{who} asked to remove {name}, but it is online and objects: it stays a \
                     member until another member runs `peerage node confirm {name}`"
                );
                Self::of_member("objected", member, message, json!({ "id": member.id }))
            }
            RosterEvent::DataCenterRenamed(before) => {
                let message =
                    format!("the cluster {before} was renamed to {}", roster.datacenter_name);
                Self { kind: "renamed", node: None, message, data: Value::Null }
            }
            RosterEvent::Renamed(member, before) => {
                let message = match roster.name_conflict_winner(member) {
                    None => format!("{before} was renamed to {}", member.name),
                    Some(holder) => format!(
                        "{before} is now shown as {}, because {} already had the name {}; rename \
                         it with `peerage node rename {} NEW`",
                        member.name,
                        holder.id.short(),
                        member.given_name,
                        member.name
                    ),
                };
                Self::of_member("renamed", member, message, json!({ "id": member.id }))
            }
            RosterEvent::Unaccepted(member) => {
                let name = &member.name;
                let why = roster.why_unaccepted(member);
                let message = format!(
                    "{name} cannot admit nodes until it is accepted: {}; run `peerage node \
                     accept {name}` to keep it, or `peerage node remove {name}`",
                    why.unwrap_or_default()
                );
                Self::of_member("unaccepted", member, message, json!({ "id": member.id }))
            }
            RosterEvent::Accepted(member) => {
                let message = match &member.accepted {
                    Some(MembershipStamp { by, who, .. }) => {
                        let node_name = roster.name_of(by);
                        format!("{} was accepted by {who} on {node_name}", member.name)
                    }
                    None => format!(
                        "{} was accepted together with the node that admitted it",
                        member.name
                    ),
                };
                Self::of_member("accepted", member, message, json!({ "id": member.id }))
            }
        }
    }

    fn of_member(kind: &'static str, member: &Member, message: String, data: Value) -> Self {
        Self { kind, node: Some(member.name.to_string()), message, data }
    }

    /// Creates the event for a liveness change.
    pub fn of_liveness(event: &LivenessEvent, roster: &Roster) -> Self {
        let name = roster.name_of(&event.node);
        let kind = match event.to {
            State::Unknown => "unknown",
            State::Alive => "alive",
            State::Suspect => "suspect",
            State::Down => "down",
            State::Left => "stopped",
        };
        let why = reason(&event.why, roster);
        let message = match (&event.why, event.to) {
            (StateReason::Back { .. }, _) => format!("{name} is {why}"),
            (StateReason::Met | StateReason::Answered, State::Alive) => format!("{name} is online"),
            (StateReason::Goodbye, _) => format!("the agent on {name} was stopped"),
            (_, State::Alive) => format!("{name} is online: {why}"),
            (_, State::Suspect) => format!("{name} may be offline: {why}"),
            (_, State::Down | State::Left) => format!("{name} is offline: {why}"),
            (_, State::Unknown) => format!("the state of {name} is unknown: {why}"),
        };
        let restarted = matches!(event.why, StateReason::Back { how: RecoveryKind::Restarted, .. });
        Self {
            kind,
            message,
            node: Some(name),
            data: json!({ "id": event.node, "was": event.from.to_string(), "restarted": restarted }),
        }
    }

    /// Creates the event for an access-control change. Returns `None` if the change is not worth
    /// reporting.
    pub fn of_access(change: &SignedChange, access: &Access, roster: &Roster) -> Option<Self> {
        let message = access.describe_change(change, roster)?;
        let node = Some(roster.name_of(&change.dot.writer.node));
        let data = json!({ "stamp": change.stamp().to_string() });
        Some(Self { kind: "access", node, message, data })
    }

    /// Creates the event for an administrator's approval of the destination to which the secrets of
    /// the document `path` are sent.
    pub(crate) fn from_secret_approval(
        change: &SignedChange,
        path: &Path,
        roster: &Roster,
    ) -> Self {
        let who = &change.actor.who;
        let node_name = roster.name_of(&change.dot.writer.node);
        let message =
            format!("{path}: the destination of its secrets was approved by {who} on {node_name}");
        let data = json!({ "path": path, "stamp": change.stamp().to_string() });
        Self { kind: "secrets", node: Some(node_name), message, data }
    }

    /// Creates the event for a temporary change that was reverted because it was not confirmed in
    /// time.
    pub fn of_ended_trial(trial: &SignedChange, roster: &Roster) -> Self {
        let node_name = roster.name_of(&trial.dot.writer.node);
        let fields = trial.touched_fields().map(|field| field.as_str()).take(FIELDS_LISTED_MAX);
        let fields = fields.collect::<Vec<_>>().join(", ");
        let message = format!(
            "{}: the change to {fields} was reverted, because the trial that {} started on \
             {node_name} was not confirmed",
            trial.path, trial.actor.who
        );
        let data =
            json!({ "path": trial.path, "stamp": trial.stamp().to_string(), "reverted": true });
        Self { kind: "settings", node: Some(node_name), message, data }
    }

    /// Creates the event for a settings change that was written on the node with the given name.
    pub fn of_change(change: &SignedChange, node_name: String) -> Self {
        let who = &change.actor.who;
        let touched = change.set.keys().chain(&change.unset).map(|field| field.as_str());
        let touched = touched.take(FIELDS_LISTED_MAX).collect::<Vec<_>>();
        let message = if let Some(trial) = &change.trial {
            let lasts_ms = trial.until_ms.saturating_sub(change.at.wall_ms());
            let fields = touched.join(", ");
            let lasts = HumanDuration(Duration::from_millis(lasts_ms));
            format!("{}: {who} on {node_name} changed {fields} as a trial for {lasts}", change.path)
        } else if change.remove {
            format!("{} was removed by {who} on {node_name}", change.path)
        } else {
            format!("{}: {} changed by {who} on {node_name}", change.path, touched.join(", "))
        };
        let data = json!({
            "path": change.path, "fields": touched, "stamp": change.stamp().to_string(),
        });
        Self { kind: "settings", node: Some(node_name), message, data }
    }

    /// Summarizes a large batch of changes as one event per user and node.
    pub fn of_many_changes<'c>(
        changes: impl Iterator<Item = &'c SignedChange>,
        roster: &Roster,
    ) -> Vec<Self> {
        let mut counts: BTreeMap<(NodeId, &str), usize> = BTreeMap::new();
        for change in changes {
            *counts.entry((change.dot.writer.node, &change.actor.who)).or_default() += 1;
        }

        let events = counts.into_iter().map(|((node, who), count)| {
            let node_name = roster.name_of(&node);
            let message = format!("{who} changed or removed {count} documents on {node_name}");
            Self {
                kind: "settings",
                node: Some(node_name),
                message,
                data: json!({ "documents": count }),
            }
        });
        events.collect()
    }
}

/// Describes the reason for a node's liveness state, using node names instead of ids.
pub fn reason(why: &StateReason, roster: &Roster) -> String {
    why.describe(|node| roster.name_of(node))
}
