//! How long a commit waits for company.
//!
//! Each commit costs a sync here, and a packet and a signature check on every other node. So changes of others that
//! nobody waits for ride on the next commit, and writers that came together last time are waited for, as journaling
//! file systems do. A writer that was alone never waits.

use std::time::Duration;

/// How long changes of other nodes may stay off the disk. Their writers have them on theirs.
const MERGES_WAIT: Duration = Duration::from_millis(10);

/// The same for a node that writes itself: its next write is likely to take them along.
const MERGES_WAIT_FOR_WRITE: Duration = Duration::from_millis(50);

/// A node counts as one that writes if two commits of its writes ended within this time before now.
const WRITING: Duration = Duration::from_millis(250);

/// For how many pushes the longer wait holds. A peer can have only 16 pushes waiting for a commit, so a
/// long wait would hold up a peer that pushes often.
const PUSHES_WAITING_MAX: usize = 8;

/// How long a write waits for other writers: so many times as long as the last commit took, and at most.
const WRITERS_WAIT_COMMITS: u32 = 3;
const WRITERS_WAIT_MAX: Duration = Duration::from_millis(10);

/// What is known of the next commit and of the last one. Times are on the monotonic clock.
#[derive(Debug, Default)]
pub struct Pacing {
    /// How many writes the next commit has.
    writes: usize,
    /// How many pushes of other nodes it has.
    pushes: usize,
    /// Whether anybody but a writer waits for it.
    is_urgent: bool,
    /// How many writes the running commit has, and when it began.
    running: (usize, Duration),
    /// How many writers are expected, and until when.
    expected: (usize, Duration),
    /// When the last two commits of writes ended, the earlier one first.
    written: [Option<Duration>; 2],
}

impl Pacing {
    /// A write of this node joins the next commit.
    pub fn write(&mut self) {
        self.writes += 1;
    }

    /// A push of another node joins the next commit.
    pub fn push(&mut self) {
        self.pushes += 1;
    }

    /// Somebody who is no writer waits for the next commit.
    pub fn hurry(&mut self) {
        self.is_urgent = true;
    }

    /// Until when the next commit waits, which could have begun `since` then.
    pub fn until(&self, since: Duration, is_silent: bool) -> Duration {
        let is_writing = self.written[0].is_some_and(|written| since < written + WRITING);
        let awaits_write = is_writing && self.pushes <= PUSHES_WAITING_MAX;
        match self.writes {
            _ if self.is_urgent => since,
            0 if is_silent && awaits_write => since + MERGES_WAIT_FOR_WRITE,
            0 if is_silent => since + MERGES_WAIT,
            writes if (1..self.expected.0).contains(&writes) => self.expected.1,
            _ => since,
        }
    }

    /// The next commit begins.
    pub fn begin(&mut self, now: Duration) {
        self.running = (std::mem::take(&mut self.writes), now);
        (self.pushes, self.is_urgent) = (0, false);
    }

    /// The commit is on disk. Its writers are expected back soon. Answers with how long it took.
    pub fn end(&mut self, now: Duration) -> Duration {
        let (writes, took) = (self.running.0, now.saturating_sub(self.running.1));
        if writes > 0 {
            let wait = (took * WRITERS_WAIT_COMMITS).min(WRITERS_WAIT_MAX);
            self.expected = (writes + self.writes, now + wait);
            self.written = [self.written[1], Some(now)];
        }
        took
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn writers_wait_for_as_many_as_came_last_time_and_one_alone_does_not_wait() {
        for (before, now, waits) in [(1, 1, 0), (3, 2, 3), (3, 3, 0)] {
            let mut pacing = Pacing::default();
            (0..before).for_each(|_| pacing.write());
            pacing.begin(Duration::ZERO);
            pacing.end(MS);
            (0..now).for_each(|_| pacing.write());
            assert_eq!(pacing.until(MS, false), MS + waits * MS, "{now} after {before}");
        }
    }

    #[test]
    fn changes_of_others_wait_unless_somebody_waits_for_them() {
        let mut pacing = Pacing::default();
        assert_eq!([true, false].map(|it| pacing.until(MS, it)), [MS + MERGES_WAIT, MS]);
        pacing.hurry();
        assert_eq!(pacing.until(MS, true), MS);
    }

    #[test]
    fn changes_of_others_wait_longer_only_while_this_node_writes_again_and_again() {
        let mut pacing = Pacing::default();
        let mut wait_after_write = |at: Duration| {
            pacing.write();
            pacing.begin(at);
            pacing.end(at);
            [at, at + WRITING].map(|since| pacing.until(since, true) - since)
        };
        assert_eq!(wait_after_write(MS), [MERGES_WAIT; 2]);
        assert_eq!(wait_after_write(90 * MS), [MERGES_WAIT_FOR_WRITE, MERGES_WAIT]);
        assert_eq!(wait_after_write(900 * MS), [MERGES_WAIT; 2]);
    }

    #[test]
    fn many_pushes_end_the_longer_wait_of_one_commit() {
        let mut pacing = Pacing { written: [Some(MS); 2], ..Pacing::default() };
        (0..PUSHES_WAITING_MAX).for_each(|_| pacing.push());
        assert_eq!(pacing.until(MS, true), MS + MERGES_WAIT_FOR_WRITE);
        pacing.push();
        assert_eq!(pacing.until(MS, true), MS + MERGES_WAIT);
        pacing.begin(MS);
        assert_eq!(pacing.until(MS, true), MS + MERGES_WAIT_FOR_WRITE);
    }
}
