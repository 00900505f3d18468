//! Schedules in the syntax of Proxmox VE's calendar events, which derives from systemd.time(7).

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::calendar::{DAY_S, Zone, date_of, week_of};

const TEXT_BYTES_MAX: usize = 160;

/// Every combination of a date and a weekday occurs within this many days.
const CYCLE_DAYS: i64 = 28 * 366;

const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

const KEYWORDS: [(&str, &str); 10] = [
    ("minutely", "*:*"),
    ("hourly", "*:0"),
    ("daily", "0:0"),
    ("weekly", "mon"),
    ("monthly", "*-1"),
    ("quarterly", "1/3-1"),
    ("semiannually", "1,7-1"),
    ("semi-annually", "1,7-1"),
    ("yearly", "1-1"),
    ("annually", "1-1"),
];

/// The times at which a job runs: `[WEEKDAYS] [MONTHS-DAYS] [[HOURS:]MINUTES] [ZONE]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Schedule {
    /// The text without its zone.
    text: String,
    zone: Zone,
    weekdays: NumberSet,
    months: NumberSet,
    days: NumberSet,
    hours: NumberSet,
    minutes: NumberSet,
}

/// A text that is not a schedule, or one whose day does not exist.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a schedule: write one such as `02:30`, `mon..fri 21:00`, `*/6:00` or `sun 01:00 Europe/Berlin`"
)]
pub struct ParseScheduleError(String);

/// A set of numbers below 64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NumberSet(u64);

impl NumberSet {
    const ALL: Self = Self(u64::MAX);

    fn has(self, number: u8) -> bool {
        self.0 >> number & 1 == 1
    }

    /// Parses a list of numbers and ranges, each with an optional step, such as `1,7..18/2,*/15`.
    fn parse(text: &str, valid: RangeInclusive<u8>) -> Option<Self> {
        let number = |text: &str| text.parse().ok().filter(|it| valid.contains(it));
        text.split(',').try_fold(Self(0), |set, item| {
            let (range, step) = item.split_once('/').unwrap_or((item, "1"));
            let (first, last) = match range.split_once("..") {
                Some((first, last)) => (number(first)?, number(last)?),
                None if range == "*" => (*valid.start(), *valid.end()),
                None if item.contains('/') => (number(range)?, *valid.end()),
                None => (number(range)?, number(range)?),
            };
            let step = number(step).filter(|step| *step > 0 && first <= last)?;
            Some((first..=last).step_by(step.into()).fold(set, |set, it| Self(set.0 | 1 << it)))
        })
    }

    fn parse_weekdays(text: &str) -> Option<Self> {
        let day = |name: &str| WEEKDAYS.iter().position(|it| *it == name || it[..3] == *name);
        text.split(',').try_fold(Self(0), |set, item| {
            let (first, last) = item.split_once("..").unwrap_or((item, item));
            let first = day(first)?;
            let last = day(last)?;
            let days = first..=first + (last + 7 - first) % 7;
            Some(days.fold(set, |set, it| Self(set.0 | 1 << (it % 7))))
        })
    }
}

impl Schedule {
    /// Returns the zone of its times.
    pub fn zone(&self) -> &Zone {
        &self.zone
    }

    /// Returns the first of its times after `after_ms`, in milliseconds since 1970.
    pub fn next_ms(&self, after_ms: u64) -> Option<u64> {
        let after_s = (after_ms / 1000) as i64;
        let today = self.zone.to_local(after_s).div_euclid(DAY_S);
        let days = (today..today + CYCLE_DAYS).filter(|day| {
            let (_, month, of_month) = date_of(*day);
            self.weekdays.has(week_of(*day).1) && self.months.has(month) && self.days.has(of_month)
        });
        let hours = days.flat_map(|day| {
            (0..24).filter(|it| self.hours.has(*it)).map(move |it| day * 24 + i64::from(it))
        });
        let minutes = hours.flat_map(|hour| {
            (0..60).filter(|it| self.minutes.has(*it)).map(move |it| hour * 60 + i64::from(it))
        });
        let next_s = minutes.map(|it| self.zone.to_unix(it * 60)).find(|it| *it > after_s)?;
        Some(next_s as u64 * 1000)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = Vec::from_iter(text.split_whitespace());
        let zone = Zone::named(words.last()?).inspect(|_| _ = words.pop()).unwrap_or_default();
        let text = Some(words.join(" ").to_ascii_lowercase())
            .filter(|it| (1..=TEXT_BYTES_MAX).contains(&it.len()))?;
        let expanded = KEYWORDS.iter().find(|it| it.0 == text).map_or(text.as_str(), |it| it.1);
        let mut words = expanded.split(' ').peekable();
        let weekdays = words.next_if(|it| it.starts_with(char::is_alphabetic));
        let date = Vec::from_iter(words.next_if(|it| it.contains('-')).unwrap_or("*-*").split('-'));
        let ([months, days] | ["*", months, days]) = date[..] else { return None };
        let (hours, minutes) = match Vec::from_iter(words.next().unwrap_or("0:0").split(':'))[..] {
            [minutes] => ("*", minutes),
            [hours, minutes] | [hours, minutes, "0" | "00"] => (hours, minutes),
            _ => return None,
        };
        words.next().is_none().then_some(Self {
            weekdays: weekdays.map_or(Some(NumberSet::ALL), NumberSet::parse_weekdays)?,
            months: NumberSet::parse(months, 1..=12)?,
            days: NumberSet::parse(days, 1..=31)?,
            hours: NumberSet::parse(hours, 0..=23)?,
            minutes: NumberSet::parse(minutes, 0..=59)?,
            text,
            zone,
        })
    }
}

impl FromStr for Schedule {
    type Err = ParseScheduleError;

    fn from_str(text: &str) -> Result<Self, ParseScheduleError> {
        Self::parse(text)
            .filter(|it| it.next_ms(0).is_some())
            .ok_or_else(|| ParseScheduleError(format!("{text:.80}")))
    }
}

impl TryFrom<String> for Schedule {
    type Error = ParseScheduleError;

    fn try_from(text: String) -> Result<Self, ParseScheduleError> {
        text.parse()
    }
}

impl From<Schedule> for String {
    fn from(schedule: Schedule) -> Self {
        schedule.to_string()
    }
}

/// Always names the zone, since Proxmox VE's default is the host's and not UTC.
impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.text, self.zone.name())
    }
}
