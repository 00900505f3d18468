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

/// Maximum total time that changes wait for the rest of their commit, measured from the arrival of
/// the commit's first change.
pub(super) const HOLD_TOTAL_MAX: Duration = Duration::from_secs(600);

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
    pub(super) fn from_count(first: u64, count: usize) -> Option<Self> {
        (count > 1).then(|| Self { first, last: first + count as u64 - 1 })
    }

    /// Returns whether the range is valid and contains `seq`.
    pub(super) fn is_valid_for(&self, seq: u64) -> bool {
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
pub(super) struct HoldbackQueue(BTreeMap<Writer, BTreeMap<u64, PartialCommit>>);

/// The changes of one commit that have arrived so far.
#[derive(Debug)]
struct PartialCommit {
    /// Monotonic arrival time of the first change.
    first_arrival: Duration,
    /// Monotonic arrival time of the most recent change.
    latest_arrival: Duration,
    seqs: BTreeSet<u64>,
}

impl PartialCommit {
    /// Returns the monotonic time at which these changes become overdue.
    fn deadline(&self) -> Duration {
        (self.latest_arrival + HOLD_MAX).min(self.first_arrival + HOLD_TOTAL_MAX)
    }
}

impl HoldbackQueue {
    /// Holds back a change of the commit that ends at sequence number `last`.
    pub(super) fn hold_change(&mut self, dot: Dot, last: u64, now: Duration) {
        let commits = self.0.entry(dot.writer).or_default();
        let waiting = commits.entry(last).or_insert_with(|| PartialCommit {
            first_arrival: now,
            latest_arrival: now,
            seqs: BTreeSet::new(),
        });
        waiting.latest_arrival = now;
        waiting.seqs.insert(dot.seq);
    }

    /// Releases the changes whose commits are complete, given that all of the writer's changes up
    /// to `seen_seq` have arrived.
    pub(super) fn take_completed(&mut self, writer: Writer, seen_seq: u64) -> Vec<Dot> {
        let Some(commits) = self.0.get_mut(&writer) else { return Vec::new() };
        let mut complete = Vec::new();
        while let Some(first) = commits.first_entry().filter(|first| *first.key() <= seen_seq) {
            complete.extend(first.remove().seqs);
        }
        if commits.is_empty() {
            self.0.remove(&writer);
        }
        complete.into_iter().map(|seq| Dot { writer, seq }).collect()
    }

    /// Releases one change even if its commit is incomplete. Returns whether it was held.
    pub(super) fn release_change(&mut self, dot: &Dot) -> bool {
        let Some(commits) = self.0.get_mut(&dot.writer) else { return false };
        commits.values_mut().any(|waiting| waiting.seqs.remove(&dot.seq))
    }

    /// Returns whether a change is held back.
    pub(super) fn contains(&self, dot: &Dot) -> bool {
        let Some(commits) = self.0.get(&dot.writer) else { return false };
        commits.values().any(|waiting| waiting.seqs.contains(&dot.seq))
    }

    /// Releases the changes that have waited too long.
    pub(super) fn take_overdue(&mut self, now: Duration) -> Vec<Dot> {
        let mut overdue = Vec::new();
        for (&writer, commits) in &mut self.0 {
            for (_, commit) in commits.extract_if(.., |_, commit| commit.deadline() <= now) {
                overdue.extend(commit.seqs.into_iter().map(|seq| Dot { writer, seq }));
            }
        }
        self.0.retain(|_, commits| !commits.is_empty());
        overdue
    }

    /// Returns the earliest monotonic deadline, or `None` if no change is held back.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        let waiting = self.0.values().flat_map(BTreeMap::values);
        waiting.map(PartialCommit::deadline).min()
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
    fn commit_range_is_validated() {
        let fits = |first, last, seq| CommitRange { first, last }.is_valid_for(seq);
        assert!(fits(1, 2, 1) && fits(1, 2, 2) && fits(7, 9, 8));
        assert!(!fits(1, 2, 3) && !fits(2, 3, 1), "it is not of its own commit");
        assert!(!fits(0, 1, 1) && !fits(1, 1, 1) && !fits(3, 2, 2) && !fits(1, SEQ_MAX + 1, 1));
        let many = COMMIT_CHANGES_MAX as u64;
        assert!(fits(1, many, 1) && !fits(1, many + 1, 1));
        assert_eq!(CommitRange::from_count(5, 1), None);
        assert_eq!(CommitRange::from_count(5, 3), Some(CommitRange { first: 5, last: 7 }));
    }

    #[test]
    fn changes_are_held_until_commit_is_complete() {
        let mut queue = HoldbackQueue::default();
        let at = Duration::from_secs;
        queue.hold_change(dot(5), 6, at(0));
        queue.hold_change(dot(2), 3, at(1));
        queue.hold_change(dot(3), 3, at(1));
        assert_eq!(seqs(&queue.take_completed(dot(1).writer, 2)), [0; 0]);
        assert_eq!(seqs(&queue.take_completed(dot(1).writer, 5)), [2, 3]);
        assert_eq!(seqs(&queue.take_completed(dot(1).writer, 6)), [5]);
        assert_eq!(queue.next_deadline(), None);
    }

    #[test]
    fn new_arrival_extends_the_hold_up_to_a_limit() {
        let mut queue = HoldbackQueue::default();
        queue.hold_change(dot(1), 3, Duration::ZERO);
        queue.hold_change(dot(2), 3, HOLD_MAX / 2);
        assert_eq!(queue.next_deadline(), Some(HOLD_MAX + HOLD_MAX / 2));
        assert!(queue.take_overdue(HOLD_MAX).is_empty());
        assert_eq!(seqs(&queue.take_overdue(HOLD_MAX + HOLD_MAX / 2)), [1, 2]);
        assert_eq!(queue.next_deadline(), None);
        // New arrivals cannot extend the wait indefinitely.
        let every = HOLD_MAX * 59 / 60;
        let times = (0..).map(|n| every * n).take_while(|at| *at < HOLD_TOTAL_MAX);
        for (seq, at) in (1..).zip(times) {
            assert!(queue.take_overdue(at).is_empty());
            queue.hold_change(dot(seq), 1000, at);
        }
        assert!(seqs(&queue.take_overdue(HOLD_TOTAL_MAX)).len() > 5);
    }
}
