//! How long delivery to a target pauses after a failure.
//!
//! If the server answered, every node pauses: the next node would get the same answer, and add to
//! the load. If it was unreachable, only the sender pauses, because others may reach it.

use std::time::Duration;

use peerage_cluster::wire::StreamKind;
use peerage_types::backoff::Backoff;
use peerage_types::codec::{self, DecodeError};
use serde::{Deserialize, Serialize};

/// Backoff of a sender that cannot reach the target.
pub(super) const UNREACHABLE: Backoff =
    Backoff::new(Duration::from_secs(5), Duration::from_secs(160));

const REFUSED: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(900));

/// Backoff after a rejected message. It stays short, because the next message may be fine.
const MESSAGE_REJECTED: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(80));

/// Upper bound for a pause that a server or another member requests.
const PAUSE_MAX: Duration = Duration::from_secs(6 * 3600);

/// The kind of a delivery failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// This node got no answer.
    Unreachable,
    /// The server refused the request, for example because of a wrong password.
    Refused,
    /// The server rejected the content of one message.
    MessageRejected,
    /// The server asked for no further requests during this time.
    RetryAfter(Duration),
}

/// A sender's request that all members pause delivery to a target, sent on a [`StreamKind::Notify`]
/// stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The name of the target.
    pub target: String,
    pause_ms: u64,
    /// The number of consecutive failures, including this one.
    pub(super) failures: u32,
    /// Whether the next-ranked node makes the next attempt. A server may refuse only this sender's
    /// address.
    pub(super) hands_over: bool,
}

impl Pause {
    /// Returns the pause after a failure that followed `earlier_failures` others, or `None` if other
    /// nodes need not pause.
    pub fn after(target: &str, kind: FailureKind, earlier_failures: u32) -> Option<Self> {
        let pause = match kind {
            FailureKind::Unreachable => return None,
            FailureKind::Refused => REFUSED.wait(earlier_failures),
            FailureKind::MessageRejected => MESSAGE_REJECTED.wait(earlier_failures),
            // Back off at least a little, in case the server keeps asking for no delay at all.
            FailureKind::RetryAfter(delay) => delay.max(UNREACHABLE.wait(earlier_failures) / 5),
        };
        Some(Self {
            target: target.to_owned(),
            pause_ms: pause.min(PAUSE_MAX).as_millis() as u64,
            failures: earlier_failures.saturating_add(1),
            hands_over: kind == FailureKind::Refused,
        })
    }

    /// Returns the length of the pause.
    pub fn duration(&self) -> Duration {
        Duration::from_millis(self.pause_ms).min(PAUSE_MAX)
    }

    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a message. Safe on arbitrary input.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, StreamKind::Notify.frame_bytes_max())
    }

    /// Returns the same pause with the time that is left of it.
    pub(super) fn shortened_to(&self, left: Duration) -> Self {
        Self { pause_ms: left.as_millis() as u64, ..self.clone() }
    }
}
