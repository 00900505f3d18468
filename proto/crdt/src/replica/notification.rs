//! Releases held-back changes to watchers, once their multi-document commit is complete or overdue;
//! see [`crate::commit`].

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_types::time::Now;

use crate::{
    COMMIT_CHANGES_MAX, Dot, Outputs, Path, Replica, SignedChange, Writer, awaited_commit,
};

impl Replica {
    /// Returns the changes of `writer` whose commits have now fully arrived, and removes them from
    /// the holdback queue so that watchers can be notified.
    pub(crate) fn release_completed_commits(&mut self, writer: Writer) -> Vec<SignedChange> {
        let dots = self.holdback.take_completed(writer, self.vector.seen(&writer));
        self.collect_released_changes(&dots)
    }

    /// Looks up the changes for `dots`, which have just left the holdback queue, so that watchers
    /// can be notified. Skips changes that were evicted while they waited.
    pub(crate) fn collect_released_changes(&mut self, dots: &[Dot]) -> Vec<SignedChange> {
        for dot in dots {
            self.holdback_records.remove(dot);
        }
        dots.iter().filter_map(|dot| self.change(dot).cloned()).collect()
    }

    /// Notifies the changes that have waited [`HOLD_MAX`](crate::HOLD_MAX) for the rest of their commit.
    pub fn notify_overdue(&mut self, now: Now) -> Outputs {
        let overdue = self.holdback.take_overdue(now.mono);
        Outputs { notify: self.collect_released_changes(&overdue), ..Outputs::default() }
    }

    /// Returns the monotonic time at which to call [`notify_overdue`](Self::notify_overdue), or `None`
    /// if no change is held back.
    pub fn overdue_at(&self) -> Option<Duration> {
        self.holdback.next_deadline()
    }

    /// Returns the system records with a merged change that is not notified yet, because the change
    /// is not durable or its commit is incomplete.
    pub fn unnotified_records(&self) -> impl Iterator<Item = &Path> + Clone {
        let dots = self.undurable_records.iter().chain(&self.holdback_records);
        dots.filter_map(|dot| Some(&self.change(dot)?.path))
    }

    /// Delays the notification of every change whose multi-document commit has not fully arrived.
    /// Called on load, because after a restart it is unknown which changes watchers have already
    /// seen.
    pub(crate) fn hold_incomplete_commits(&mut self, now: Now) {
        for (writer, log) in &self.log {
            // Only a writer's most recent changes can belong to an incomplete commit, so the scan
            // starts one maximum commit length before its vector entry.
            let seen = self.vector.seen(writer);
            let from = seen.saturating_sub(COMMIT_CHANGES_MAX as u64);
            for (seq, change) in log.range(from..) {
                let dot = Dot { writer: *writer, seq: *seq };
                if let Some(commit) = awaited_commit(change).filter(|commit| commit.last > seen) {
                    self.holdback.hold_change(dot, commit.last, now.mono);
                    if change.path.is_reserved() {
                        self.holdback_records.insert(dot);
                    }
                }
            }
        }
    }

    /// Copies the notification state from `previous`, the replica instance that this one replaces
    /// after a failed commit, so that watchers see no change twice. `unnotified` lists the changes
    /// that `previous` queued for watchers but that were never delivered. Returns the changes to
    /// notify now.
    pub(crate) fn resume_from(
        &mut self,
        previous: &Self,
        unnotified: &BTreeSet<Dot>,
    ) -> Vec<SignedChange> {
        // The new count marks every snapshot of `previous` as stale.
        self.gc_rounds = previous.gc_rounds + 1;
        let mut to_notify = Vec::new();
        for (writer, log) in &previous.log {
            for seq in log.keys() {
                let dot = Dot { writer: *writer, seq: *seq };
                let is_pending =
                    previous.holdback.contains(&dot) || previous.undurable.contains(&dot);
                let was_notified = !is_pending && !unnotified.contains(&dot);
                if was_notified {
                    self.holdback.release_change(&dot);
                    self.holdback_records.remove(&dot);
                } else if !self.holdback.contains(&dot) {
                    to_notify.extend(self.change(&dot).cloned());
                }
            }
        }
        to_notify
    }
}
