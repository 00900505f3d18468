//! Human-readable durations: `90s`, `15m`, `24h`, `7d`, `1h30m`, `500ms`.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::deserializers::parse_text_or_number;

/// Maximum duration: 100,000 days, so that adding one to the current time cannot overflow.
const SPAN_MAX: Duration = Duration::from_secs(100_000 * 24 * 3600);

/// The units with their length in milliseconds, largest first. A bare number means seconds.
const UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

/// Other names of units that are accepted in input, each with its length in milliseconds. A month
/// has no fixed length, and a year counts as 365 days.
const UNIT_NAMES: [(&[&str], u64); 6] = [
    (&["y", "year", "years"], 365 * 86_400_000),
    (&["w", "week", "weeks"], 7 * 86_400_000),
    (&["day", "days"], 86_400_000),
    (&["hr", "hrs", "hour", "hours"], 3_600_000),
    (&["min", "mins", "minute", "minutes"], 60_000),
    (&["sec", "secs", "second", "seconds"], 1000),
];

/// A duration in whole milliseconds, of at most 100,000 days. Serialized as a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span(Duration);

/// An error from parsing a [`Span`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpanError {
    /// The string is not a valid duration.
    #[error("expected a duration such as 90s, 15m, 24h, 7d or 1h30m, not {0:?}")]
    Malformed(String),
    /// The span is longer than 100,000 days.
    #[error("{0:?} is longer than 100000d")]
    TooLong(String),
}

impl Span {
    /// Creates a span of `seconds`, clamped to 100,000 days.
    pub fn seconds(seconds: u64) -> Self {
        Self(Duration::from_secs(seconds).min(SPAN_MAX))
    }

    /// Returns its whole seconds, or the largest number if they do not fit.
    pub fn saturating_seconds(self) -> u32 {
        u32::try_from(self.0.as_secs()).unwrap_or(u32::MAX)
    }

    /// Returns the span as a [`Duration`].
    pub const fn duration(self) -> Duration {
        self.0
    }
}

impl FromStr for Span {
    type Err = SpanError;

    fn from_str(text: &str) -> Result<Self, SpanError> {
        let mut total_ms: u64 = 0;
        let mut rest = text.trim();
        if rest.is_empty() {
            return Err(SpanError::Malformed(excerpt(text)));
        }
        while !rest.is_empty() {
            let (number, after) = split_at_first(rest, |c| !c.is_ascii_digit());
            let (unit, after) = split_at_first(after.trim_start(), |c| !c.is_ascii_alphabetic());
            let number: u64 = number.parse().map_err(|_| SpanError::Malformed(excerpt(text)))?;
            let is_bare_number = unit.is_empty() && after.is_empty() && total_ms == 0;
            let unit_ms = match unit_length_ms(unit) {
                Some(ms) => ms,
                None if is_bare_number => 1000,
                None => return Err(SpanError::Malformed(excerpt(text))),
            };
            total_ms = total_ms.saturating_add(number.saturating_mul(unit_ms));
            rest = after.trim_start();
        }
        match Duration::from_millis(total_ms) {
            span if span <= SPAN_MAX => Ok(Self(span)),
            _ => Err(SpanError::TooLong(excerpt(text))),
        }
    }
}

/// Returns the part of untrusted input that an error message may quote.
fn excerpt(text: &str) -> String {
    text.chars().take(40).collect()
}

fn unit_length_ms(unit: &str) -> Option<u64> {
    if let Some((_, ms)) = UNITS.into_iter().find(|(name, _)| *name == unit) {
        return Some(ms);
    }
    let (_, ms) = UNIT_NAMES
        .into_iter()
        .find(|(names, _)| names.iter().any(|name| name.eq_ignore_ascii_case(unit)))?;
    Some(ms)
}

fn split_at_first(text: &str, stop: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(stop).unwrap_or(text.len()))
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = u64::try_from(self.0.as_millis()).expect("a span is far below 2^64 ms");
        if rest == 0 {
            return f.write_str("0s");
        }
        for (name, unit_ms) in UNITS {
            if rest >= unit_ms {
                write!(f, "{}{name}", rest / unit_ms)?;
                rest %= unit_ms;
            }
        }
        Ok(())
    }
}

impl Serialize for Span {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Accepts a string or a number of seconds.
impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        parse_text_or_number(deserializer, "a duration such as \"24h\", or a number of seconds")
    }
}

impl JsonSchema for Span {
    fn schema_name() -> Cow<'static, str> {
        "Span".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": ["string", "integer"],
            "pattern": "^([0-9]{1,5}(d|h|m|s|ms))+$",
            "minimum": 0,
            "maximum": SPAN_MAX.as_secs(),
            "examples": ["1h30m"],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn span_round_trips_through_string() {
        for (text, seconds) in [("90s", 90), ("24h", 86_400), ("1h30m", 5_400), ("7d", 604_800)] {
            let span: Span = text.parse().unwrap();
            assert_eq!(span.duration(), Duration::from_secs(seconds));
            assert_eq!(span.to_string().parse::<Span>(), Ok(span));
        }
        assert_eq!("45".parse(), Ok(Span::seconds(45)));
        assert_eq!("500ms".parse::<Span>().unwrap().duration(), Duration::from_millis(500));
        assert_eq!("90s".parse::<Span>().unwrap().to_string(), "1m30s");
    }

    #[test]
    fn malformed_and_overlong_spans_are_rejected() {
        for text in ["", " ", "h", "1x", "-1s", "1.5h", "1h30", "30 1h"] {
            assert!(matches!(text.parse::<Span>(), Err(SpanError::Malformed(_))), "{text:?}");
        }
        for text in ["100001d", "18446744073709551615d", "18446744073709551615h1h"] {
            assert!(matches!(text.parse::<Span>(), Err(SpanError::TooLong(_))), "{text:?}");
        }
    }

    #[test]
    fn json_number_is_parsed_as_seconds() {
        assert_eq!(serde_json::from_str::<Span>("60").unwrap(), Span::seconds(60));
        assert_eq!(serde_json::from_str::<Span>("\"1m\"").unwrap(), Span::seconds(60));
        assert!(serde_json::from_str::<Span>("-1").is_err());
    }

    #[test]
    fn span_accepts_units_in_full() {
        for (text, short) in
            [("90 days", "90d"), ("1w", "7d"), ("1 Hour 30 min", "1h30m"), ("1y", "365d")]
        {
            assert_eq!(text.parse::<Span>().unwrap().to_string(), short);
        }
        for wrong in ["1M", "1 month", "1 2", "days"] {
            assert!(wrong.parse::<Span>().is_err(), "{wrong}");
        }
    }
}
