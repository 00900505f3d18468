//! Which backups a job keeps, by the rules of Proxmox VE ("Backup Retention" in its manual).

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use peerage_settings::zone::Zone;
use serde::{Deserialize, Serialize};

const RULE_COUNT: usize = Retention::RULES.len();

/// The count of each of [`Retention::RULES`]. If all counts are 0, every backup is kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Retention(pub [u16; 6]);

/// A text that is not a list of retention rules.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid retention: write rules such as \
     `keep-last=3,keep-daily=7,keep-monthly=6`, or `keep-all` alone"
)]
pub struct ParseRetentionError(String);

impl Retention {
    /// The rules, in the order in which they are applied.
    pub const RULES: [&str; 6] =
        ["keep-last", "keep-hourly", "keep-daily", "keep-weekly", "keep-monthly", "keep-yearly"];

    /// Returns whether each backup is kept, given their times from the newest to the oldest.
    ///
    /// A rule keeps the newest backup of each of its periods. It skips the periods without a
    /// backup, and the periods in which an earlier rule has kept a backup.
    pub fn select(&self, times_ms: &[u64], zone: &Zone) -> Vec<bool> {
        if self.keeps_all() {
            return vec![true; times_ms.len()];
        }

        let mut backups = Vec::new();
        for (position, &time_ms) in times_ms.iter().enumerate() {
            let periods = periods_of(position, time_ms, zone);
            backups.push(Candidate { periods, verdict: Verdict::Undecided });
        }
        for (rule, count) in self.0.into_iter().enumerate() {
            apply_rule(&mut backups, rule, usize::from(count));
        }
        backups.iter().map(|backup| backup.verdict == Verdict::Keep).collect()
    }

    /// Returns whether it has a rule other than `keep-last`.
    pub fn depends_on_dates(&self) -> bool {
        self.0[1..].iter().any(|count| *count > 0)
    }

    fn keeps_all(&self) -> bool {
        *self == Self::default()
    }

    /// Parses a list of rules. Rejects a repeated rule, and `keep-all` with a nonzero count.
    fn parse(text: &str) -> Option<Self> {
        let mut counts: [Option<u16>; RULE_COUNT] = [None; RULE_COUNT];
        let mut has_keep_all = false;
        for item in text.split([',', ' ']).filter(|item| !item.is_empty()) {
            match item {
                "keep-all" | "keep-all=1" => has_keep_all = true,
                "keep-all=0" => {}
                _ => {
                    let (name, count) = item.split_once('=')?;
                    let rule = Self::RULES.iter().position(|rule_name| *rule_name == name)?;
                    if counts[rule].is_some() {
                        return None;
                    }
                    counts[rule] = Some(count.parse().ok()?);
                }
            }
        }

        let retention = Self(counts.map(Option::unwrap_or_default));
        if has_keep_all && !retention.keeps_all() {
            return None;
        }
        Some(retention)
    }
}

/// A backup while the rules are being applied.
struct Candidate {
    /// For each rule, the number of the period that the backup is in.
    periods: [i64; RULE_COUNT],
    verdict: Verdict,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// A later rule may still keep the backup.
    Undecided,
    Keep,
    /// A rule has kept a newer backup of the same period.
    Remove,
}

/// Returns the periods of a backup, in the order of [`Retention::RULES`]. For `keep-last`, each
/// backup is a period of its own, which is numbered by the backup's position.
fn periods_of(position: usize, time_ms: u64, zone: &Zone) -> [i64; RULE_COUNT] {
    let local = zone.to_local(time_ms);
    let year = i64::from(local.year());
    let month = year * 100 + i64::from(local.month());
    let day = month * 100 + i64::from(local.day());
    let hour = day * 100 + i64::from(local.hour());
    let week = local.iso_week_date();
    [position as i64, hour, day, i64::from(week.year()) * 100 + i64::from(week.week()), month, year]
}

/// Keeps the newest undecided backup in each of up to `count` periods. `rule` is an index into
/// [`Retention::RULES`].
fn apply_rule(backups: &mut [Candidate], rule: usize, count: usize) {
    let covered_by_earlier_rules: BTreeSet<i64> = backups
        .iter()
        .filter(|backup| backup.verdict == Verdict::Keep)
        .map(|backup| backup.periods[rule])
        .collect();

    let mut covered_by_this_rule = BTreeSet::new();
    for backup in backups {
        let period = backup.periods[rule];
        if backup.verdict != Verdict::Undecided || covered_by_earlier_rules.contains(&period) {
            continue;
        }
        if covered_by_this_rule.contains(&period) {
            backup.verdict = Verdict::Remove;
        } else if covered_by_this_rule.len() < count {
            covered_by_this_rule.insert(period);
            backup.verdict = Verdict::Keep;
        }
    }
}

impl FromStr for Retention {
    type Err = ParseRetentionError;

    fn from_str(text: &str) -> Result<Self, ParseRetentionError> {
        Self::parse(text).ok_or_else(|| ParseRetentionError(format!("{text:.120}")))
    }
}

impl TryFrom<String> for Retention {
    type Error = ParseRetentionError;

    fn try_from(text: String) -> Result<Self, ParseRetentionError> {
        text.parse()
    }
}

impl From<Retention> for String {
    fn from(retention: Retention) -> Self {
        retention.to_string()
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.keeps_all() {
            return f.write_str("keep-all");
        }

        let mut rules = Vec::new();
        for (name, count) in Self::RULES.iter().zip(self.0) {
            if count > 0 {
                rules.push(format!("{name}={count}"));
            }
        }
        f.write_str(&rules.join(","))
    }
}
