//! Defers background gossip while nodes keep joining.
//!
//! Each join makes every member's metadata outdated, and each exchange lists every member. Without a
//! debounce, the work of N joins grows with the cube of N.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::members::Members;

/// Cluster size up to which nothing is deferred.
const SMALL_CLUSTER: usize = 16;

/// How long no node must have joined, per further member, and at most.
const QUIET_PER_MEMBER: Duration = Duration::from_millis(40);
const QUIET_MAX: Duration = Duration::from_secs(4);

/// Maximum time between two rounds of the deferred work.
const DEFERRAL_MAX: Duration = Duration::from_secs(30);

/// The debounce of one periodic task.
#[derive(Debug)]
pub struct JoinDebounce {
    members: usize,
    quiet_at: Instant,
    last_round: Instant,
}

impl Default for JoinDebounce {
    fn default() -> Self {
        Self { members: 0, quiet_at: Instant::now(), last_round: Instant::now() }
    }
}

impl JoinDebounce {
    /// Records the number of members. The first call counts as a join.
    pub fn set_members(&mut self, members: usize) {
        if members > std::mem::replace(&mut self.members, members) {
            let quiet = QUIET_PER_MEMBER * members.saturating_sub(SMALL_CLUSTER) as u32;
            self.quiet_at = Instant::now() + quiet.min(QUIET_MAX);
        }
    }

    /// Waits until a round may run, and records it.
    pub async fn begin_round(&mut self, members: &Members) {
        loop {
            self.set_members(members.statuses().len());
            if self.try_begin_round() {
                return;
            }
            sleep_until(self.due_at()).await;
        }
    }

    fn due_at(&self) -> Instant {
        self.quiet_at.min(self.last_round + DEFERRAL_MAX)
    }

    /// Returns whether a round may run now, and if so records it.
    pub fn try_begin_round(&mut self) -> bool {
        let is_due = Instant::now() >= self.due_at();
        if is_due {
            self.last_round = Instant::now();
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rounds_are_rare_only_while_a_large_cluster_grows() {
        let mut debounce = JoinDebounce::default();
        debounce.set_members(SMALL_CLUSTER);
        assert!(debounce.try_begin_round());
        let mut rounds = Vec::new();
        for second in 1..=75 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            debounce.set_members(200 + second.min(70));
            rounds.extend(debounce.try_begin_round().then_some(second));
        }
        assert_eq!(rounds, [30, 60, 74, 75]);
    }
}
