//! Rate limits on sign-in attempts, against password guessing.
//!
//! Each attempt takes from two token buckets: one per name and network, and one per network.
//! Re-entering the password while signed in is limited too, so that an open session cannot be used
//! to guess it. There is no limit per name across all networks, because an attacker could use it to
//! lock the user out. An attacker with many networks is limited by the cost of password hashing.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_cluster::preauth::Source;
use peerage_types::id::UserId;
use peerage_types::token_bucket::{RateLimit, TokenBucket};

use crate::names::{ACCESS_NAME_CHARS_MAX, fold_name};

/// Limit per name and network: a burst of five, then one every 30 seconds.
const PER_NAME: RateLimit = RateLimit { per_second: 1.0 / 30.0, burst: 5.0 };

/// Limit per network: a burst of 30, then one every five seconds.
const PER_NETWORK: RateLimit = RateLimit { per_second: 1.0 / 5.0, burst: 30.0 };

/// Limit on TOTP attempts after a correct password: a burst of ten, then one every five minutes.
/// Three of a million codes are valid at a time, so guessing takes three years on average.
const PER_TOTP_USER: RateLimit = RateLimit { per_second: 1.0 / 300.0, burst: 10.0 };

/// Maximum number of token buckets. The fullest, which had the fewest attempts, are evicted first.
const BUCKETS_MAX: usize = 8192;

/// There were too many attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many attempts: wait {} s", .wait.as_secs() + 1)]
pub struct TooManyAttempts {
    /// How long until the next attempt is allowed.
    pub wait: Duration,
}

/// The key of a token bucket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum AttemptKey {
    /// Sign-in attempts for one user name from one network.
    Name(Source, String),
    /// All sign-in attempts from one network.
    Network(Source),
    /// A signed-in user's attempts to re-enter the password.
    Reauth(UserId),
    /// A user's TOTP attempts after entering the correct password.
    Code(UserId),
}

impl AttemptKey {
    const fn rate_limit(&self) -> RateLimit {
        match self {
            Self::Name(..) | Self::Reauth(_) => PER_NAME,
            Self::Code(_) => PER_TOTP_USER,
            Self::Network(_) => PER_NETWORK,
        }
    }
}

/// An attempt in progress. It counts as failed unless refunded.
#[derive(Debug)]
#[must_use]
pub struct Attempt(Vec<AttemptKey>);

/// The sign-in rate limiter of one node. Each `now` is the time since one fixed start.
#[derive(Debug, Default)]
pub struct Attempts {
    buckets: BTreeMap<AttemptKey, TokenBucket>,
}

impl Attempts {
    /// Begins an attempt to sign in.
    ///
    /// # Errors
    /// [`TooManyAttempts`], and the attempt does not count.
    pub fn begin(
        &mut self,
        name: &str,
        source: Source,
        now: Duration,
    ) -> Result<Attempt, TooManyAttempts> {
        // Normalize the name. Truncation is safe because no valid name is this long.
        let name = fold_name(name).chars().take(2 * ACCESS_NAME_CHARS_MAX).collect();
        self.take_tokens(vec![AttemptKey::Name(source, name), AttemptKey::Network(source)], now)
    }

    /// Begins a signed-in user's attempt to re-enter the password.
    ///
    /// # Errors
    /// [`TooManyAttempts`], and the attempt does not count.
    pub fn begin_reauth(
        &mut self,
        user: UserId,
        now: Duration,
    ) -> Result<Attempt, TooManyAttempts> {
        self.take_tokens(vec![AttemptKey::Reauth(user)], now)
    }

    /// Begins a TOTP attempt after a correct password. It is counted across all networks, because
    /// the guesser already has the password.
    ///
    /// # Errors
    /// [`TooManyAttempts`], and the attempt does not count.
    pub fn begin_code(&mut self, user: UserId, now: Duration) -> Result<Attempt, TooManyAttempts> {
        self.take_tokens(vec![AttemptKey::Code(user)], now)
    }

    fn take_tokens(
        &mut self,
        keys: Vec<AttemptKey>,
        now: Duration,
    ) -> Result<Attempt, TooManyAttempts> {
        for key in &keys {
            let limit = key.rate_limit();
            let Some(bucket) = self.buckets.get_mut(key) else { continue };
            bucket.refill(limit, now);
            if !bucket.has_one() {
                return Err(TooManyAttempts { wait: bucket.wait(limit) });
            }
        }
        for key in &keys {
            self.buckets
                .entry(key.clone())
                .or_insert_with(|| TokenBucket::full(key.rate_limit(), now))
                .take();
        }
        self.evict_fullest_buckets(now);
        Ok(Attempt(keys))
    }

    /// Refunds an attempt that succeeded or was never evaluated.
    pub fn refund(&mut self, attempt: Attempt) {
        for key in attempt.0 {
            if let Some(bucket) = self.buckets.get_mut(&key) {
                bucket.give_back(key.rate_limit());
            }
        }
    }

    /// Evicts the fullest buckets if there are too many.
    fn evict_fullest_buckets(&mut self, now: Duration) {
        if self.buckets.len() <= BUCKETS_MAX {
            return;
        }
        let mut ratios: Vec<f64> =
            self.buckets.iter().map(|(key, bucket)| fill_ratio(key, bucket, now)).collect();
        ratios.sort_by(|a, b| b.total_cmp(a));
        // Evict a quarter at once, so that this runs rarely.
        let bound = ratios[BUCKETS_MAX / 4];
        self.buckets.retain(|key, bucket| fill_ratio(key, bucket, now) < bound);
    }
}

fn fill_ratio(key: &AttemptKey, bucket: &TokenBucket, now: Duration) -> f64 {
    let limit = key.rate_limit();
    let mut bucket = *bucket;
    bucket.refill(limit, now);
    bucket.fill_ratio(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source_from_ipv4(n: u32) -> Source {
        std::net::IpAddr::from(std::net::Ipv4Addr::from(n)).into()
    }

    #[test]
    fn guessing_is_throttled_without_locking_out_the_user() {
        let mut attempts = Attempts::default();
        let now = Duration::from_secs(100);
        let allowed =
            (0..1000).filter(|_| attempts.begin("Alice", source_from_ipv4(1), now).is_ok()).count();
        assert_eq!(allowed, 5);
        let wait = attempts.begin("alice", source_from_ipv4(1), now).unwrap_err().wait;
        assert!(wait <= Duration::from_secs(30), "{wait:?}");
        assert!(attempts.begin("ALICE", source_from_ipv4(1), now).is_err());
        assert!(attempts.begin("alice", source_from_ipv4(2), now).is_ok());
        assert!(
            attempts
                .begin("alice", source_from_ipv4(1), now + wait + Duration::from_millis(1))
                .is_ok()
        );
    }

    #[test]
    fn one_network_cannot_try_all_names() {
        let mut attempts = Attempts::default();
        let tries = |attempts: &mut Attempts, now| {
            (0..1000)
                .filter(|n| attempts.begin(&format!("u{n}"), source_from_ipv4(1), now).is_ok())
                .count()
        };
        assert_eq!(tries(&mut attempts, Duration::ZERO), 30);
        assert_eq!(tries(&mut attempts, Duration::from_secs(51)), 10);
        assert_eq!(attempts.buckets.len(), 31, "names that were refused take no memory");
    }

    #[test]
    fn successful_attempt_is_refunded() {
        let mut attempts = Attempts::default();
        for _ in 0..100 {
            let attempt = attempts.begin("alice", source_from_ipv4(1), Duration::ZERO).unwrap();
            attempts.refund(attempt);
        }
    }

    #[test]
    fn successful_sign_ins_do_not_raise_the_limit() {
        let mut attempts = Attempts::default();
        let is_allowed = |n: &u32| {
            if n.is_multiple_of(5) {
                let own = attempts.begin("mallory", source_from_ipv4(1), Duration::ZERO);
                own.into_iter().for_each(|own| attempts.refund(own));
            }
            attempts.begin(&format!("u{n}"), source_from_ipv4(1), Duration::ZERO).is_ok()
        };
        assert_eq!((0..200).filter(is_allowed).count(), 30);
    }

    #[test]
    fn reauthentication_is_rate_limited() {
        let mut attempts = Attempts::default();
        let user = UserId([7; 16]);
        let tries = (0..100).filter(|_| attempts.begin_reauth(user, Duration::ZERO).is_ok());
        assert_eq!(tries.count(), 5);
        assert!(attempts.begin_reauth(UserId([8; 16]), Duration::ZERO).is_ok());
    }

    #[test]
    fn memory_is_bounded_across_many_networks() {
        let mut attempts = Attempts::default();
        for _ in 0..5 {
            let _ = attempts.begin("alice", source_from_ipv4(1), Duration::ZERO);
        }
        for n in 2..100_000 {
            let _ = attempts.begin("alice", source_from_ipv4(n), Duration::ZERO);
            assert!(attempts.buckets.len() <= BUCKETS_MAX + 2);
        }
        assert!(
            attempts.begin("alice", source_from_ipv4(1), Duration::ZERO).is_err(),
            "it is remembered"
        );
    }
}
