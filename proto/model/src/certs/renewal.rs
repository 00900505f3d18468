//! When a certificate is renewed, and when a failed attempt is repeated.

use super::{DAY_MS, Issued, Leaf, SECOND_MS, Window, digest};

/// Certificates that live less than this are renewed at half of their life, and others at two thirds.
const SHORT_LIFE_MS: u64 = 10 * DAY_MS;

impl Leaf {
    /// The moment at which this many thousandths of its life have passed.
    pub fn at_ms(&self, thousandths: u64) -> u64 {
        self.from_ms.saturating_add(self.life_ms() / 1000 * thousandths)
    }

    /// How long it lives, in milliseconds.
    pub fn life_ms(&self) -> u64 {
        self.until_ms.saturating_sub(self.from_ms)
    }
}

impl Issued {
    /// When it is renewed: at a moment in the CA's window or in ours that is the same on every node.
    pub fn renewal_ms(&self, window: Option<&Window>) -> u64 {
        let leaf = &self.leaf;
        let usual = if leaf.life_ms() < SHORT_LIFE_MS { 500 } else { 667 };
        let (from, until) = match window {
            Some(window) => (window.from_ms, window.until_ms),
            None => (leaf.at_ms(usual - 10), leaf.at_ms(usual + 10)),
        };
        let moment = from + digest(&leaf.serial) % until.saturating_sub(from).max(1);
        // A wrong window does not let it expire. And each time in a row that the CA hurries, it is kept four times as
        // long, until it is renewed as if the CA said nothing.
        let least = 4u64.saturating_pow(self.hurried).min(usual - 10);
        moment.max(self.at_ms.saturating_add(leaf.life_ms() / 1000 * least)).min(leaf.at_ms(900))
    }

    /// What [`hurried`](Self::hurried) is for the next certificate, after this one had that window.
    pub(super) fn hurried_next(&self, window: Option<&Window>) -> u32 {
        let is_hurried = window.is_some_and(|window| window.from_ms < self.leaf.at_ms(333));
        if is_hurried { self.hurried.saturating_add(1) } else { 0 }
    }
}

/// The wait after `count` failures in a row: 1, 10 and 100 times `first_seconds`, then a day. It is at most a quarter
/// of the life that is left, so that a CA that comes back in time is asked in time.
pub fn retry_delay_ms(first_seconds: u64, count: u32, left_ms: Option<u64>) -> u64 {
    let first = first_seconds.saturating_mul(SECOND_MS);
    let delay = match count {
        0..=3 => first.saturating_mul(10u64.pow(count.saturating_sub(1))).min(DAY_MS),
        _ => DAY_MS,
    };
    left_ms.map_or(delay, |left| delay.min(left / 4)).max(first)
}
