//! The driver trait and the error type shared by all engines.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::time::Duration;

use peerage_guest::GuestError;
use peerage_inventory::{Guest, Health};
use tokio::net::UnixStream;

/// Maximum length of an engine's error message, in characters.
const MESSAGE_CHARS_MAX: usize = 500;

/// An error from a request to an engine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct EngineError {
    /// The engine health that this error implies.
    pub health: Health,
    /// The error message, from the engine itself if it gave one.
    pub why: String,
}

impl EngineError {
    pub(super) fn new(health: Health, why: impl Display) -> Self {
        let why = why.to_string().trim().replace(char::is_control, " ");
        Self { health, why: why.chars().take(MESSAGE_CHARS_MAX).collect() }
    }

    pub(super) fn failed(why: impl Display) -> Self {
        Self::new(Health::Failed, why)
    }

    pub(super) fn timed_out(after: Duration) -> Self {
        Self::new(Health::Hung, format!("it does not answer within {} s", after.as_secs()))
    }

    pub(super) fn closed() -> Self {
        Self::new(Health::Absent, "it closed the connection without a response")
    }

    /// Converts an error from opening one of the engine's sockets or files.
    pub(super) fn from_io(path: &Path, error: &io::Error) -> Self {
        let path = path.display();
        match error.kind() {
            io::ErrorKind::PermissionDenied => {
                Self::new(Health::Denied, format!("the agent has no permission to open {path}"))
            }
            io::ErrorKind::NotFound => Self::new(Health::Absent, format!("there is no {path}")),
            io::ErrorKind::ConnectionRefused => {
                Self::new(Health::Absent, format!("nothing is listening on {path}"))
            }
            // The socket's listen backlog is full.
            io::ErrorKind::WouldBlock => {
                Self::new(Health::Hung, format!("it accepts no connections on {path}"))
            }
            _ => Self::failed(format!("{path}: {error}")),
        }
    }
}

impl From<EngineError> for GuestError {
    fn from(EngineError { health, why }: EngineError) -> Self {
        if health == Health::Denied { Self::Denied(why) } else { Self::Failed(why) }
    }
}

/// A client for one engine. The caller applies a timeout to each call and makes one call at a time.
pub(super) trait Driver: Send {
    /// Connects to the engine.
    fn connect(&mut self) -> impl Future<Output = Result<(), EngineError>> + Send;

    /// Subscribes to the engine's events.
    fn subscribe(&mut self) -> impl Future<Output = Result<(), EngineError>> + Send;

    /// Lists all guests.
    fn list_guests(&mut self) -> impl Future<Output = Result<Vec<Guest>, EngineError>> + Send;

    /// Waits for a sign that the guest list has changed. Returns `false` if the event stream has
    /// ended. Cancel-safe.
    fn wait_for_change(&mut self) -> impl Future<Output = bool> + Send;

    /// Checks that the engine still responds.
    fn ping(&mut self) -> impl Future<Output = Result<(), EngineError>> + Send;

    /// Closes all connections, so that an idle engine can exit.
    fn disconnect(&mut self) -> impl Future<Output = ()> + Send;
}

pub(super) async fn connect_socket(path: &Path) -> Result<UnixStream, EngineError> {
    UnixStream::connect(path).await.map_err(|error| EngineError::from_io(path, &error))
}

/// Parses an RFC 3339 time into Unix milliseconds. Returns `None` for the year 1, which engines use
/// for "never".
pub(super) fn parse_time_ms(text: &str) -> Option<u64> {
    let time: jiff::Timestamp = text.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok().filter(|ms| *ms > 0)
}

#[cfg(test)]
mod tests {
    use super::parse_time_ms;

    #[test]
    fn time_parses_in_any_zone_and_zero_time_is_none() {
        for text in [
            "1970-01-02T00:00:00.5Z",
            "1970-01-02T08:00:00.500000001+08:00",
            "1970-01-01T20:30:00.5-03:30",
        ] {
            assert_eq!(parse_time_ms(text), Some(86_400_500), "{text}");
        }
        for text in ["0001-01-01T00:00:00Z", "1970-01-01T00:00:00Z", "", "午前午前午前"] {
            assert_eq!(parse_time_ms(text), None, "{text}");
        }
    }
}
