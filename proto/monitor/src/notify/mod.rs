//! Notifications: which events go to which targets, and which node sends them.
//!
//! Every node that observes an event is a *witness*, and retains the event until it learns that it
//! was delivered. Only one node at a time sends to a target ([`Outbox`]). An event seen by all
//! nodes is therefore normally delivered once, and at least once as long as any witness is alive.

mod backoff;
mod chat;
mod dedup;
mod escape;
mod matcher;
mod outbox;
mod target;

use peerage_cluster::wire::StreamKind;
use peerage_types::codec::{self, DecodeError};
use serde::{Deserialize, Serialize};

pub use backoff::{FailureKind, Pause};
pub use chat::ChatTarget;
pub use dedup::{Deduplicator, is_expected_in_maintenance};
pub use matcher::Matcher;
pub use outbox::{Outbox, Step, rank_senders};
pub use target::{
    Gotify, Mail, NotificationMessage, Security, Smtp, Target, TemplateError, Webhook,
};

/// The section of the settings that holds targets and matchers.
pub const SECTION: &str = "notify/";

/// The kinds of event, other than notices, that a matcher can select.
// A test generates the table in `agent/guide/monitoring.md` from the comment above each kind.
pub const EVENT_KINDS: &[&str] = &[
    // A node that had to be accepted may now admit others.
    "accepted",
    // A user, group, role, permission or API token changed.
    "access",
    // A member is online.
    "alive",
    // Someone made a backup.
    "backup",
    // A certificate was issued, deployed or revoked, or an attempt failed.
    "certificate",
    // This node created the cluster.
    "created",
    // A member is offline.
    "down",
    // A host was refused because another host is using the same node key.
    "duplicate",
    // A guest appeared, changed its state, has a problem or no longer exists.
    "guest",
    // A power action on a guest was requested or accepted, is done, or failed.
    "guest-power",
    // A node joined the cluster.
    "joined",
    // A node left the cluster.
    "left",
    // A node entered or left maintenance, or its drain changed its phase.
    "maintenance",
    // This node reconnected to members with Join Information.
    "met",
    // A member contested its removal, and stays until another member confirms it.
    "objected",
    // This node reaches a member at another address, or through another relay.
    "path",
    // A node was removed from the cluster.
    "removed",
    // A node or the cluster was renamed.
    "renamed",
    // The cluster or this node was restored from a backup.
    "restored",
    // A secret was revealed, or its destination was approved.
    "secrets",
    // A setting was changed or removed, or a trial was reverted.
    "settings",
    // A sign-in failed.
    "sign-in-failed",
    // A user signed in.
    "signed-in",
    // The agent of a member was stopped.
    "stopped",
    // A member does not respond, and may be offline. This is never notified.
    "suspect",
    // Someone tested a notification target. Only that target receives this.
    "test",
    // A node cannot admit others until it is accepted.
    "unaccepted",
    // The state of a member is not known yet. This is never notified.
    "unknown",
];

/// Maximum length of each string in a notification, in bytes.
const TEXT_BYTES_MAX: usize = 900;

/// The severity of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Routine activity, such as a settings change.
    Info,
    /// Noteworthy, such as a new member or a recovery.
    Notice,
    /// Needs an administrator's attention.
    Warning,
    /// A node is down, or its data is at risk.
    Error,
    /// A severity introduced by a newer version.
    #[serde(other)]
    Unknown,
}

impl Severity {
    /// Returns the name used in matchers and messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Error => "error",
            Self::Unknown => "unknown",
        }
    }
}

/// Deduplication key that identifies the same event across nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventId {
    /// A hash of the event's content.
    #[serde(rename = "h")]
    hash: u64,
    /// When the event was observed, in seconds since 1970; 0 for an event that cannot recur.
    #[serde(rename = "t")]
    at_s: u64,
}

impl EventId {
    /// Maximum difference between two nodes' timestamps for one event, in seconds. Larger clock
    /// skew causes duplicates.
    const DEDUP_WINDOW_S: u64 = 10;

    /// The id of a notification that no other node sees, such as a test.
    pub const NONE: Self = Self { hash: 0, at_s: 0 };

    /// Returns the range of ids that other nodes may have assigned to the same event.
    fn dedup_range(self) -> std::ops::RangeInclusive<Self> {
        let first = Self { at_s: self.at_s.saturating_sub(Self::DEDUP_WINDOW_S), ..self };
        let last = Self { at_s: self.at_s.saturating_add(Self::DEDUP_WINDOW_S), ..self };
        first..=last
    }
}

/// An event to be delivered to a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    /// The event's deduplication key.
    pub id: EventId,
    /// When the event was observed, in milliseconds since 1970.
    pub at_ms: u64,
    /// The event's severity.
    pub severity: Severity,
    /// The event kind, as printed by `peerage events`.
    pub kind: String,
    /// The name of the affected node; empty if there is none.
    pub node: String,
    /// The path of the affected document; empty if there is none.
    pub path: String,
    /// What happened, in one sentence.
    pub message: String,
}

impl Notification {
    /// Strips control characters from each string and truncates it to the length limit.
    fn sanitize(mut self) -> Self {
        for text in [&mut self.kind, &mut self.node, &mut self.path, &mut self.message] {
            let mut bytes = 0;
            text.retain(|c| {
                bytes += c.len_utf8();
                bytes <= TEXT_BYTES_MAX && !c.is_control()
            });
        }
        self
    }
}

/// A message between members about one target, sent on a [`StreamKind::Notify`] stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Dispatch {
    /// The name of the target.
    pub target: String,
    /// Notifications that the receiving member is asked to deliver to the target.
    pub offered: Vec<Notification>,
    /// Events already delivered to the target.
    pub sent: Vec<EventId>,
}

impl Dispatch {
    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a message. Safe on arbitrary input.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, StreamKind::Notify.frame_bytes_max())
    }
}

#[cfg(test)]
mod tests;
