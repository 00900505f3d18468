//! Expiry of a replica's trials: changes that revert automatically unless they are confirmed in
//! time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_types::time::Now;

use super::{Document, Dot, Outputs, Path, Replica, SignedChange};

/// Interval for rechecking the wall clock, which may be stepped while a trial is pending.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The deadlines of the pending trials.
#[derive(Debug, Default)]
pub(super) struct TrialDeadlines {
    /// The document of each trial, keyed by its deadline (milliseconds since the Unix epoch) and
    /// dot.
    deadlines: BTreeMap<(u64, Dot), Path>,
    /// The monotonic time of the next clock check.
    next_check: Option<Duration>,
}

impl TrialDeadlines {
    /// Tracks the deadline of `change` if it is a trial.
    pub(super) fn track(&mut self, change: &SignedChange, now: Now) {
        if let Some(trial) = &change.trial {
            self.deadlines.insert((trial.until_ms, change.dot), change.path.clone());
            self.schedule_check(now);
        }
    }

    /// Stops tracking an evicted change.
    pub(super) fn untrack(&mut self, change: &SignedChange) {
        if let Some(trial) = &change.trial {
            self.deadlines.remove(&(trial.until_ms, change.dot));
        }
    }

    /// Returns whether any trial has reached its deadline.
    pub(super) fn is_due(&self, now: Now) -> bool {
        self.deadlines.first_key_value().is_some_and(|((until_ms, _), _)| *until_ms <= now.wall_ms)
    }

    fn schedule_check(&mut self, now: Now) {
        let first = self.deadlines.first_key_value().map(|((until_ms, _), _)| *until_ms);
        self.next_check = first.map(|until_ms| {
            let left = Duration::from_millis(until_ms.saturating_sub(now.wall_ms));
            now.mono + left.min(CLOCK_CHECK_INTERVAL)
        });
    }
}

impl Replica {
    /// Returns the monotonic time at which to call [`end_trials`](Self::end_trials), or `None` if
    /// no trial is pending.
    pub fn trials_due(&self) -> Option<Duration> {
        self.trials.next_check
    }

    /// Returns the trials that determine a field's value.
    pub fn pending_trials(&self) -> Vec<SignedChange> {
        let paths: BTreeSet<&Path> = self.trials.deadlines.values().collect();
        let documents = paths.into_iter().filter_map(|path| self.document(path));
        documents.flat_map(Document::trials).map(|trial| trial.change.clone()).collect()
    }

    /// Expires the trials that are due by this node's clock, which restores their fields' previous
    /// values, and reports them in the outputs.
    pub fn end_trials(&mut self, now: Now) -> Outputs {
        let mut outputs = Outputs::default();
        while self.trials.is_due(now) {
            let Some((_, path)) = self.trials.deadlines.pop_first() else { break };
            if let Some(document) = self.documents.get_mut(&path) {
                outputs.ended.extend(document.end_trials(now.wall_ms));
            }
            self.update_indexes(&path);
        }
        self.trials.schedule_check(now);
        outputs
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::{Edit, Limits, PendingConfirm, Replica, SmallMap, TrialMode, VersionVector};
    use super::*;
    use crate::tests::laws::{
        load_replica, new_replica, node_key, set_field_edit, test_field, test_path, time_at_ms,
        write_edit,
    };

    /// Returns two replicas that both have the value 1, which the first wrote.
    fn synced_pair() -> (Replica, Replica) {
        let mut writer = new_replica(0);
        let mut other = new_replica(1);
        let first = write_edit(&mut writer, set_field_edit(0, 1), 1000);
        let _ = other.merge(first, false, time_at_ms(1000));
        (writer, other)
    }

    fn current_value(node: &Replica) -> Option<Value> {
        node.document(&test_path())?.value("a").cloned()
    }

    fn trial_edit(value: u8, until_ms: u64) -> Edit {
        Edit { until_ms: Some(until_ms), ..set_field_edit(0, value) }
    }

    #[test]
    fn each_node_expires_a_trial_by_its_own_clock() {
        let mut writer = new_replica(0);
        let mut other = new_replica(1);
        let first = write_edit(&mut writer, set_field_edit(0, 1), 1000);
        let trial = write_edit(&mut writer, trial_edit(2, 61_000), 1000);
        for change in [&first, &trial] {
            let _ = other.merge(change.clone(), false, time_at_ms(1000));
        }
        assert_eq!(current_value(&other), Some(json!(2)));
        assert_eq!(other.document(&test_path()).unwrap().trials().len(), 1);
        assert_eq!(other.trials_due(), Some(Duration::from_millis(6000)), "the clock may be set");
        let tag = other.document(&test_path()).unwrap().tag();
        assert!(other.end_trials(time_at_ms(60_999)).ended.is_empty());
        let ended = other.end_trials(time_at_ms(61_000)).ended;
        assert_eq!(ended.iter().map(|change| change.dot).collect::<Vec<_>>(), [trial.dot]);
        assert_eq!(
            (current_value(&other), current_value(&writer)),
            (Some(json!(1)), Some(json!(2)))
        );
        assert_ne!(other.document(&test_path()).unwrap().tag(), tag, "expiry changes the tag");
        assert_eq!((other.trials_due(), other.conflicts().count()), (None, 0));

        // A node that receives the trial late, or reloads from disk, reaches the same state.
        let mut late = new_replica(2);
        let _ = late.merge(trial.clone(), false, time_at_ms(70_000));
        let back =
            load_replica(0, Limits::default(), [first, trial], VersionVector::default(), 70_000);
        assert_eq!((current_value(&late), current_value(&back)), (Some(json!(1)), Some(json!(1))));
        let document = back.document(&test_path()).unwrap();
        let then = |trials| document.at_time(60_000, 70_000, trials).0.get("a").cloned();
        assert_eq!(
            (then(TrialMode::AsThen), then(TrialMode::Over)),
            (Some(json!(2)), Some(json!(1)))
        );
    }

    #[test]
    fn rewrite_confirms_a_trial_even_after_expiry() {
        let mut writer = new_replica(0);
        let mut other = new_replica(1);
        let changes = [
            write_edit(&mut writer, set_field_edit(0, 1), 1000),
            write_edit(&mut writer, trial_edit(2, 61_000), 1000),
        ];
        let confirmed = write_edit(&mut writer, set_field_edit(0, 2), 60_000);
        for change in changes {
            let _ = other.merge(change, false, time_at_ms(1000));
        }
        for node in [&mut writer, &mut other] {
            let _ = node.end_trials(time_at_ms(61_000));
        }
        assert_eq!(
            (current_value(&writer), current_value(&other)),
            (Some(json!(2)), Some(json!(1)))
        );
        let _ = other.merge(confirmed, false, time_at_ms(62_000));
        let mut late = new_replica(2);
        let all = writer.changes().cloned().collect::<Vec<_>>();
        let news = all.into_iter().map(|change| late.merge(change, false, time_at_ms(63_000)));
        assert!(news.into_iter().all(|outputs| outputs.ended.is_empty()), "nothing was taken back");
        assert_eq!((current_value(&other), other.conflicts().count()), (Some(json!(2)), 0));
    }

    #[test]
    fn stacked_trials_revert_to_the_original_value() {
        let mut node = new_replica(0);
        write_edit(&mut node, set_field_edit(0, 1), 1000);
        write_edit(&mut node, trial_edit(2, 61_000), 1000);
        write_edit(&mut node, trial_edit(3, 91_000), 2000);
        let _ = node.end_trials(time_at_ms(61_000));
        assert_eq!(current_value(&node), Some(json!(3)));
        let removal = Edit { remove: true, until_ms: Some(95_000), ..Edit::default() };
        write_edit(&mut node, removal, 62_000);
        assert!(!node.document(&test_path()).unwrap().exists());
        let _ = node.end_trials(time_at_ms(95_000));
        assert_eq!(current_value(&node), Some(json!(1)));
        // A field that a trial created is unset again.
        let new = Edit { until_ms: Some(99_000), ..set_field_edit(1, 7) };
        write_edit(&mut node, new, 96_000);
        assert!(node.document(&test_path()).unwrap().value("b").is_some());
        let _ = node.end_trials(time_at_ms(99_000));
        let document = node.document(&test_path()).unwrap();
        let fields: BTreeSet<_> = document.fields().map(|(field, ..)| field.clone()).collect();
        assert_eq!(fields, [test_field(0)].into());
    }

    /// A write that is concurrent with a trial (a change that reverts unless confirmed) conflicts
    /// with it at first, and wins once the trial expires.
    #[test]
    fn expired_trial_causes_no_conflict() {
        let (mut a, mut b) = synced_pair();
        let other = write_edit(&mut b, set_field_edit(0, 5), 2000);
        let trial = write_edit(&mut a, trial_edit(2, 61_000), 3000);
        let _ = a.merge(other, false, time_at_ms(3000));
        let _ = b.merge(trial, false, time_at_ms(3000));
        assert_eq!((current_value(&a), a.conflicts().count()), (Some(json!(2)), 1));
        for node in [&mut a, &mut b] {
            let _ = node.end_trials(time_at_ms(61_000));
            assert_eq!((current_value(node), node.conflicts().count()), (Some(json!(5)), 0));
        }
    }

    /// A trial that unsets a field may hold the only copy of the previous value, so it must count
    /// as live and not as a tombstone.
    #[test]
    fn trial_fallback_value_survives_compaction() {
        let mut node = new_replica(0);
        write_edit(&mut node, set_field_edit(0, 1), 1000);
        write_edit(&mut node, set_field_edit(1, 1), 1000);
        let gone =
            Edit { unset: [test_field(0)].into(), until_ms: Some(61_000), ..Edit::default() };
        let trial = write_edit(&mut node, gone, 1000);
        assert_eq!(current_value(&node), None);
        let outputs = node.compact();
        node.committed(&outputs.commit);
        assert!(node.document(&test_path()).unwrap().sizes().live >= trial.size_bytes());
        let _ = node.end_trials(time_at_ms(61_000));
        assert_eq!(current_value(&node), Some(json!(1)));
    }

    /// A second trial overwrites both the first trial and a permanent write that conflicts with it.
    /// On expiry, the field must revert to the permanent write.
    #[test]
    fn trial_on_a_conflict_reverts_to_the_permanent_write() {
        let (mut a, mut b) = synced_pair();
        let other = write_edit(&mut b, set_field_edit(0, 5), 2000);
        write_edit(&mut a, trial_edit(2, 61_000), 3000);
        let _ = a.merge(other, false, time_at_ms(3000));
        write_edit(&mut a, trial_edit(3, 62_000), 4000);
        let _ = a.end_trials(time_at_ms(62_000));
        assert_eq!(current_value(&a), Some(json!(5)));
    }

    #[test]
    fn expired_trial_does_not_resurrect_a_removed_document() {
        let (mut a, mut b) = synced_pair();
        let removal = write_edit(&mut b, Edit { remove: true, ..Edit::default() }, 2000);
        write_edit(&mut a, trial_edit(2, 61_000), 3000);
        let _ = a.merge(removal, false, time_at_ms(3000));
        let _ = a.end_trials(time_at_ms(61_000));
        assert_eq!((current_value(&a), a.conflicts().count()), (None, 0));
        assert!(a.usage().settings.live > 0);
        write_edit(&mut a, Edit { remove: true, ..Edit::default() }, 62_000);
        assert_eq!(a.usage().settings.live, 0);
    }

    #[test]
    fn invalid_trial_is_rejected() {
        let key = node_key(0);
        let mut node = new_replica(0);
        let honest = write_edit(&mut node, trial_edit(2, 61_000), 1000);
        let mut long = (*honest).clone();
        long.trial =
            Some(Box::new(PendingConfirm { until_ms: u64::MAX, before: SmallMap::default() }));
        let mut beyond = (*honest).clone();
        let before = [(test_field(1), json!(1))].into_iter().collect();
        beyond.trial = Some(Box::new(PendingConfirm { until_ms: 61_000, before }));
        for change in [long, beyond] {
            assert!(SignedChange::verify(SignedChange::sign(change, &key).bytes()).is_err());
        }
    }

    /// When a trial expires and restores a value that a compromised node wrote, undo must still
    /// attribute the value to that node.
    #[test]
    fn restored_value_is_attributed_to_its_original_writer() {
        let (mut good, mut bad) = synced_pair();
        let malicious = write_edit(&mut bad, set_field_edit(0, 6), 2000);
        let _ = good.merge(malicious.clone(), false, time_at_ms(2000));
        write_edit(&mut good, trial_edit(7, 61_000), 3000);
        let _ = good.end_trials(time_at_ms(61_000));
        assert_eq!(current_value(&good), Some(json!(6)));
        let undoing = good.document(&test_path()).unwrap().undo_plan(|dot| *dot == malicious.dot);
        assert_eq!(undoing.set, [(test_field(0), json!(1))].into());
    }

    /// GC must not drop a removal while a concurrent trial still holds a fallback value that the
    /// removal hides.
    #[test]
    fn removal_concurrent_with_expired_trial_is_kept() {
        let (mut a, mut b) = synced_pair();
        let removal = write_edit(&mut b, Edit { remove: true, ..Edit::default() }, 2000);
        let gone =
            Edit { unset: [test_field(0)].into(), until_ms: Some(61_000), ..Edit::default() };
        write_edit(&mut a, gone, 3000);
        let _ = a.merge(removal.clone(), false, time_at_ms(3000));
        let _ = a.end_trials(time_at_ms(61_000));
        assert_eq!(current_value(&a), None);
        let markers = a.document(&test_path()).unwrap().tombstone_view();
        assert!(!markers.can_drop(&removal, &|_| true));
    }
}
