//! The start of a time range, given as a duration ago or as a timestamp.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::Span;

/// The keyword for a range without a start.
const EVER: &str = "ever";

/// The length of `2026-01-02`.
const DATE_BYTES: usize = 10;

/// The length of `T03:04`.
const HOUR_AND_MINUTE_BYTES: usize = 6;

/// The last time that RFC 3339 can represent, in milliseconds since 1970.
const LATEST_MS: u64 = 253_402_300_799_999;

/// The start of a time range. Serialized as a string: `2h`, `2026-01-02T03:04:05Z` or `ever`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Since {
    /// No start: all recorded history.
    #[default]
    Ever,
    /// This long ago.
    Ago(Span),
    /// This time, in milliseconds since 1970.
    At(u64),
}

/// The string is not a duration, a timestamp or `ever`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a duration such as 2h, a time such as 2026-01-02T03:04:05Z, or \"ever\", not {0:?}"
)]
pub struct SinceError(String);

impl Since {
    /// Parses like [`FromStr`], and also returns whether the text is independent of the time zone.
    /// If not, it was read as UTC, and a caller that knows the user's zone should correct it.
    pub fn parse_with_zone(text: &str) -> Result<(Self, bool), SinceError> {
        let text = text.trim();
        if text == EVER {
            return Ok((Self::Ever, true));
        }
        if let Ok(span) = text.strip_suffix(" ago").unwrap_or(text).parse() {
            return Ok((Self::Ago(span), true));
        }
        let timestamp = parse_timestamp(text).map(|(ms, has_zone)| (Self::At(ms), has_zone));
        timestamp.ok_or_else(|| SinceError(text.chars().take(40).collect()))
    }

    /// Returns the start time, in milliseconds since 1970.
    pub fn ms(self, now_ms: u64) -> u64 {
        match self {
            Self::Ever => 0,
            Self::Ago(span) => now_ms.saturating_sub(span.duration().as_millis() as u64),
            Self::At(ms) => ms,
        }
    }
}

impl FromStr for Since {
    type Err = SinceError;

    /// Parses a duration or a timestamp. A timestamp without a zone is read as UTC.
    fn from_str(text: &str) -> Result<Self, SinceError> {
        Self::parse_with_zone(text).map(|(since, _)| since)
    }
}

/// Splits the zone off a timestamp. Returns the rest, and the offset from UTC in minutes if there is
/// a zone. Returns `None` if the offset is not `HH`, `HHMM` or `HH:MM`.
fn split_zone(text: &str) -> Option<(&str, Option<i64>)> {
    if let Some(rest) = text.strip_suffix("UTC").or_else(|| text.strip_suffix('Z')) {
        return Some((rest.trim_end(), Some(0)));
    }
    // The date has hyphens too.
    let Some(sign_at) = text.rfind(['+', '-']).filter(|at| *at > DATE_BYTES) else {
        return Some((text, None));
    };
    let digits = text[sign_at + 1..].replacen(':', "", 1);
    let number: i64 = digits.parse().ok()?;
    let (hours, minutes) = match digits.len() {
        2 => (number, 0),
        4 => (number / 100, number % 100),
        _ => return None,
    };
    let sign = if text[sign_at..].starts_with('-') { -1 } else { 1 };
    if hours >= 24 || minutes >= 60 {
        return None;
    }
    Some((text[..sign_at].trim_end(), Some(sign * (hours * 60 + minutes))))
}

/// Parses a timestamp whose seconds, or whole time of day, may be omitted. Returns milliseconds
/// since 1970, and whether it names its zone.
fn parse_timestamp(text: &str) -> Option<(u64, bool)> {
    let text = text.to_ascii_uppercase();
    let (local, offset_minutes) = split_zone(&text)?;
    let omitted = match local.len().checked_sub(DATE_BYTES)? {
        0 => " 00:00:00",
        HOUR_AND_MINUTE_BYTES => ":00",
        _ => "",
    };
    let time = humantime::parse_rfc3339_weak(&format!("{local}{omitted}")).ok()?;
    let ms = time.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64;
    let ms = ms.checked_add_signed(-60_000 * offset_minutes.unwrap_or(0))?;
    (ms <= LATEST_MS).then_some((ms, offset_minutes.is_some()))
}

impl fmt::Display for Since {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ever => f.write_str(EVER),
            Self::Ago(span) => span.fmt(f),
            Self::At(ms) => {
                let time = UNIX_EPOCH + Duration::from_millis(*ms);
                humantime::format_rfc3339_millis(time).fmt(f)
            }
        }
    }
}

impl Serialize for Since {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Since {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Cow::<str>::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

impl JsonSchema for Since {
    fn schema_name() -> Cow<'static, str> {
        "Since".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "pattern": "^(ever|([0-9]{1,5}(d|h|m|s|ms))+|[0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9:.]{8,18}Z?)$",
            "examples": ["2h"],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_parses_duration_timestamp_or_ever() {
        const NOW_MS: u64 = 1_700_000_000_000;
        for (text, ms) in [
            ("2h", NOW_MS - 7_200_000),
            ("2023-11-14T22:13:20Z", NOW_MS),
            ("2023-11-14 22:13:20.500", NOW_MS + 500),
            ("ever", 0),
        ] {
            let since: Since = text.parse().unwrap();
            assert_eq!(since.ms(NOW_MS), ms, "{text}");
            assert_eq!(since.to_string().parse(), Ok(since));
        }
        for invalid in ["", "yesterday", "1960-01-01T00:00:00Z", "2023-11"] {
            assert!(invalid.parse::<Since>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn timestamp_may_have_an_offset_or_omit_its_time() {
        for (text, utc, has_zone) in [
            ("2026-12-29", "2026-12-29T00:00:00.000Z", false),
            ("2026-12-29 12:38", "2026-12-29T12:38:00.000Z", false),
            ("2026-12-29T12:38:47+01:00", "2026-12-29T11:38:47.000Z", true),
            ("2026-12-29 12:38:47.5 -0530", "2026-12-29T18:08:47.500Z", true),
            ("2026-12-29t12:38+08", "2026-12-29T04:38:00.000Z", true),
            ("2026-12-29 12:38:47 UTC", "2026-12-29T12:38:47.000Z", true),
            ("2 hours ago", "2h", true),
        ] {
            let (since, zoned) = Since::parse_with_zone(text).unwrap();
            assert_eq!((since.to_string().as_str(), zoned), (utc, has_zone), "{text}");
        }
        for wrong in
            ["29.12.2026", "2026-12-29 12:38 CET", "2026-12-29T12:38+25:00", "9999-12-31T23:59-05"]
        {
            assert!(wrong.parse::<Since>().is_err(), "{wrong}");
        }
    }
}
