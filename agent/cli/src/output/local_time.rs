//! Time arguments, in which a timestamp without a zone is local time.

use std::env;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use peerage_api::{Since, Span};

use crate::Console;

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
    fn parse(text: &str, zone: &TimeZone) -> Result<Self, String> {
        let local_ms = match Since::parse_with_zone(text).map_err(|error| error.to_string())? {
            (Since::At(ms), false) => ms,
            (since, _) => return Ok(Self { since, local_offset_s: None }),
        };
        if zone.is_unknown() {
            return Err("TZ names no time zone: correct it, or add the time's offset, such as \
                        +01:00, or Z for UTC"
                .to_owned());
        }
        let local = Timestamp::from_millisecond(local_ms.cast_signed());
        let local = Offset::UTC.to_datetime(local.map_err(|error| error.to_string())?);
        let AmbiguousOffset::Unambiguous { offset } = zone.to_ambiguous_timestamp(local).offset()
        else {
            return Err("in the local time zone, this time is ambiguous or does not exist: add \
                        its offset, such as +01:00, or Z for UTC"
                .to_owned());
        };
        let offset_s = i64::from(offset.seconds());
        let since = Since::At(local_ms.saturating_add_signed(-1000 * offset_s));
        Ok(Self { since, local_offset_s: Some(offset_s) })
    }
}

impl FromStr for TimeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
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
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let not_a_span = match text.parse() {
            Ok(span) => return Ok(Self { span, end: None }),
            Err(error) => error,
        };
        if !matches!(text.parse(), Ok(Since::At(_))) {
            return Err(format!("{not_a_span}; or specify a date, such as 2030-01-31"));
        }
        let end: TimeArg = text.parse()?;
        let left =
            (UNIX_EPOCH + Duration::from_millis(end.since.ms(0))).duration_since(SystemTime::now());
        // A lifetime of 0 would mean "never expires".
        let seconds = left.map_err(|_| "that time has passed")?.as_secs() + 1;
        match Span::seconds(seconds) {
            span if span.duration().as_secs() == seconds => Ok(Self { span, end: Some(end) }),
            longest => Err(format!("that time is more than {longest} away")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_in_cet(text: &str) -> Result<String, String> {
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
        assert!(TimeArg::parse("2026-07-01", &TimeZone::unknown()).unwrap_err().contains("TZ"));
        TimeArg::parse("2026-07-01T10:00:00Z", &TimeZone::unknown()).unwrap();
    }

    #[test]
    fn skipped_or_repeated_local_time_is_rejected() {
        for text in ["2026-03-29 02:30", "2026-10-25 02:30"] {
            assert!(parse_in_cet(text).unwrap_err().contains("add its offset"), "{text}");
        }
    }
}
