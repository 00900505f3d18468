//! Converts node events into notifications, with ids that deduplicate them across nodes.

use std::collections::BTreeMap;

use peerage_types::notice::NoticeTopic;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::{EventId, Notification, Severity};

/// Maximum number of distinct events whose repetitions are counted.
const RECENT_MAX: usize = 4096;

/// Assigns each event the same id that other nodes assign to it.
#[derive(Debug, Default)]
pub struct Deduplicator {
    /// For each recent event that can recur: when it was last seen, in seconds, and how many times
    /// it occurred before. The count goes into the event ID, so that a node that goes down twice
    /// within seconds is reported twice.
    recent: BTreeMap<u64, (u64, u64)>,
}

impl Deduplicator {
    /// Returns the notification for an event, or `None` if the event is not worth one.
    pub fn observe(
        &mut self,
        kind: &str,
        node: Option<&str>,
        message: &str,
        data: &Value,
        at_ms: u64,
    ) -> Option<Notification> {
        let severity = event_severity(kind, data)?;
        let node = node.unwrap_or_default();
        let id = if !data["stamp"].is_null() || !data["ended_ms"].is_null() {
            // This event has its own unique stamp, so its ID omits the time. A node that was
            // offline sees the event much later than the others.
            EventId { hash: stable_hash(&[kind.as_bytes(), data.to_string().as_bytes()]), at_s: 0 }
        } else {
            // The message of a liveness event differs between nodes, so it is not hashed.
            let is_liveness_event = !data["was"].is_null();
            let hashed_message = if is_liveness_event { "" } else { message };
            let hash = stable_hash(&[kind, node, hashed_message].map(str::as_bytes));
            self.next_event_id(hash, at_ms / 1000)
        };
        let path = data["path"].as_str().unwrap_or_default();
        let [kind, node, path, message] = [kind, node, path, message].map(str::to_owned);
        Some(Notification { id, at_ms, severity, kind, node, path, message }.sanitize())
    }

    fn next_event_id(&mut self, hash: u64, at_s: u64) -> EventId {
        self.recent.retain(|_, (last_s, _)| last_s.abs_diff(at_s) <= 2 * EventId::DEDUP_WINDOW_S);
        let repetitions = self.recent.remove(&hash).map_or(0, |(_, count)| count + 1);
        if self.recent.len() < RECENT_MAX {
            self.recent.insert(hash, (at_s, repetitions));
        }
        EventId { hash: hash.wrapping_add(repetitions), at_s }
    }
}

/// Returns whether an event about a node in maintenance should be suppressed.
///
/// The node coming back online is still reported, since it might have been reported down before the
/// maintenance began. Threats to its data, user actions on it and an overdue return are
/// reported too.
pub fn is_expected_in_maintenance(kind: &str, data: &Value) -> bool {
    // A resource alert begins only once, so suppressing it now would lose it for good.
    let is_harmless = NoticeTopic::named(kind)
        .is_some_and(|topic| !topic.is_critical() && topic != NoticeTopic::Resources);
    let begins_harmless_notice = data["notice"] == "begins" && is_harmless;
    let is_expected_outage =
        matches!(kind, "down" | "stopped" | "path" | "guest") && data["overdue"] != true;
    is_expected_outage || begins_harmless_notice
}

fn event_severity(kind: &str, data: &Value) -> Option<Severity> {
    Some(match (kind, data["notice"].as_str()) {
        (_, Some("begins")) if NoticeTopic::named(kind).is_some_and(NoticeTopic::is_critical) => {
            Severity::Error
        }
        (_, Some("begins")) => Severity::Warning,
        (_, Some(_)) => Severity::Notice,
        // Send nothing for these states. A suspected failure is resolved within seconds, and a
        // starting agent sees all members as unknown at first.
        ("suspect" | "unknown", _) => return None,
        ("alive", _) if data["was"] == "suspect" || data["was"] == "unknown" => return None,
        ("down", _) => Severity::Error,
        ("duplicate" | "objected" | "sign-in-failed" | "unaccepted", _) => Severity::Warning,
        ("guest", _) if data["state"] == "crashed" || data["halted"] == true => Severity::Warning,
        ("guest", _) if data["problem"].is_string() || data["failover"] == true => {
            Severity::Warning
        }
        ("guest-power", _) if data["step"] == "failed" => Severity::Warning,
        ("guest" | "guest-power" | "path" | "settings" | "signed-in", _) => Severity::Info,
        _ => Severity::Notice,
    })
}

/// Returns a hash that is stable across nodes and versions.
pub(super) fn stable_hash(parts: &[&[u8]]) -> u64 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    u64::from_be_bytes(*hash.finalize().first_chunk().expect("SHA-256 has 32 bytes"))
}
