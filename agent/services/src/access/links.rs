//! One-time sign-in links. A link is valid for five minutes and signs in as the user who requested
//! it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use peerage_model::access::Process;
use sha2::{Digest, Sha256};

/// Lifetime of a sign-in link.
pub const LINK_LASTS: Duration = Duration::from_secs(300);

/// Maximum number of unused links. Beyond it, the oldest link of the user with the most links is
/// evicted.
const LINKS_MAX: usize = 64;

/// The unused links, keyed by the hash of their secret. The secrets themselves are not stored.
#[derive(Debug, Default)]
pub(super) struct Links {
    open: BTreeMap<[u8; 32], Open>,
}

#[derive(Debug)]
struct Open {
    process: Process,
    until: Duration,
}

impl Links {
    /// Creates a link for a process and returns its secret. `now` is monotonic time.
    pub(super) fn make(&mut self, process: Process, now: Duration) -> String {
        self.open.retain(|_, open| open.until > now);
        if self.open.len() >= LINKS_MAX {
            let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
            self.open.values().for_each(|open| *counts.entry(open.process.uid).or_default() += 1);
            let order = |open: &Open| (Reverse(counts.get(&open.process.uid)), open.until);
            let oldest = self.open.iter().min_by_key(|(_, open)| order(open));
            if let Some(oldest) = oldest.map(|(hash, _)| *hash) {
                self.open.remove(&oldest);
            }
        }
        let secret = BASE64URL_NOPAD.encode(&rand::random::<[u8; 24]>());
        self.open.insert(hash(&secret), Open { process, until: now + LINK_LASTS });
        secret
    }

    /// Consumes a link. Returns `None` if it is unknown, used or expired.
    pub(super) fn take(&mut self, secret: &str, now: Duration) -> Option<Process> {
        let open = self.open.remove(&hash(secret.trim()))?;
        (open.until > now).then_some(open.process)
    }
}

fn hash(secret: &str) -> [u8; 32] {
    Sha256::digest(secret).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root() -> Process {
        Process { uid: 0, gid: 0, user: None, groups: Vec::new(), session: None }
    }

    #[test]
    fn a_link_is_good_once_and_not_for_long() {
        let (mut links, now) = (Links::default(), Duration::from_secs(7));
        let secret = links.make(root(), now);
        assert_eq!(links.take("other", now), None);
        assert_eq!(links.take(&secret, now), Some(root()));
        assert_eq!(links.take(&secret, now), None);
        let late = links.make(root(), now);
        assert_eq!(links.take(&late, now + LINK_LASTS), None);
    }

    #[test]
    fn a_user_who_makes_many_links_ends_none_of_others() {
        let mut links = Links::default();
        let first = links.make(root(), Duration::ZERO);
        for n in 0..1000 {
            links.make(Process { uid: 1000, ..root() }, Duration::from_millis(n));
        }
        assert!(links.take(&first, Duration::from_secs(1)).is_some());
    }

    #[test]
    fn of_too_many_links_the_oldest_end() {
        let mut links = Links::default();
        let secrets: Vec<_> =
            (0..=LINKS_MAX as u64).map(|n| links.make(root(), Duration::from_millis(n))).collect();
        assert_eq!(links.take(&secrets[0], Duration::from_secs(1)), None);
        assert!(links.take(&secrets[1], Duration::from_secs(1)).is_some());
    }
}
