//! When the resource gossip signs a record and starts an exchange.
//!
//! Both slow down while all figures stay within their deadbands, as in Trickle (RFC 6206).

use std::time::Duration;

use peerage_monitor_proto::resources::gossip::{exchange_interval, record_interval};
use peerage_node::membership::join_debounce::JoinDebounce;
use tokio::time::Instant;

/// After a start or a change of the members, up to this many exchanges follow each other quickly
/// while an online member has no record. Together they last about one normal interval.
const FAST_EXCHANGES: u32 = 8;

/// Number of exchanges at the normal interval after a node's figures have changed.
const ACTIVE_EXCHANGES: u32 = 4;

/// Without changes, the intervals are multiplied by the number of members divided by this. A small
/// cluster would save little.
const MEMBERS_PER_SLOWDOWN: usize = 4;

/// The limits of those intervals.
const QUIET_EXCHANGE: Duration = Duration::from_secs(80);
const QUIET_RECORD: Duration = Duration::from_secs(240);

pub(super) struct Schedule {
    members: usize,
    fast_left: u32,
    active_left: u32,
    debounce: JoinDebounce,
    pub(super) next_exchange: Instant,
    /// When unchanged figures are signed again.
    pub(super) next_renewal: Instant,
}

impl Schedule {
    pub(super) fn new() -> Self {
        let now = Instant::now();

        Self {
            members: 0,
            fast_left: 0,
            active_left: 0,
            debounce: JoinDebounce::default(),
            next_exchange: now,
            next_renewal: now,
        }
    }

    pub(super) fn on_members_changed(&mut self, members: usize) {
        self.members = members;
        self.fast_left = FAST_EXCHANGES;
        self.debounce.set_members(members);
        self.next_exchange = self.next_exchange.min(Instant::now() + self.fast_interval());
    }

    pub(super) fn on_figures_changed(&mut self) {
        self.active_left = ACTIVE_EXCHANGES;
        self.next_exchange =
            self.next_exchange.min(Instant::now() + exchange_interval(self.members));
    }

    /// Nodes often change together, so the first renewal after a change comes at a random time.
    pub(super) fn on_published(&mut self, has_changed: bool) {
        let interval = self.slowed(record_interval(self.members), QUIET_RECORD);
        self.next_renewal =
            Instant::now() + interval.mul_f64(if has_changed { rand::random() } else { 1.0 });
    }

    /// Schedules the next exchange, and returns whether to start the one that is due.
    pub(super) fn begin_exchange(&mut self, lacks_record: bool, has_absent_members: bool) -> bool {
        let may_run = self.debounce.try_begin_round();
        let normal = exchange_interval(self.members);
        let interval = if !may_run {
            self.fast_interval()
        } else if self.fast_left > 0 && (lacks_record || has_absent_members) {
            self.fast_left -= 1;
            self.fast_interval()
        } else if self.active_left > 0 || lacks_record {
            self.active_left = self.active_left.saturating_sub(1);
            normal
        } else {
            self.slowed(normal, QUIET_EXCHANGE).mul_f64(rand::random_range(0.5..1.5))
        };
        self.next_exchange = Instant::now() + interval;
        may_run
    }

    fn fast_interval(&self) -> Duration {
        exchange_interval(self.members) / FAST_EXCHANGES
    }

    fn slowed(&self, interval: Duration, limit: Duration) -> Duration {
        (interval * (self.members / MEMBERS_PER_SLOWDOWN) as u32).min(limit).max(interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn exchanges_slow_down_unless_a_record_is_missing_or_has_changed() {
        let mut schedule = Schedule::new();
        let wait_s = |schedule: &Schedule| (schedule.next_exchange - Instant::now()).as_secs();
        let run = |schedule: &mut Schedule, lacks_record| {
            assert!(schedule.begin_exchange(lacks_record, false));
            wait_s(schedule)
        };
        schedule.on_members_changed(16);
        assert_eq!(
            [true; 10].map(|lacks_record| run(&mut schedule, lacks_record)),
            [1, 1, 1, 1, 1, 1, 1, 1, 8, 8]
        );
        assert!(run(&mut schedule, false) >= 16);

        schedule.on_figures_changed();
        assert_eq!(wait_s(&schedule), 8);
        assert_eq!(
            [false; 5].map(|lacks_record| run(&mut schedule, lacks_record).min(16)),
            [8, 8, 8, 8, 16]
        );
    }
}
