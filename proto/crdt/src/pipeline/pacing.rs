//! The group-commit delay: how long a commit waits for more work.
//!
//! Each commit costs a local fsync, plus a packet and a signature check on every peer. So remote
//! changes that no caller is waiting for are left for the next commit. And, as in journaling file
//! systems, a commit waits for as many concurrent writers as the previous one had. A lone writer
//! never waits.

use std::time::Duration;

/// How long a commit that contains only changes from peers is delayed. The delay is safe because
/// the nodes that wrote those changes store them before they acknowledge them.
const MERGES_WAIT: Duration = Duration::from_millis(10);

/// How long a commit that contains only changes from peers is delayed while the cluster is
/// writing. The next changes will probably share it, and its sync does not delay them.
const MERGES_WAIT_FOR_WRITE: Duration = Duration::from_millis(50);

/// The cluster counts as writing if two commits with writes or pushes finished within this window.
const WRITING_WINDOW: Duration = Duration::from_millis(250);

/// Maximum number of queued pushes for which [`MERGES_WAIT_FOR_WRITE`] applies. A peer is limited
/// to 16 pushes that await a commit, so a long delay would stall a peer that pushes often.
const PUSHES_WAITING_MAX: usize = 8;

/// How long a write waits for concurrent writes to share its commit, as a multiple of the last
/// commit's duration. [`WRITERS_WAIT_MAX`] caps the wait.
const WRITERS_WAIT_COMMITS: u32 = 3;
const WRITERS_WAIT_MAX: Duration = Duration::from_millis(10);

/// Decides when the next commit starts, based on its contents and on the previous commits. All
/// times are monotonic.
#[derive(Debug, Default)]
pub struct Pacing {
    /// Number of local writes in the next commit.
    writes: usize,
    /// Number of pushes from peers in the next commit.
    pushes: usize,
    /// Whether a caller other than a writer is waiting for the next commit.
    is_urgent: bool,
    /// Number of local writes in the commit in flight.
    running_writes: usize,
    /// Whether the commit in flight has a local write or a push.
    is_running_with_changes: bool,
    /// When the commit in flight started.
    running_since: Duration,
    /// Number of local writes that the next commit waits for.
    expected_writes: usize,
    /// When the next commit stops waiting for them.
    expected_until: Duration,
    /// When the last two commits with writes or pushes finished, oldest first.
    recent_write_commits: [Option<Duration>; 2],
}

impl Pacing {
    /// Records that a local write joined the next commit.
    pub fn write(&mut self) {
        self.writes += 1;
    }

    /// Records that a peer's push joined the next commit.
    pub fn push(&mut self) {
        self.pushes += 1;
    }

    /// Records that a caller other than a writer is waiting, so the next commit must not be
    /// delayed.
    pub fn hurry(&mut self) {
        self.is_urgent = true;
    }

    /// Returns when the next commit should start. `since` is the earliest time at which it could
    /// have started. `is_silent` says that it has nothing to send or notify.
    pub fn start_time(&self, since: Duration, is_silent: bool) -> Duration {
        let is_writing =
            self.recent_write_commits[0].is_some_and(|written| since < written + WRITING_WINDOW);
        let awaits_write = is_writing && self.pushes <= PUSHES_WAITING_MAX;
        match self.writes {
            _ if self.is_urgent => since,
            0 if is_silent && awaits_write => since + MERGES_WAIT_FOR_WRITE,
            0 if is_silent => since + MERGES_WAIT,
            writes if (1..self.expected_writes).contains(&writes) => self.expected_until,
            _ => since,
        }
    }

    /// Records that a commit has started.
    pub fn begin(&mut self, now: Duration) {
        self.running_writes = std::mem::take(&mut self.writes);
        self.is_running_with_changes = self.running_writes > 0 || self.pushes > 0;
        self.running_since = now;
        (self.pushes, self.is_urgent) = (0, false);
    }

    /// Records that the commit is durable, and expects its writers to write again soon. Returns the
    /// commit's duration.
    pub fn end(&mut self, now: Duration) -> Duration {
        let duration = now.saturating_sub(self.running_since);
        if self.running_writes > 0 {
            self.expected_writes = self.running_writes + self.writes;
            self.expected_until = now + (duration * WRITERS_WAIT_COMMITS).min(WRITERS_WAIT_MAX);
        }
        if self.is_running_with_changes {
            self.recent_write_commits = [self.recent_write_commits[1], Some(now)];
        }
        duration
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn commit_waits_for_previous_number_of_writers() {
        for (before, now, waits) in [(1, 1, 0), (3, 2, 3), (3, 3, 0)] {
            let mut pacing = Pacing::default();
            (0..before).for_each(|_| pacing.write());
            pacing.begin(Duration::ZERO);
            pacing.end(MS);
            (0..now).for_each(|_| pacing.write());
            assert_eq!(pacing.start_time(MS, false), MS + waits * MS, "{now} after {before}");
        }
    }

    #[test]
    fn remote_changes_are_delayed_unless_urgent() {
        let mut pacing = Pacing::default();
        assert_eq!(
            [true, false].map(|is_silent| pacing.start_time(MS, is_silent)),
            [MS + MERGES_WAIT, MS]
        );
        pacing.hurry();
        assert_eq!(pacing.start_time(MS, true), MS);
    }

    #[test]
    fn remote_changes_wait_longer_while_the_cluster_writes() {
        for add_change in [Pacing::write, Pacing::push] {
            let mut pacing = Pacing::default();
            let mut wait_after_change = |at: Duration| {
                add_change(&mut pacing);
                pacing.begin(at);
                pacing.end(at);
                [at, at + WRITING_WINDOW].map(|since| pacing.start_time(since, true) - since)
            };
            assert_eq!(wait_after_change(MS), [MERGES_WAIT; 2]);
            assert_eq!(wait_after_change(90 * MS), [MERGES_WAIT_FOR_WRITE, MERGES_WAIT]);
            assert_eq!(wait_after_change(900 * MS), [MERGES_WAIT; 2]);
        }
    }

    #[test]
    fn queued_pushes_end_the_longer_delay() {
        let mut pacing = Pacing { recent_write_commits: [Some(MS); 2], ..Pacing::default() };
        (0..PUSHES_WAITING_MAX).for_each(|_| pacing.push());
        assert_eq!(pacing.start_time(MS, true), MS + MERGES_WAIT_FOR_WRITE);
        pacing.push();
        assert_eq!(pacing.start_time(MS, true), MS + MERGES_WAIT);
        pacing.begin(MS);
        assert_eq!(pacing.start_time(MS, true), MS + MERGES_WAIT_FOR_WRITE);
    }
}
