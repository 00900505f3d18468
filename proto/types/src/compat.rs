//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::backoff::Backoff;
use crate::id::NodeId;
use crate::links::{FlapDamper, Priority};
use crate::log_throttle::{LogThrottle, RepeatSchedule, SuppressedCount};
use crate::notice::{ActiveNotices, Notice, NoticeKind, NoticeReport, NoticeText, SharedNotice};
use crate::skew::{Level, Skew};
use crate::time::Now;
use crate::token_bucket::{RateLimit, TokenBucket};

#[doc(hidden)]
impl Backoff {
    #[deprecated = "renamed to `jittered_wait`"]
    pub fn drawn(&self, prior_waits: u32, random: f64) -> Duration {
        self.jittered_wait(prior_waits, random)
    }
}

#[doc(hidden)]
impl FlapDamper {
    #[deprecated = "renamed to `record_announcement`"]
    pub fn told(&mut self, now: Duration) {
        self.record_announcement(now);
    }
}

#[doc(hidden)]
impl Priority {
    #[deprecated = "renamed to `from_index`"]
    pub fn of_place(index: usize) -> Self {
        Self::from_index(index)
    }
}

#[doc(hidden)]
impl<K: Ord> LogThrottle<K> {
    #[deprecated = "renamed to `check`"]
    pub fn comes(&mut self, key: K, now: Duration) -> Option<SuppressedCount> {
        self.check(key, now)
    }
}

#[doc(hidden)]
impl RepeatSchedule {
    #[deprecated = "renamed to `record_repeat`"]
    pub fn said(&mut self, now: Duration) {
        self.record_repeat(now);
    }
}

impl ActiveNotices {
    /// Iterates over the active notices, most severe first. Several can have the same kind.
    pub fn active(&self) -> impl Iterator<Item = (NoticeKind, &Notice)> {
        self.by_topic().filter_map(|(topic, notice)| Some((topic.to_released()?, notice)))
    }
}

#[doc(hidden)]
impl ActiveNotices {
    #[deprecated = "renamed to `record_occurrence`"]
    pub fn again(&mut self, kind: NoticeKind, state: NoticeText, now: Now) -> Option<NoticeReport> {
        self.record_occurrence(kind, state, now)
    }

    #[deprecated = "renamed to `active`"]
    pub fn standing(&self) -> impl Iterator<Item = (NoticeKind, &Notice)> {
        self.active()
    }

    #[deprecated = "renamed to `to_shared`"]
    pub fn told(&self) -> Vec<SharedNotice> {
        self.to_shared()
    }
}

#[doc(hidden)]
impl NoticeKind {
    #[deprecated = "renamed to `is_critical`"]
    pub const fn is_grave(self) -> bool {
        self.is_critical()
    }

    #[deprecated = "renamed to `resolved_message`"]
    pub const fn over(self) -> &'static str {
        self.resolved_message()
    }

    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl SharedNotice {
    #[deprecated = "renamed to `decode_list`"]
    pub fn read(text: &str) -> Vec<Self> {
        Self::decode_list(text)
    }

    #[deprecated = "renamed to `encode_list`"]
    pub fn write(notices: &[Self], len_max: usize) -> Option<String> {
        Self::encode_list(notices, len_max)
    }
}

#[doc(hidden)]
impl Skew {
    #[deprecated = "renamed to `update_level`"]
    pub fn judge(&mut self, members: &BTreeSet<NodeId>, mono: Duration) -> Level {
        self.update_level(members, mono)
    }

    #[deprecated = "renamed to `record_offset`"]
    pub fn measured(&mut self, peer: NodeId, ahead_ms: i64, mono: Duration) {
        self.record_offset(peer, ahead_ms, mono);
    }

    #[deprecated = "renamed to `on_clock_step`"]
    pub fn was_set(&mut self) {
        self.on_clock_step();
    }
}

#[doc(hidden)]
impl TokenBucket {
    #[deprecated = "renamed to `take_with_debt`"]
    pub fn owe(&mut self, count: usize) {
        self.take_with_debt(count);
    }

    #[deprecated = "renamed to `fill_ratio`"]
    pub fn share(&self, limit: RateLimit) -> f64 {
        self.fill_ratio(limit)
    }
}

/// Keeps its input only with this crate's feature `test-util`, which a facade cannot see in `cfg`.
#[cfg(feature = "test-util")]
#[doc(hidden)]
#[macro_export]
macro_rules! if_test_util {
    ($($item:item)*) => { $($item)* };
}

#[cfg(not(feature = "test-util"))]
#[doc(hidden)]
#[macro_export]
macro_rules! if_test_util {
    ($($item:item)*) => {};
}
