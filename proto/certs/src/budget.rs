//! Cluster-wide accounting of a CA's rate limits, replayed from the usage in the certificate
//! records.
//!
//! The numbers are those of Let's Encrypt (<https://letsencrypt.org/docs/rate-limits/>), which uses
//! token buckets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS, digest};

/// Second-level labels under which country-code domains are registered, as in `co.uk`.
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
    /// Failed validations of a name. This limit is set by peerage, below the CA's limit of five.
    Failures,
}

impl Limit {
    /// Returns the bucket size and the refill interval per token, in milliseconds.
    pub const fn bucket(self) -> (u64, u64) {
        match self {
            Self::Orders => (300, 36 * SECOND_MS),
            Self::Domain => (50, 202 * MINUTE_MS),
            Self::Set => (5, 34 * HOUR_MS),
            Self::Failures => (3, HOUR_MS),
        }
    }

    /// Describes the limit.
    pub const fn description(self) -> &'static str {
        match self {
            Self::Orders => "300 certificate orders per ACME account in 3 hours",
            Self::Domain => "50 new certificates per domain in 7 days",
            Self::Set => "5 certificates with the same names in 7 days",
            Self::Failures => "3 failed validations per name in an hour",
        }
    }
}

/// One token taken from a rate limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimitUsage {
    /// The hash of the CA's directory.
    pub ca: u64,
    /// The limit.
    pub limit: Limit,
    /// The name that the limit is counted for: an account, a domain, a set of names or a single
    /// name.
    pub subject: String,
    /// The time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The cost, in percent of one token.
    pub weight: u64,
}

impl RateLimitUsage {
    /// Whether this usage is recent enough to still affect its rate limit. Domain usage is kept for
    /// a year, because a long queue of orders can keep that bucket empty for months.
    pub(super) fn is_relevant(&self, now_ms: u64) -> bool {
        let retention_ms = match self.limit {
            Limit::Failures => HOUR_MS,
            Limit::Orders => DAY_MS,
            Limit::Set => 30 * DAY_MS,
            Limit::Domain => 365 * DAY_MS,
        };
        self.at_ms.saturating_add(retention_ms) > now_ms
    }
}

/// Identifies a token bucket: a limit and its key.
pub type Bucket = (Limit, String);

/// The remaining rate-limit budget at one CA.
#[derive(Debug, Default)]
pub(super) struct Budget {
    /// For each token bucket, the time at which it will be full again, in milliseconds since the
    /// Unix epoch.
    full_ms: BTreeMap<Bucket, u64>,
    /// The validation failure times of each name, oldest first.
    failures: BTreeMap<String, Vec<u64>>,
}

impl Budget {
    pub(super) fn from_usage(mut usages: Vec<&RateLimitUsage>) -> Self {
        let mut budget = Self::default();
        usages.sort_by_key(|spent| spent.at_ms);
        for spent in usages {
            budget.charge_bucket((spent.limit, spent.subject.clone()), spent.at_ms, spent.weight);
        }
        budget
    }

    /// Takes `weight` percent of a token at `at_ms`. A failure counts once, whatever its weight.
    pub(super) fn charge_bucket(&mut self, bucket: Bucket, at_ms: u64, weight: u64) {
        let (limit, subject) = bucket;
        if limit == Limit::Failures {
            self.failures.entry(subject).or_default().push(at_ms);
            return;
        }
        let (size, refill_ms) = limit.bucket();
        let full_at_ms = self.full_ms.entry((limit, subject)).or_default();
        let cost_ms = (refill_ms.saturating_mul(weight) / 100).min(size * refill_ms);
        *full_at_ms = at_ms.max(*full_at_ms).saturating_add(cost_ms);
    }

    /// Returns the time at which `count` tokens are available.
    pub(super) fn available_at_ms(&self, bucket: &Bucket, count: u64, now_ms: u64) -> u64 {
        let (limit, subject) = bucket;
        let (size, refill_ms) = limit.bucket();
        if *limit == Limit::Failures {
            // Failures are counted in a sliding window.
            let failures = self.failures.get(subject).into_iter().flatten();
            let oldest = failures.rev().nth(size as usize - 1);
            return oldest.map_or(0, |at_ms| at_ms.saturating_add(refill_ms));
        }
        let full_at_ms =
            self.full_ms.get(bucket).map_or(now_ms, |full_at_ms| now_ms.max(*full_at_ms));
        // The bucket holds `count` tokens `size - count` refills before it is full.
        full_at_ms.saturating_add(count * refill_ms).saturating_sub(size * refill_ms)
    }

    /// Returns the number of tokens available now.
    pub(super) fn tokens_left(&self, bucket: &Bucket, now_ms: u64) -> u64 {
        let (size, _) = bucket.0.bucket();
        (1..=size)
            .take_while(|count| self.available_at_ms(bucket, *count, now_ms) <= now_ms)
            .count() as u64
    }
}

/// Returns the buckets that the first certificate for these names is charged to.
pub(super) fn buckets_for_new_certificate(account: &str, names: &[String]) -> Vec<Bucket> {
    let domains: BTreeSet<_> = names.iter().map(|name| registered_domain(name)).collect();
    let set = match names {
        [first, _, ..] => format!("{first} and more ({:08x})", digest(&names) >> 32),
        _ => names.concat(),
    };
    let domains = domains.into_iter().map(|domain| (Limit::Domain, domain));
    [(Limit::Orders, account.to_owned()), (Limit::Set, set)].into_iter().chain(domains).collect()
}

/// Approximates the registered domain. Without the Public Suffix List it may merge several domains,
/// which errs on the safe side.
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
