//! Notifications: which events go to which targets, and which node sends them.
//!
//! Every node that sees an event is a *witness* of it, and keeps it until it hears that the target has it. One node
//! at a time sends to a target ([`Outbox`]). So an event that all nodes see arrives once as a rule, and at least
//! once while any witness lives.

mod matcher;
mod outbox;
mod target;
mod witness;

use peerage_cluster::wire::StreamKind;
use peerage_types::codec::{self, DecodeError};
use serde::{Deserialize, Serialize};

pub use matcher::Matcher;
pub use outbox::{Outbox, Step, ranked};
pub use target::{Gotify, Letter, Mail, Security, Smtp, Target, Webhook};
pub use witness::{Witness, is_expected_in_maintenance};

/// The section of the settings that holds targets and matchers.
pub const SECTION: &str = "notify/";

/// How long each text of a notification may be, in bytes.
const TEXT_BYTES_MAX: usize = 900;

/// How much an event needs a person.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Daily work, such as a change of the settings.
    Info,
    /// Worth knowing, such as a new member, or the end of a failure.
    Notice,
    /// Somebody should look.
    Warning,
    /// A node is down, or its data is at stake.
    Error,
    /// A severity of a newer version.
    #[serde(other)]
    Unknown,
}

impl Severity {
    /// Its word in matchers and messages.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Error => "error",
            Self::Unknown => "unknown",
        }
    }
}

/// Tells whether two witnesses speak of the same event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventId {
    /// A hash of what happened.
    #[serde(rename = "h")]
    hash: u64,
    /// When it was seen, in seconds since 1970; 0 for an event that cannot happen twice.
    #[serde(rename = "t")]
    at_s: u64,
}

impl EventId {
    /// By how many seconds two witnesses of one event may differ. Clocks that differ more cause duplicates.
    const APART_S: u64 = 10;

    /// The id of a notification that no other node sees, such as a test.
    pub const NONE: Self = Self { hash: 0, at_s: 0 };

    /// All ids that other witnesses may have given to the event.
    fn alike(self) -> std::ops::RangeInclusive<Self> {
        let at = |at_s| Self { at_s, ..self };
        at(self.at_s.saturating_sub(Self::APART_S))..=at(self.at_s.saturating_add(Self::APART_S))
    }
}

/// An event on its way to a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    /// Which event it is.
    pub id: EventId,
    /// When the witness saw it, in milliseconds since 1970.
    pub at_ms: u64,
    /// How much it needs a person.
    pub severity: Severity,
    /// The kind of the event, as `peerage events` tells it.
    pub kind: String,
    /// The name of the node that it is about; empty where there is none.
    pub node: String,
    /// The document that it is about; empty where there is none.
    pub path: String,
    /// What happened, in one sentence.
    pub message: String,
}

impl Notification {
    /// The same, with each text as one line of bounded length.
    fn bounded(mut self) -> Self {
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

/// What members tell each other about one target, on a stream of kind [`StreamKind::Notify`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Dispatch {
    /// The name of the target.
    pub target: String,
    /// Notifications that the receiver is asked to send.
    pub offered: Vec<Notification>,
    /// Events that the target has got.
    pub sent: Vec<EventId>,
}

impl Dispatch {
    /// The binary form.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads the binary form.
    ///
    /// # Errors
    /// [`DecodeError`], for bytes of any content.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, StreamKind::Notify.frame_bytes_max())
    }
}

#[cfg(test)]
mod tests;
