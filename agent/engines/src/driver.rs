//! What all engines have in common.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use peerage_model::guests::{Guest, Health};

/// How much of an engine's words is passed on, in characters.
const WORDS_MAX: usize = 300;

/// Why an engine did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Trouble {
    /// How it answers.
    pub health: Health,
    /// What is wrong, in the engine's own words where it has any.
    pub why: String,
}

impl Trouble {
    pub(super) fn new(health: Health, why: impl Display) -> Self {
        let why = why.to_string().trim().replace(char::is_control, " ");
        Self { health, why: why.chars().take(WORDS_MAX).collect() }
    }

    pub(super) fn failed(why: impl Display) -> Self {
        Self::new(Health::Failed, why)
    }

    /// A socket or a file of the engine cannot be opened.
    pub(super) fn at(path: &Path, error: &io::Error) -> Self {
        let path = path.display();
        match error.kind() {
            io::ErrorKind::PermissionDenied => {
                Self::new(Health::Denied, format!("the agent may not open {path}"))
            }
            io::ErrorKind::NotFound => Self::new(Health::Absent, format!("there is no {path}")),
            io::ErrorKind::ConnectionRefused => {
                Self::new(Health::Absent, format!("nobody listens on {path}"))
            }
            // The queue of its socket is full.
            io::ErrorKind::WouldBlock => {
                Self::new(Health::Hung, format!("it takes no calls on {path}"))
            }
            _ => Self::failed(format!("{path}: {error}")),
        }
    }
}

/// The way to one engine. The caller bounds the time of each call, and makes one call at a time.
pub(super) trait Driver: Send {
    /// Begins to talk with the engine.
    fn connect(&mut self) -> impl Future<Output = Result<(), Trouble>> + Send;

    /// Subscribes to its events.
    fn follow(&mut self) -> impl Future<Output = Result<(), Trouble>> + Send;

    /// All its guests.
    fn list(&mut self) -> impl Future<Output = Result<Vec<Guest>, Trouble>> + Send;

    /// Returns when the list may be another one; `false` where the events have ended. May be dropped at any time.
    fn changed(&mut self) -> impl Future<Output = bool> + Send;

    /// Asks whether it still answers.
    fn ping(&mut self) -> impl Future<Output = Result<(), Trouble>> + Send;

    /// Closes all connections, so that an idle engine can end.
    fn disconnect(&mut self) -> impl Future<Output = ()> + Send;
}

/// A time of RFC 3339 in milliseconds since 1970; `None` for the year 1, by which engines say "never".
pub(super) fn time_ms(text: &str) -> Option<u64> {
    let (local, ahead_s) = match text.strip_suffix('Z') {
        Some(local) => (local, 0),
        None => {
            let (local, zone) = text.split_at_checked(text.len().checked_sub("+00:00".len())?)?;
            let (hours, minutes) = zone.get(1..)?.split_once(':')?;
            let seconds = hours.parse::<i64>().ok()? * 3600 + minutes.parse::<i64>().ok()? * 60;
            (local, if zone.starts_with('-') { -seconds } else { seconds })
        }
    };
    let since = humantime::parse_rfc3339_weak(local).ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since.as_millis()).ok()?.checked_add_signed(-ahead_s * 1000).filter(|ms| *ms > 0)
}

#[cfg(test)]
mod tests {
    use super::time_ms;

    #[test]
    fn a_time_is_read_in_any_zone_and_never_is_none() {
        for text in [
            "1970-01-02T00:00:00.5Z",
            "1970-01-02T08:00:00.500000001+08:00",
            "1970-01-01T20:30:00.5-03:30",
        ] {
            assert_eq!(time_ms(text), Some(86_400_500), "{text}");
        }
        for text in ["0001-01-01T00:00:00Z", "1970-01-01T00:00:00Z", "", "午前午前午前"] {
            assert_eq!(time_ms(text), None, "{text}");
        }
    }
}
