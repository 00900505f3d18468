//! Multi-document commits: changes that are written together and announced together on other nodes.
//!
//! A writer numbers its changes without gaps, and each change carries the sequence range of its
//! commit. Changes are sent, stored and merged individually, so they may arrive out of order. A
//! node notifies watchers and derived views only once its version vector covers the last change of
//! the commit. If the rest does not arrive within [`HOLD_MAX`], for example because the writer is
//! lost, the node notifies the part that it has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::vector::{Dot, SEQ_MAX, Writer};

/// Maximum number of changes in one commit.
pub const COMMIT_CHANGES_MAX: usize = 16_384;

/// Maximum total size of the signed changes in one commit.
pub const COMMIT_BYTES_MAX: usize = 48 * 1024 * 1024;

/// How long changes wait for the rest of their commit, measured from the most recent arrival.
pub const HOLD_MAX: Duration = Duration::from_secs(60);

/// Upper limit on that wait, measured from the arrival of the commit's first change.
pub(super) const HOLD_ALL_MAX: Duration = Duration::from_secs(600);

/// The inclusive range of a writer's sequence numbers that form one commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct CommitRange {
    /// The first sequence number.
    pub first: u64,
    /// The last sequence number.
    pub last: u64,
}

impl CommitRange {
    /// Returns the range of `count` changes starting at `first`, or `None` for a single change.
    pub(super) fn of(first: u64, count: usize) -> Option<Self> {
        (count > 1).then(|| Self { first, last: first + count as u64 - 1 })
    }

    /// Returns whether the range is valid and contains `seq`.
    pub(super) fn fits(&self, seq: u64) -> bool {
        let Self { first, last } = *self;
        first > 0
            && first < last
            && last <= SEQ_MAX
            && last - first < COMMIT_CHANGES_MAX as u64
            && (first..=last).contains(&seq)
    }
}

impl From<(u64, u64)> for CommitRange {
    fn from((first, last): (u64, u64)) -> Self {
        Self { first, last }
    }
}

impl From<CommitRange> for (u64, u64) {
    fn from(range: CommitRange) -> Self {
        (range.first, range.last)
    }
}

/// Changes held back until their commit is complete, by writer and by the commit's last sequence
/// number.
#[derive(Debug, Default)]
pub(super) struct Held(BTreeMap<Writer, BTreeMap<u64, Waiting>>);

/// The changes of one commit that have arrived so far.
#[derive(Debug)]
struct Waiting {
    /// Monotonic arrival time of the first change.
    first: Duration,
    /// Monotonic arrival time of the most recent change.
    since: Duration,
    seqs: BTreeSet<u64>,
}

impl Waiting {
    /// Returns the monotonic time at which these changes become overdue.
    fn due(&self) -> Duration {
        (self.since + HOLD_MAX).min(self.first + HOLD_ALL_MAX)
    }
}

impl Held {
    /// Holds back a change of the commit that ends at sequence number `last`.
    pub(super) fn hold(&mut self, dot: Dot, last: u64, now: Duration) {
        let commits = self.0.entry(dot.writer).or_default();
        let new = || Waiting { first: now, since: now, seqs: BTreeSet::new() };
        let waiting = commits.entry(last).or_insert_with(new);
        waiting.since = now;
        waiting.seqs.insert(dot.seq);
    }

    /// Releases the changes whose commits are complete, given that all of the writer's changes up
    /// to `seen` have arrived.
    pub(super) fn complete(&mut self, writer: Writer, seen: u64) -> Vec<Dot> {
        let Some(commits) = self.0.get_mut(&writer) else { return Vec::new() };
        let mut complete = Vec::new();
        while let Some(first) = commits.first_entry().filter(|first| *first.key() <= seen) {
            complete.extend(first.remove().seqs);
        }
        if commits.is_empty() {
            self.0.remove(&writer);
        }
        complete.into_iter().map(|seq| Dot { writer, seq }).collect()
    }

    /// Releases one change even if its commit is incomplete. Returns whether it was held.
    pub(super) fn release(&mut self, dot: &Dot) -> bool {
        let Some(commits) = self.0.get_mut(&dot.writer) else { return false };
        commits.values_mut().any(|waiting| waiting.seqs.remove(&dot.seq))
    }

    /// Returns whether a change is held back.
    pub(super) fn holds(&self, dot: &Dot) -> bool {
        let commits = self.0.get(&dot.writer);
        commits.is_some_and(|c| c.values().any(|waiting| waiting.seqs.contains(&dot.seq)))
    }

    /// Releases the changes that have waited too long.
    pub(super) fn overdue(&mut self, now: Duration) -> Vec<Dot> {
        let mut overdue = Vec::new();
        for (writer, commits) in &mut self.0 {
            commits.retain(|_, waiting| {
                let waits = now < waiting.due();
                if !waits {
                    let seqs = waiting.seqs.iter();
                    overdue.extend(seqs.map(|seq| Dot { writer: *writer, seq: *seq }));
                }
                waits
            });
        }
        self.0.retain(|_, commits| !commits.is_empty());
        overdue
    }

    /// Returns the earliest monotonic deadline, or `None` if no change is held back.
    pub(super) fn due(&self) -> Option<Duration> {
        let waiting = self.0.values().flat_map(BTreeMap::values);
        waiting.map(Waiting::due).min()
    }
}

#[cfg(test)]
mod tests {
    use peerage_types::id::NodeId;

    use super::*;

    fn dot(seq: u64) -> Dot {
        Dot { writer: Writer { node: NodeId([1; 32]), incarnation: 1 }, seq }
    }

    fn seqs(dots: &[Dot]) -> Vec<u64> {
        dots.iter().map(|dot| dot.seq).collect()
    }

    #[test]
    fn a_range_says_what_a_writer_can_have_written() {
        let fits = |first, last, seq| CommitRange { first, last }.fits(seq);
        assert!(fits(1, 2, 1) && fits(1, 2, 2) && fits(7, 9, 8));
        assert!(!fits(1, 2, 3) && !fits(2, 3, 1), "it is not of its own commit");
        assert!(!fits(0, 1, 1) && !fits(1, 1, 1) && !fits(3, 2, 2) && !fits(1, SEQ_MAX + 1, 1));
        let many = COMMIT_CHANGES_MAX as u64;
        assert!(fits(1, many, 1) && !fits(1, many + 1, 1));
        assert_eq!(CommitRange::of(5, 1), None);
        assert_eq!(CommitRange::of(5, 3), Some(CommitRange { first: 5, last: 7 }));
    }

    #[test]
    fn changes_are_held_until_the_last_of_their_commit_is_covered() {
        let (mut held, at) = (Held::default(), Duration::from_secs);
        held.hold(dot(5), 6, at(0));
        held.hold(dot(2), 3, at(1));
        held.hold(dot(3), 3, at(1));
        assert_eq!(seqs(&held.complete(dot(1).writer, 2)), [0; 0]);
        assert_eq!(seqs(&held.complete(dot(1).writer, 5)), [2, 3]);
        assert_eq!(seqs(&held.complete(dot(1).writer, 6)), [5]);
        assert_eq!(held.due(), None);
    }

    #[test]
    fn what_comes_while_others_wait_makes_them_wait_anew() {
        let mut held = Held::default();
        held.hold(dot(1), 3, Duration::ZERO);
        held.hold(dot(2), 3, HOLD_MAX / 2);
        assert_eq!(held.due(), Some(HOLD_MAX + HOLD_MAX / 2));
        assert!(held.overdue(HOLD_MAX).is_empty());
        assert_eq!(seqs(&held.overdue(HOLD_MAX + HOLD_MAX / 2)), [1, 2]);
        assert_eq!(held.due(), None);
        // New arrivals cannot extend the wait indefinitely.
        let every = HOLD_MAX * 59 / 60;
        let times = (0..).map(|n| every * n).take_while(|at| *at < HOLD_ALL_MAX);
        for (seq, at) in (1..).zip(times) {
            assert!(held.overdue(at).is_empty());
            held.hold(dot(seq), 1000, at);
        }
        assert!(seqs(&held.overdue(HOLD_ALL_MAX)).len() > 5);
    }
}
