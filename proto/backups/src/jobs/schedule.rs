//! Schedules in the syntax of Proxmox VE's calendar events, which derives from systemd.time(7).

use std::ops::RangeInclusive;
use std::str::FromStr;
use std::{fmt, iter};

use jiff::civil::Date;
use peerage_settings::zone::Zone;
use serde::{Deserialize, Serialize};

/// Maximum length of a schedule without its zone.
const TEXT_BYTES_MAX: usize = 160;

/// Every combination of a date and a weekday occurs within this many days.
const CYCLE_DAYS: usize = 28 * 366;

const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// Each keyword, with the schedule that it stands for.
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

/// A text that is not a schedule, or a schedule whose day does not exist.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a schedule: write one such as `02:30`, `mon..fri 21:00`, `*/6:00` or \
     `sun 01:00 Europe/Berlin`"
)]
pub struct ParseScheduleError(String);

/// A set of numbers below 64, as a bit mask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NumberSet(u64);

impl NumberSet {
    const EMPTY: Self = Self(0);
    const ALL: Self = Self(u64::MAX);

    fn contains(self, number: u8) -> bool {
        (self.0 >> number) & 1 == 1
    }

    fn insert(&mut self, number: u8) {
        self.0 |= 1u64 << number;
    }

    /// Parses a list of numbers and ranges, each with an optional step, such as `1,7..18/2,*/15`.
    fn parse(text: &str, valid: RangeInclusive<u8>) -> Option<Self> {
        let mut set = Self::EMPTY;
        for item in text.split(',') {
            let (range, step) = item.split_once('/').unwrap_or((item, "1"));
            let numbers = if let Some((first, last)) = range.split_once("..") {
                let first = parse_number(first, &valid)?;
                let last = parse_number(last, &valid)?;
                first..=last
            } else if range == "*" {
                valid.clone()
            } else {
                // A single number with a step repeats up to the largest valid number.
                let first = parse_number(range, &valid)?;
                let last = if item.contains('/') { *valid.end() } else { first };
                first..=last
            };

            let step = parse_number(step, &valid)?;
            if step == 0 || numbers.is_empty() {
                return None;
            }
            for number in numbers.step_by(usize::from(step)) {
                set.insert(number);
            }
        }
        Some(set)
    }

    /// Parses a list of weekdays and ranges. A range can wrap around, as in `sat..mon`.
    fn parse_weekdays(text: &str) -> Option<Self> {
        let mut set = Self::EMPTY;
        for item in text.split(',') {
            let (first, last) = item.split_once("..").unwrap_or((item, item));
            let first = parse_weekday(first)?;
            let last = parse_weekday(last)?;
            let days_after_first = (last + 7 - first) % 7;
            for offset in 0..=days_after_first {
                set.insert((first + offset) % 7);
            }
        }
        Some(set)
    }
}

impl Schedule {
    /// Returns the zone of its times.
    pub fn zone(&self) -> &Zone {
        &self.zone
    }

    /// Returns the first of its times after `after_ms`, in milliseconds since 1970.
    pub fn next_ms(&self, after_ms: u64) -> Option<u64> {
        let today = self.zone.to_local(after_ms).date();
        iter::successors(Some(today), |day| day.tomorrow().ok())
            .take(CYCLE_DAYS)
            .filter(|day| self.runs_on(*day))
            .find_map(|day| self.next_time_on(day, after_ms))
    }

    fn runs_on(&self, day: Date) -> bool {
        self.weekdays.contains(day.weekday().to_monday_zero_offset().cast_unsigned())
            && self.months.contains(day.month().cast_unsigned())
            && self.days.contains(day.day().cast_unsigned())
    }

    /// Returns the first run on a local day that is later than `after_ms`.
    fn next_time_on(&self, day: Date, after_ms: u64) -> Option<u64> {
        for hour in (0..24).filter(|hour| self.hours.contains(*hour)) {
            for minute in (0..60).filter(|minute| self.minutes.contains(*minute)) {
                let local = day.at(hour.cast_signed(), minute.cast_signed(), 0, 0);
                let time_ms = self.zone.to_time_ms(local)?;
                if time_ms > after_ms {
                    return Some(time_ms);
                }
            }
        }
        None
    }

    fn parse(input: &str) -> Option<Self> {
        let mut words: Vec<&str> = input.split_whitespace().collect();
        let zone = match Zone::named(words.last()?) {
            Some(zone) => {
                words.pop();
                zone
            }
            None => Zone::default(),
        };
        let text = words.join(" ").to_ascii_lowercase();
        if text.is_empty() || text.len() > TEXT_BYTES_MAX {
            return None;
        }

        // The weekdays, the date and the time are all optional, but come in this order.
        let mut parts = expand_keyword(&text).split(' ').peekable();
        let weekdays = match parts.next_if(|part| part.starts_with(char::is_alphabetic)) {
            Some(part) => NumberSet::parse_weekdays(part)?,
            None => NumberSet::ALL,
        };
        let date = parts.next_if(|part| part.contains('-')).unwrap_or("*-*");
        let time = parts.next().unwrap_or("0:0");
        if parts.next().is_some() {
            return None;
        }

        let (months, days) = split_date(date)?;
        let (hours, minutes) = split_time(time)?;
        Some(Self {
            weekdays,
            months: NumberSet::parse(months, 1..=12)?,
            days: NumberSet::parse(days, 1..=31)?,
            hours: NumberSet::parse(hours, 0..=23)?,
            minutes: NumberSet::parse(minutes, 0..=59)?,
            text,
            zone,
        })
    }
}

/// Returns the schedule that a keyword stands for. Any other text is returned unchanged.
fn expand_keyword(text: &str) -> &str {
    for (keyword, expansion) in KEYWORDS {
        if keyword == text {
            return expansion;
        }
    }
    text
}

/// Splits a date into its months and its days. A year is allowed only if it is `*`.
fn split_date(date: &str) -> Option<(&str, &str)> {
    let fields: Vec<&str> = date.split('-').collect();
    match fields[..] {
        [months, days] | ["*", months, days] => Some((months, days)),
        _ => None,
    }
}

/// Splits a time into its hours and its minutes. Seconds are allowed only if they are 0.
fn split_time(time: &str) -> Option<(&str, &str)> {
    let fields: Vec<&str> = time.split(':').collect();
    match fields[..] {
        [minutes] => Some(("*", minutes)),
        [hours, minutes] | [hours, minutes, "0" | "00"] => Some((hours, minutes)),
        _ => None,
    }
}

fn parse_number(text: &str, valid: &RangeInclusive<u8>) -> Option<u8> {
    let number: u8 = text.parse().ok()?;
    if valid.contains(&number) { Some(number) } else { None }
}

/// Parses the name of a weekday, or its first three letters. Monday is 0.
fn parse_weekday(name: &str) -> Option<u8> {
    let index = WEEKDAYS.iter().position(|weekday| *weekday == name || weekday[..3] == *name)?;
    Some(index as u8)
}

impl FromStr for Schedule {
    type Err = ParseScheduleError;

    fn from_str(text: &str) -> Result<Self, ParseScheduleError> {
        match Self::parse(text) {
            // A schedule can be well-formed and never run, such as on 30 February.
            Some(schedule) if schedule.next_ms(0).is_some() => Ok(schedule),
            _ => Err(ParseScheduleError(format!("{text:.80}"))),
        }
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
