//! Bounds how often somebody may try to sign in, so that no password is found by trying.
//!
//! Each attempt takes from two allowances: that of its name from its network, and that of its network
//! for all names. Whoever is signed in and shows the own password once more has an allowance, too, so
//! that an open session does not tell it. No allowance counts a name over all networks, since a guesser
//! could then lock its user out everywhere. What a guesser with many networks can try is bounded by the
//! time that a password takes to check.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_cluster::door::Source;
use peerage_types::allowance::{Allowance, Bucket};
use peerage_types::id::UserId;

use super::names::{ACCESS_NAME_CHARS_MAX, folded};

/// How often one name may be tried from one network: five times, and then once in half a minute.
const OF_NAME: Allowance = Allowance { per_second: 1.0 / 30.0, burst: 5.0 };

/// How often one network may try names: thirty times, and then once in five seconds.
const OF_NETWORK: Allowance = Allowance { per_second: 1.0 / 5.0, burst: 30.0 };

/// How often codes may be tried beside the right password: ten times, and then once in five minutes. Three
/// codes of a million are right at a time, so a guesser finds one in three years on average.
const OF_CODE: Allowance = Allowance { per_second: 1.0 / 300.0, burst: 10.0 };

/// How many allowances are remembered. Beyond that the fullest is forgotten, which had the fewest
/// attempts.
const REMEMBERED_MAX: usize = 8192;

/// There were too many attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many attempts: wait {} s", .wait.as_secs() + 1)]
pub struct TooMany {
    /// How long until the next attempt is allowed.
    pub wait: Duration,
}

/// What is tried.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Tried {
    /// A name, from a network.
    Name(Source, String),
    /// Any name, from a network.
    Any(Source),
    /// The own password, by a user who is signed in.
    Own(UserId),
    /// The codes of a user, by whoever knows its password.
    Code(UserId),
}

impl Tried {
    const fn allowance(&self) -> Allowance {
        match self {
            Self::Name(..) | Self::Own(_) => OF_NAME,
            Self::Code(_) => OF_CODE,
            Self::Any(_) => OF_NETWORK,
        }
    }
}

/// An attempt that has begun. It counts as a failed one until it is given back.
#[derive(Debug)]
#[must_use]
pub struct Attempt(Vec<Tried>);

/// The attempts to sign in on one node.
#[derive(Debug, Default)]
pub struct Attempts {
    left: BTreeMap<Tried, Bucket>,
}

impl Attempts {
    /// Begins an attempt to sign in.
    ///
    /// # Errors
    /// [`TooMany`], and the attempt does not count.
    pub fn begin(&mut self, name: &str, source: Source, now: Duration) -> Result<Attempt, TooMany> {
        // One name is one, however it is written. Nobody has a longer one than is kept.
        let name = folded(name).chars().take(2 * ACCESS_NAME_CHARS_MAX).collect();
        self.take(vec![Tried::Name(source, name), Tried::Any(source)], now)
    }

    /// Begins an attempt of a user who is signed in to show the own password.
    ///
    /// # Errors
    /// [`TooMany`], and the attempt does not count.
    pub fn begin_own(&mut self, user: UserId, now: Duration) -> Result<Attempt, TooMany> {
        self.take(vec![Tried::Own(user)], now)
    }

    /// Begins an attempt to show a code beside the right password. It counts from all networks together: who
    /// guesses so has the password already.
    ///
    /// # Errors
    /// [`TooMany`], and the attempt does not count.
    pub fn begin_code(&mut self, user: UserId, now: Duration) -> Result<Attempt, TooMany> {
        self.take(vec![Tried::Code(user)], now)
    }

    fn take(&mut self, all: Vec<Tried>, now: Duration) -> Result<Attempt, TooMany> {
        for tried in &all {
            let of = tried.allowance();
            let Some(bucket) = self.left.get_mut(tried) else { continue };
            bucket.refill(of, now);
            if !bucket.has_one() {
                return Err(TooMany { wait: bucket.wait(of) });
            }
        }
        for tried in &all {
            let full = || Bucket::full(tried.allowance(), now);
            self.left.entry(tried.clone()).or_insert_with(full).take();
        }
        self.forget(now);
        Ok(Attempt(all))
    }

    /// Gives an attempt back that was a good one, or that nobody has judged.
    pub fn give_back(&mut self, attempt: Attempt) {
        for tried in attempt.0 {
            if let Some(bucket) = self.left.get_mut(&tried) {
                bucket.give_back(tried.allowance());
            }
        }
    }

    /// Forgets allowances that are full again, and the fullest others where there are too many.
    fn forget(&mut self, now: Duration) {
        if self.left.len() <= REMEMBERED_MAX {
            return;
        }
        let share = |tried: &Tried, bucket: &Bucket| {
            let of = tried.allowance();
            let mut bucket = *bucket;
            bucket.refill(of, now);
            bucket.share(of)
        };
        let mut shares: Vec<f64> = self.left.iter().map(|(key, b)| share(key, b)).collect();
        shares.sort_by(|a, b| b.total_cmp(a));
        // A quarter goes at once, so that this is done rarely.
        let bound = shares[REMEMBERED_MAX / 4];
        self.left.retain(|key, bucket| share(key, bucket) < bound);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(n: u32) -> Source {
        std::net::IpAddr::from(std::net::Ipv4Addr::from(n)).into()
    }

    #[test]
    fn who_guesses_at_a_name_is_slowed_and_its_user_gets_in_from_elsewhere() {
        let mut attempts = Attempts::default();
        let now = Duration::from_secs(100);
        let tried = (0..1000).filter(|_| attempts.begin("Alice", from(1), now).is_ok()).count();
        assert_eq!(tried, 5);
        let wait = attempts.begin("alice", from(1), now).unwrap_err().wait;
        assert!(wait <= Duration::from_secs(30), "{wait:?}");
        assert!(attempts.begin("ALICE", from(1), now).is_err());
        assert!(attempts.begin("alice", from(2), now).is_ok());
        assert!(attempts.begin("alice", from(1), now + wait + Duration::from_millis(1)).is_ok());
    }

    #[test]
    fn one_network_cannot_try_all_names() {
        let mut attempts = Attempts::default();
        let tries = |attempts: &mut Attempts, now| {
            (0..1000).filter(|n| attempts.begin(&format!("u{n}"), from(1), now).is_ok()).count()
        };
        assert_eq!(tries(&mut attempts, Duration::ZERO), 30);
        assert_eq!(tries(&mut attempts, Duration::from_secs(51)), 10);
        assert_eq!(attempts.left.len(), 31, "names that were refused take no memory");
    }

    #[test]
    fn a_good_attempt_gives_back_what_was_taken() {
        let mut attempts = Attempts::default();
        for _ in 0..100 {
            let attempt = attempts.begin("alice", from(1), Duration::ZERO).unwrap();
            attempts.give_back(attempt);
        }
    }

    #[test]
    fn who_signs_in_now_and_then_tries_no_more_names_for_it() {
        let mut attempts = Attempts::default();
        let tried = |n: &u32| {
            if n.is_multiple_of(5) {
                let own = attempts.begin("mallory", from(1), Duration::ZERO);
                own.into_iter().for_each(|own| attempts.give_back(own));
            }
            attempts.begin(&format!("u{n}"), from(1), Duration::ZERO).is_ok()
        };
        assert_eq!((0..200).filter(tried).count(), 30);
    }

    #[test]
    fn an_open_session_does_not_tell_its_users_password() {
        let (mut attempts, user) = (Attempts::default(), UserId([7; 16]));
        let tries = (0..100).filter(|_| attempts.begin_own(user, Duration::ZERO).is_ok());
        assert_eq!(tries.count(), 5);
        assert!(attempts.begin_own(UserId([8; 16]), Duration::ZERO).is_ok());
    }

    #[test]
    fn attempts_from_ever_new_networks_take_bounded_memory() {
        let mut attempts = Attempts::default();
        for _ in 0..5 {
            let _ = attempts.begin("alice", from(1), Duration::ZERO);
        }
        for n in 2..100_000 {
            let _ = attempts.begin("alice", from(n), Duration::ZERO);
            assert!(attempts.left.len() <= REMEMBERED_MAX + 2);
        }
        assert!(attempts.begin("alice", from(1), Duration::ZERO).is_err(), "it is remembered");
    }
}
