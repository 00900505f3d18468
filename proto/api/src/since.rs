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
    "a span back such as 2h, a time such as 2026-01-02T03:04:05Z, or ever was expected, not {0:?}"
)]
pub struct SinceError(String);

impl Since {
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

    fn from_str(text: &str) -> Result<Self, SinceError> {
        let text = text.trim();
        if text == EVER {
            return Ok(Self::Ever);
        }
        if let Ok(span) = text.parse() {
            return Ok(Self::Ago(span));
        }
        let time = humantime::parse_rfc3339_weak(text).ok();
        let since_1970 = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let ms = since_1970.map(|since| since.as_millis() as u64);
        ms.map(Self::At).ok_or_else(|| SinceError(text.chars().take(40).collect()))
    }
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
        for invalid in ["", "yesterday", "1960-01-01T00:00:00Z", "2023-11-14"] {
            assert!(invalid.parse::<Since>().is_err(), "{invalid}");
        }
    }
}
