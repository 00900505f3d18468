//! Scheduling of certificate renewals and of retries after a failure.

use super::{DAY_MS, Issued, Leaf, SECOND_MS, Window, digest};

/// Certificates with a shorter lifetime than this are renewed at half of it, others at two thirds.
const SHORT_LIFE_MS: u64 = 10 * DAY_MS;

impl Leaf {
    /// Returns the time at which this many thousandths of the lifetime have passed.
    pub fn at_ms(&self, thousandths: u64) -> u64 {
        self.from_ms.saturating_add(self.life_ms() / 1000 * thousandths)
    }

    /// Returns the lifetime, in milliseconds.
    pub fn life_ms(&self) -> u64 {
        self.until_ms.saturating_sub(self.from_ms)
    }
}

impl Issued {
    /// Returns the renewal time: a point in the CA's window, or in the default one, that is the
    /// same on every node.
    pub fn renewal_ms(&self, window: Option<&Window>) -> u64 {
        let leaf = &self.leaf;
        let default_thousandths = if leaf.life_ms() < SHORT_LIFE_MS { 500 } else { 667 };
        let (from, until) = match window {
            Some(window) => (window.from_ms, window.until_ms),
            None => (leaf.at_ms(default_thousandths - 10), leaf.at_ms(default_thousandths + 10)),
        };
        let jittered_ms = from + digest(&leaf.serial) % until.saturating_sub(from).max(1);
        // Clamp the time, so that a wrong window from the CA can neither let the certificate expire
        // nor cause constant renewals. Each consecutive early window quadruples the minimum
        // certificate age, until the window is effectively ignored.
        let min_thousandths = 4u64.saturating_pow(self.hurried).min(default_thousandths - 10);
        jittered_ms
            .max(self.at_ms.saturating_add(leaf.life_ms() / 1000 * min_thousandths))
            .min(leaf.at_ms(900))
    }

    /// Returns the count of consecutive early renewal requests ([`hurried`](Self::hurried)) for the
    /// next certificate, given this certificate's renewal window.
    pub(super) fn next_early_renewal_count(&self, window: Option<&Window>) -> u32 {
        let is_hurried = window.is_some_and(|window| window.from_ms < self.leaf.at_ms(333));
        if is_hurried { self.hurried.saturating_add(1) } else { 0 }
    }
}

/// Returns the delay after `count` consecutive failures: 1, 10 and 100 times `first_seconds`, then
/// a day. It is capped at a quarter of the remaining lifetime, so that a CA that recovers is
/// retried before expiry.
pub fn retry_delay_ms(first_seconds: u64, count: u32, left_ms: Option<u64>) -> u64 {
    let first = first_seconds.saturating_mul(SECOND_MS);
    let delay = match count {
        0..=3 => first.saturating_mul(10u64.pow(count.saturating_sub(1))).min(DAY_MS),
        _ => DAY_MS,
    };
    left_ms.map_or(delay, |left| delay.min(left / 4)).max(first)
}
