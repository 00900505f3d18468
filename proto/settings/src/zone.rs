//! Local time in a named time zone. The rules are built in, so that all nodes agree on them.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{TimeZone, TimeZoneDatabase};

/// A time zone of the IANA database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Zone(TimeZone);

impl Default for Zone {
    fn default() -> Self {
        Self(TimeZone::UTC)
    }
}

impl Zone {
    /// Looks a zone up, ignoring case.
    pub fn named(name: &str) -> Option<Self> {
        TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown()).map(Self)
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or_default()
    }

    /// Returns what the local clock shows at a time. Times after the year 9999 are all its end.
    pub fn to_local(&self, time_ms: u64) -> DateTime {
        let time = i64::try_from(time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        self.0.to_datetime(time.unwrap_or(Timestamp::MAX))
    }

    /// Returns the time at which the local clock first shows `local`. A time that daylight saving
    /// time skips is moved forward by the length of the gap.
    pub fn to_time_ms(&self, local: DateTime) -> Option<u64> {
        self.0.to_timestamp(local).ok()?.as_millisecond().try_into().ok()
    }
}
