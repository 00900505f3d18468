//! Which backups a job keeps, by the rules of Proxmox VE ("Backup Retention" in its manual).

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::calendar::{DAY_S, Zone, date_of, week_of};

/// The count of each of [`Retention::RULES`]. Without any, everything is kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Retention(pub [u16; 6]);

/// A text that is not a list of retention rules.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid retention: write rules such as `keep-last=3,keep-daily=7,keep-monthly=6`, or `keep-all` alone"
)]
pub struct ParseRetentionError(String);

impl Retention {
    /// The rules, in the order in which they are applied.
    pub const RULES: [&str; 6] =
        ["keep-last", "keep-hourly", "keep-daily", "keep-weekly", "keep-monthly", "keep-yearly"];

    /// Returns whether each backup is kept, given their times from the newest to the oldest.
    ///
    /// A rule keeps the newest backup of each of its periods. It skips the periods without a backup,
    /// and those of which an earlier rule has kept one.
    pub fn select(&self, times_ms: &[u64], zone: &Zone) -> Vec<bool> {
        let periods = Vec::from_iter(times_ms.iter().zip(0..).map(|(time_ms, position)| {
            let local_s = zone.to_local((time_ms / 1000) as i64);
            let day = local_s.div_euclid(DAY_S);
            let (year, month, _) = date_of(day);
            [position, local_s / 3600, day, week_of(day).0, year * 12 + i64::from(month), year]
        }));
        let mut verdicts = vec![None; periods.len()];
        for (rule, count) in self.0.into_iter().enumerate() {
            let periods = periods.iter().map(|it| it[rule]);
            let kept = periods.clone().zip(&verdicts).filter(|it| *it.1 == Some(true));
            let covered = BTreeSet::from_iter(kept.map(|it| it.0));
            let mut own = BTreeSet::new();
            for (period, verdict) in periods.zip(&mut verdicts) {
                let is_within_count = own.len() < count.into() || own.contains(&period);
                if verdict.is_none() && !covered.contains(&period) && is_within_count {
                    *verdict = Some(own.insert(period));
                }
            }
        }
        verdicts.into_iter().map(|it| it.unwrap_or(*self == Self::default())).collect()
    }

    fn parse(text: &str) -> Option<Self> {
        let mut counts = [None; 6];
        let mut keeps_all = false;
        for item in text.split([',', ' ']).filter(|it| !it.is_empty()) {
            match item {
                "keep-all" | "keep-all=1" => keeps_all = true,
                "keep-all=0" => {}
                _ => {
                    let (name, count) = item.split_once('=')?;
                    let rule = Self::RULES.iter().position(|it| *it == name)?;
                    counts[rule].replace(count.parse().ok()?).is_none().then_some(())?;
                }
            }
        }
        Some(Self(counts.map(Option::unwrap_or_default)))
            .filter(|it| !keeps_all || *it == Self::default())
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
        let rules = Self::RULES.iter().zip(self.0).filter(|it| it.1 > 0);
        let text = Vec::from_iter(rules.map(|(name, count)| format!("{name}={count}"))).join(",");
        f.write_str(if text.is_empty() { "keep-all" } else { &text })
    }
}
