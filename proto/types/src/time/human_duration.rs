//! Human-readable formatting of durations.

use std::fmt;
use std::time::Duration;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const YEAR: u64 = 365 * DAY;

/// Units, largest first: length in seconds, singular and plural.
const UNITS: [(u64, &str, &str); 5] = [
    (YEAR, "year", "years"),
    (DAY, "day", "days"),
    (HOUR, "h", "h"),
    (MINUTE, "min", "min"),
    (1, "s", "s"),
];

/// Once a duration has at least this many of its largest unit, the next smaller unit is omitted:
/// `9 min 59 s`, but `12 min`.
const COARSE_FROM: u64 = 10;

/// Displays a duration with limited precision: `40 ms`, `2.1 s`, `41 s`, `1 min 30 s`, `12 min`,
/// `3 h 5 min`, `1 day 2 h`, `56 years`. All messages use this format. The remainder is truncated,
/// never rounded up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HumanDuration(pub Duration);

impl HumanDuration {
    /// Creates a duration from milliseconds.
    pub const fn ms(ms: u64) -> Self {
        Self(Duration::from_millis(ms))
    }

    /// Creates a duration from seconds. A negative or invalid number counts as zero.
    pub fn from_secs_f64(seconds: f64) -> Self {
        Self(Duration::try_from_secs_f64(seconds).unwrap_or_default())
    }

    /// Formats the duration for a table cell, rounded to one unit: `0.4s`, `12s`, `5m`, `3h`, `2d`,
    /// `3y`.
    pub fn to_compact(self) -> String {
        let seconds = self.0.as_secs_f64();
        // From 9.95, one decimal would print as `10.0s`.
        if seconds < 9.95 {
            return format!("{seconds:.1}s");
        }
        let units = [(YEAR, 'y'), (DAY, 'd'), (HOUR, 'h'), (MINUTE, 'm')];
        let largest = units.into_iter().find(|(unit, _)| self.0.as_secs() >= 2 * unit);
        let (unit, symbol) = largest.unwrap_or((1, 's'));
        format!("{:.0}{symbol}", seconds / unit as f64)
    }

    /// Formats the duration for the web UI, whose script updates it in the same format. `units`
    /// names the second, minute, hour and day, separated by spaces.
    pub fn to_localized(self, units: &str) -> String {
        // Positions in `units`.
        const SECONDS: usize = 0;
        const MINUTES: usize = 1;
        const HOURS: usize = 2;
        const DAYS: usize = 3;

        match self.0.as_secs() {
            s if s < MINUTE => part(units, s, SECONDS),
            s if s < HOUR => part(units, s / MINUTE, MINUTES),
            s if s < DAY => two_parts(units, s / HOUR, HOURS, s % HOUR / MINUTE),
            s => two_parts(units, s / DAY, DAYS, s % DAY / HOUR),
        }
    }
}

fn part(units: &str, count: u64, unit: usize) -> String {
    format!("{count}\u{a0}{}", units.split(' ').nth(unit).unwrap_or_default())
}

/// Formats `count` of the unit at position `unit`, then any `remainder` in the next smaller unit.
fn two_parts(units: &str, count: u64, unit: usize, remainder: u64) -> String {
    match remainder {
        0 => part(units, count, unit),
        _ => format!("{} {}", part(units, count, unit), part(units, remainder, unit - 1)),
    }
}

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs();
        let tenths = self.0.subsec_millis() / 100;
        match (seconds, self.0.as_millis()) {
            (_, 0) => return f.write_str("0 s"),
            (_, ms @ 1..100) => return write!(f, "{ms} ms"),
            (0..10, _) if tenths > 0 => return write!(f, "{seconds}.{tenths} s"),
            _ => {}
        }

        let largest = UNITS.iter().position(|(length, ..)| seconds >= *length);
        let largest = largest.unwrap_or(UNITS.len() - 1);
        let (length, ..) = UNITS[largest];
        let count = seconds / length;
        write_unit(f, count, largest)?;
        // Years get no second unit: days are insignificant, and months vary in length.
        if length != YEAR
            && count < COARSE_FROM
            && let Some(&(next_length, ..)) = UNITS.get(largest + 1)
            && seconds % length >= next_length
        {
            f.write_str(" ")?;
            write_unit(f, seconds % length / next_length, largest + 1)?;
        }
        Ok(())
    }
}

fn write_unit(f: &mut fmt::Formatter<'_>, count: u64, unit: usize) -> fmt::Result {
    let (_, singular, plural) = UNITS[unit];
    write!(f, "{count} {}", if count == 1 { singular } else { plural })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_displays_in_suitable_units() {
        for (ms, expected) in [
            (0, "0 s"),
            (7, "7 ms"),
            (99, "99 ms"),
            (100, "0.1 s"),
            (2_149, "2.1 s"),
            (5_000, "5 s"),
            (5_040, "5 s"),
            (9_990, "9.9 s"),
            (41_200, "41 s"),
            (60_000, "1 min"),
            (61_500, "1 min 1 s"),
            (599_000, "9 min 59 s"),
            (725_000, "12 min"),
            (7_200_000, "2 h"),
            (11_100_000, "3 h 5 min"),
            (86_400_000, "1 day"),
            (90_000_000 + 3_600_000, "1 day 2 h"),
            (40 * 86_400_000, "40 days"),
            (365 * 86_400_000, "1 year"),
            (1_795_721_663_500, "56 years"),
        ] {
            assert_eq!(HumanDuration::ms(ms).to_string(), expected, "{ms} ms");
        }
        assert_eq!(HumanDuration(Duration::from_nanos(900)).to_string(), "0 s");
    }

    #[test]
    fn compact_format_uses_one_unit() {
        let formatted =
            [-1.0, 0.04, 9.94, 12.4, 119.0, 300.0, 10_800.0, 864_000.0, 1_795_721_663.0]
                .map(|seconds| HumanDuration::from_secs_f64(seconds).to_compact());
        assert_eq!(formatted, ["0.0s", "0.0s", "9.9s", "12s", "119s", "5m", "3h", "10d", "57y"]);
    }

    #[test]
    fn localized_format_uses_the_two_largest_units() {
        let formatted = [0, 59, 61, 3 * HOUR + 12 * MINUTE, 2 * HOUR, 3 * DAY + 5 * HOUR]
            .map(|seconds| HumanDuration::ms(seconds * 1000).to_localized("s min h d"))
            .map(|text| text.replace('\u{a0}', " "));
        assert_eq!(formatted, ["0 s", "59 s", "1 min", "3 h 12 min", "2 h", "3 d 5 h"]);
    }

    #[test]
    fn maximum_duration_displays() {
        assert!(HumanDuration(Duration::MAX).to_string().ends_with(" years"));
    }
}
