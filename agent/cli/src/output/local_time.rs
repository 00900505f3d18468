//! Time arguments, in which a timestamp without a zone is local time.

use std::env;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use peerage_api::{Since, Span};

use crate::Console;
use crate::argument_error::ArgumentError;

/// A point in time given on the command line.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeArg {
    since: Since,
    /// The offset of the local zone that was applied, in seconds.
    local_offset_s: Option<i64>,
}

impl TimeArg {
    /// Returns the time, and prints how it was understood if that depends on the local zone.
    pub(crate) fn resolve(self, console: &mut Console) -> Since {
        if let Some(offset) = self.local_offset_s {
            let sign = if offset < 0 { '-' } else { '+' };
            let minutes = offset.abs() / 60;
            console.print_info(format_args!(
                "the time is read as local time (UTC{sign}{:02}:{:02}): {}",
                minutes / 60,
                minutes % 60,
                self.since.to_string().replace(".000Z", "Z"),
            ));
        }
        self.since
    }

    /// Parses a time, which is in `zone` unless it has an offset.
    fn parse(text: &str, zone: &TimeZone) -> Result<Self, ArgumentError> {
        let (since, has_zone) = Since::parse_with_zone(text)?;
        let local_ms = match since {
            Since::At(ms) if !has_zone => ms,
            _ => return Ok(Self { since, local_offset_s: None }),
        };
        if zone.is_unknown() {
            return Err(ArgumentError::UnknownTimeZone);
        }
        // The text was parsed as if it were in UTC, so UTC gives back its date and time of day.
        let timestamp = Timestamp::from_millisecond(local_ms.cast_signed());
        let local = Offset::UTC.to_datetime(timestamp.map_err(ArgumentError::from_value)?);
        let AmbiguousOffset::Unambiguous { offset } = zone.to_ambiguous_timestamp(local).offset()
        else {
            return Err(ArgumentError::AmbiguousTime);
        };
        let offset_s = i64::from(offset.seconds());
        let since = Since::At(local_ms.saturating_add_signed(-1000 * offset_s));
        Ok(Self { since, local_offset_s: Some(offset_s) })
    }
}

impl FromStr for TimeArg {
    type Err = ArgumentError;

    fn from_str(text: &str) -> Result<Self, ArgumentError> {
        // A host without /etc/localtime is on UTC.
        let fallback =
            if env::var_os("TZ").is_some() { TimeZone::unknown() } else { TimeZone::UTC };
        Self::parse(text, &TimeZone::try_system().unwrap_or(fallback))
    }
}

/// A lifetime given on the command line: a duration, or the time at which it ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LifetimeArg {
    span: Span,
    end: Option<TimeArg>,
}

impl LifetimeArg {
    /// Returns the lifetime from now, and prints how its end was understood if that depends on the
    /// local zone.
    pub(crate) fn resolve(self, console: &mut Console) -> Span {
        if let Some(end) = self.end {
            end.resolve(console);
        }
        self.span
    }
}

impl FromStr for LifetimeArg {
    type Err = ArgumentError;

    fn from_str(text: &str) -> Result<Self, ArgumentError> {
        let not_a_span = match text.parse() {
            Ok(span) => return Ok(Self { span, end: None }),
            Err(error) => error,
        };
        if !matches!(text.parse(), Ok(Since::At(_))) {
            return Err(ArgumentError::Lifetime { not_a_span });
        }
        let end: TimeArg = text.parse()?;
        // The time is absolute, so `ms` ignores the current time that it is given.
        let end_ms = end.since.ms(0);
        let left = (UNIX_EPOCH + Duration::from_millis(end_ms)).duration_since(SystemTime::now());
        // A lifetime of 0 would mean "never expires".
        let seconds = left.map_err(|_| ArgumentError::PastTime)?.as_secs() + 1;
        // `Span::seconds` clamps to the longest span.
        match Span::seconds(seconds) {
            span if span.duration().as_secs() == seconds => Ok(Self { span, end: Some(end) }),
            longest => Err(ArgumentError::DistantTime { longest }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_in_cet(text: &str) -> Result<String, ArgumentError> {
        let time = TimeArg::parse(text, &TimeZone::get("Europe/Berlin").unwrap())?;
        Ok(time.since.to_string())
    }

    #[test]
    fn time_without_a_zone_uses_the_offset_of_its_date() {
        assert_eq!(parse_in_cet("2026-12-29 12:38:47").unwrap(), "2026-12-29T11:38:47.000Z");
        assert_eq!(parse_in_cet("2026-07-01").unwrap(), "2026-06-30T22:00:00.000Z");
        assert_eq!(parse_in_cet("2026-10-25 03:00").unwrap(), "2026-10-25T02:00:00.000Z");
        assert_eq!(parse_in_cet("2026-07-01T10:00:00Z").unwrap(), "2026-07-01T10:00:00.000Z");
    }

    #[test]
    fn unknown_zone_is_not_taken_for_utc() {
        assert!(
            TimeArg::parse("2026-07-01", &TimeZone::unknown())
                .unwrap_err()
                .to_string()
                .contains("TZ")
        );
        TimeArg::parse("2026-07-01T10:00:00Z", &TimeZone::unknown()).unwrap();
    }

    #[test]
    fn skipped_or_repeated_local_time_is_rejected() {
        for text in ["2026-03-29 02:30", "2026-10-25 02:30"] {
            assert!(
                parse_in_cet(text).unwrap_err().to_string().contains("add its offset"),
                "{text}"
            );
        }
    }
}
