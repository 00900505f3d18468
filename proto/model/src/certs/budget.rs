//! One budget for the fleet: the CA's rate limits, replayed from what the records say was spent.
//!
//! The figures are those of Let's Encrypt (<https://letsencrypt.org/docs/rate-limits/>), which uses token buckets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS, digest};

/// Second labels below which countries register domains, as in `co.uk`.
const REGISTRIES: [&str; 10] = ["ac", "co", "com", "edu", "go", "gov", "ne", "net", "or", "org"];

/// A rate limit.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Limit {
    /// New orders of an account.
    Orders,
    /// New certificates below a registered domain.
    Domain,
    /// Certificates with exactly the same names.
    Set,
    /// Failed validations of a name. This limit is our own, below the CA's five.
    Failures,
}

impl Limit {
    /// How many are allowed at once, and after how many milliseconds one more is.
    pub const fn bucket(self) -> (u64, u64) {
        match self {
            Self::Orders => (300, 36 * SECOND_MS),
            Self::Domain => (50, 202 * MINUTE_MS),
            Self::Set => (5, 34 * HOUR_MS),
            Self::Failures => (3, HOUR_MS),
        }
    }

    /// What it allows, in words.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Orders => "300 orders of an account in 3 hours",
            Self::Domain => "50 new certificates of a domain in 7 days",
            Self::Set => "5 certificates with the same names in 7 days",
            Self::Failures => "3 failed validations of a name in an hour",
        }
    }
}

/// One token that was taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spent {
    /// The hash of the CA's directory.
    pub ca: u64,
    /// The limit.
    pub limit: Limit,
    /// What the limit counts by: an account, a domain, a set of names or a name.
    pub subject: String,
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// How much it counts, in percent.
    pub weight: u64,
}

impl Spent {
    /// Whether it may still matter. A long queue keeps the bucket of a domain empty for months.
    pub(super) fn matters(&self, now_ms: u64) -> bool {
        let kept = match self.limit {
            Limit::Failures => HOUR_MS,
            Limit::Orders => DAY_MS,
            Limit::Set => 30 * DAY_MS,
            Limit::Domain => 365 * DAY_MS,
        };
        self.at_ms.saturating_add(kept) > now_ms
    }
}

/// A bucket: a limit, and what it counts by.
pub type Bucket = (Limit, String);

/// What is left at one CA.
#[derive(Debug, Default)]
pub(super) struct Budget {
    /// When each bucket is full again.
    full_ms: BTreeMap<Bucket, u64>,
    /// When each name failed, the oldest first.
    failures: BTreeMap<String, Vec<u64>>,
}

impl Budget {
    pub(super) fn after(mut all: Vec<&Spent>) -> Self {
        let mut budget = Self::default();
        all.sort_by_key(|spent| spent.at_ms);
        for spent in all {
            budget.take((spent.limit, spent.subject.clone()), spent.at_ms, spent.weight);
        }
        budget
    }

    pub(super) fn take(&mut self, bucket: Bucket, at_ms: u64, weight: u64) {
        if bucket.0 == Limit::Failures {
            return self.failures.entry(bucket.1).or_default().push(at_ms);
        }
        let (size, refill_ms) = bucket.0.bucket();
        let full = self.full_ms.entry(bucket).or_default();
        let cost = (refill_ms.saturating_mul(weight) / 100).min(size * refill_ms);
        *full = at_ms.max(*full).saturating_add(cost);
    }

    /// When the last of so many tokens can be taken.
    pub(super) fn free_ms(&self, bucket: &Bucket, count: u64, now_ms: u64) -> u64 {
        let (size, refill_ms) = bucket.0.bucket();
        if bucket.0 == Limit::Failures {
            let failures = self.failures.get(&bucket.1).into_iter().flatten();
            let oldest = failures.rev().nth(size as usize - 1);
            return oldest.map_or(0, |at_ms| at_ms.saturating_add(refill_ms));
        }
        let full = self.full_ms.get(bucket).map_or(now_ms, |full| now_ms.max(*full));
        full.saturating_add(count * refill_ms).saturating_sub(size * refill_ms)
    }

    /// How many tokens can be taken now.
    pub(super) fn left(&self, bucket: &Bucket, now_ms: u64) -> u64 {
        let counts = 1..=bucket.0.bucket().0;
        counts.take_while(|count| self.free_ms(bucket, *count, now_ms) <= now_ms).count() as u64
    }
}

/// The buckets that the first certificate with these names takes from.
pub(super) fn buckets(account: &str, names: &[String]) -> Vec<Bucket> {
    let domains: BTreeSet<_> = names.iter().map(|name| registered_domain(name)).collect();
    let set = match names {
        [first, _, ..] => format!("{first} and more ({:08x})", digest(&names) >> 32),
        _ => names.concat(),
    };
    let domains = domains.into_iter().map(|domain| (Limit::Domain, domain));
    [(Limit::Orders, account.to_owned()), (Limit::Set, set)].into_iter().chain(domains).collect()
}

/// The domain that was bought. Without the Public Suffix List it may count several domains as one, which is safe.
fn registered_domain(name: &str) -> String {
    let labels: Vec<&str> = name.split('.').collect();
    let count = match (name.parse(), labels.as_slice()) {
        (Ok(IpAddr::V6(ip)), _) => {
            return format!("{}/64", Ipv6Addr::from(ip.to_bits() >> 64 << 64));
        }
        (Ok(IpAddr::V4(_)), _) => labels.len(),
        (_, [.., second, top]) if top.len() == 2 && REGISTRIES.contains(second) => 3,
        _ => 2,
    };
    labels[labels.len().saturating_sub(count)..].join(".")
}
