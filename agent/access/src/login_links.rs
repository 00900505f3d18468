//! One-time sign-in links. A link is valid for five minutes and signs in as the user who requested
//! it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use peerage_access_proto::Process;
use peerage_types::token_bucket::{RateLimit, TokenBucket};
use sha2::{Digest, Sha256};

/// Lifetime of a sign-in link.
pub const LINK_LIFETIME: Duration = Duration::from_secs(300);

/// Maximum number of unused links. Beyond it, the oldest link of the user with the most links is
/// evicted.
const LINKS_MAX: usize = 64;

/// How often a local user other than root may ask for a link.
const RATE_LIMIT: RateLimit = RateLimit { per_second: 0.1, burst: 30.0 };

/// The unused links, keyed by the hash of their secret. The secrets themselves are not stored.
#[derive(Debug, Default)]
pub(super) struct LoginLinks {
    pending: BTreeMap<[u8; 32], PendingLink>,
    /// The rate limits that are not full, by user ID.
    buckets: BTreeMap<u32, TokenBucket>,
}

#[derive(Debug)]
struct PendingLink {
    process: Process,
    expires_at: Duration,
}

impl LoginLinks {
    /// Counts a request of this user, and returns whether it is within the rate limit.
    pub(super) fn admit(&mut self, uid: u32, now: Duration) -> bool {
        self.buckets.retain(|_, bucket| {
            bucket.refill(RATE_LIMIT, now);
            *bucket != TokenBucket::full(RATE_LIMIT, now)
        });
        uid == 0 || self.buckets.entry(uid).or_insert(TokenBucket::full(RATE_LIMIT, now)).take()
    }

    /// Creates a link for a process and returns its secret. `now` is monotonic time.
    pub(super) fn create_link(&mut self, process: Process, now: Duration) -> String {
        self.pending.retain(|_, link| link.expires_at > now);
        if self.pending.len() >= LINKS_MAX {
            let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
            for link in self.pending.values() {
                *counts.entry(link.process.uid).or_default() += 1;
            }
            let oldest = self
                .pending
                .iter()
                .min_by_key(|(_, link)| (Reverse(counts.get(&link.process.uid)), link.expires_at));
            if let Some((&oldest, _)) = oldest {
                self.pending.remove(&oldest);
            }
        }
        let secret = BASE64URL_NOPAD.encode(&rand::random::<[u8; 24]>());
        let link = PendingLink { process, expires_at: now + LINK_LIFETIME };
        self.pending.insert(hash_secret(&secret), link);
        secret
    }

    /// Consumes a link. Returns `None` if it is unknown, used or expired.
    pub(super) fn redeem_link(&mut self, secret: &str, now: Duration) -> Option<Process> {
        let link = self.pending.remove(&hash_secret(secret.trim()))?;
        (link.expires_at > now).then_some(link.process)
    }
}

fn hash_secret(secret: &str) -> [u8; 32] {
    Sha256::digest(secret).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root_process() -> Process {
        Process { uid: 0, gid: 0, user: None, groups: Vec::new(), session: None }
    }

    #[test]
    fn link_is_single_use_and_expires() {
        let mut links = LoginLinks::default();
        let now = Duration::from_secs(7);
        let secret = links.create_link(root_process(), now);
        assert_eq!(links.redeem_link("other", now), None);
        assert_eq!(links.redeem_link(&secret, now), Some(root_process()));
        assert_eq!(links.redeem_link(&secret, now), None);
        let late = links.create_link(root_process(), now);
        assert_eq!(links.redeem_link(&late, now + LINK_LIFETIME), None);
    }

    #[test]
    fn many_links_of_one_user_do_not_evict_other_users() {
        let mut links = LoginLinks::default();
        let first = links.create_link(root_process(), Duration::ZERO);
        for n in 0..1000 {
            links.create_link(Process { uid: 1000, ..root_process() }, Duration::from_millis(n));
        }
        assert!(links.redeem_link(&first, Duration::from_secs(1)).is_some());
    }

    #[test]
    fn oldest_link_is_evicted_at_the_limit() {
        let mut links = LoginLinks::default();
        let secrets: Vec<_> = (0..=LINKS_MAX as u64)
            .map(|n| links.create_link(root_process(), Duration::from_millis(n)))
            .collect();
        assert_eq!(links.redeem_link(&secrets[0], Duration::from_secs(1)), None);
        assert!(links.redeem_link(&secrets[1], Duration::from_secs(1)).is_some());
    }

    #[test]
    fn requests_are_limited_for_each_user_except_root() {
        let mut links = LoginLinks::default();
        let mut admitted = |uid, seconds| {
            (0..100).filter(|_| links.admit(uid, Duration::from_secs(seconds))).count()
        };
        assert_eq!(
            [admitted(1000, 0), admitted(1001, 0), admitted(0, 0), admitted(1000, 25)],
            [30, 30, 100, 2]
        );
    }
}
