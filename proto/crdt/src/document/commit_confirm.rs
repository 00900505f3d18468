//! Trials (changes that revert unless confirmed) in a document: the field values while they are
//! pending and after they expire. See [`crate::change::PendingConfirm`].

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Document, TrackedChange};
use crate::change::SignedChange;
use crate::path::Field;
use crate::vector::Dot;

/// A trial that is neither confirmed nor expired.
#[derive(Debug, Clone)]
pub struct ActiveTrial<'d> {
    /// The change.
    pub change: &'d SignedChange,
    /// The fields whose current value comes from this trial.
    pub fields: BTreeSet<&'d Field>,
}

/// How pending trials are treated when an earlier state of a document is reconstructed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrialMode {
    /// Trials that were pending at that time keep their values. Used for viewing history.
    AsThen,
    /// Pending trials are treated as expired. Used for rollback, which must not make an unconfirmed
    /// value permanent.
    Over,
}

impl TrialMode {
    /// Returns the time up to which trials count as expired in the state at `at_ms`.
    pub(super) fn expiry_cutoff_ms(self, at_ms: u64) -> u64 {
        if self == Self::Over { u64::MAX } else { at_ms }
    }
}

impl Document {
    /// Expires the trials that are due at `now_ms` (milliseconds since the Unix epoch), restoring
    /// their fields' previous values. Returns those that were still in effect.
    pub(crate) fn end_trials(&mut self, now_ms: u64) -> Vec<SignedChange> {
        if !self.has_trials {
            return Vec::new();
        }
        let pending = self.trials().into_iter().map(|trial| trial.change);
        let reverted: Vec<SignedChange> =
            pending.filter(|change| change.expired_trial(now_ms).is_some()).cloned().collect();

        let mut fields = BTreeSet::new();
        for (_, tracked) in self.history.iter_mut() {
            if !tracked.is_expired && tracked.change.expired_trial(now_ms).is_some() {
                tracked.is_expired = true;
                fields.extend(tracked.change.touched_fields().cloned());
            }
        }
        for field in &fields {
            self.refresh_field(field);
        }
        reverted
    }

    /// Returns whether an expired trial still occupies space that cannot be evicted.
    pub(crate) fn retains_expired_trial(&self) -> bool {
        self.has_trials
            && self.history.values().any(|tracked| tracked.is_expired && !tracked.is_superseded())
    }

    /// Returns the field values as they will be once all trials expire, or `None` if no trial is
    /// pending.
    pub fn after_trials(&self) -> Option<BTreeMap<Field, Value>> {
        if self.trials().is_empty() {
            return None;
        }
        let values =
            self.fields.keys().filter_map(|field| Some((field, self.permanent_value(field)?)));
        Some(values.map(|(field, value)| (field.clone(), value.clone())).collect())
    }

    /// Returns the dot of the change that originally wrote a field's value. For an expired trial,
    /// that is the change whose value it restored.
    pub(super) fn origin_of_value(
        &self,
        field: &Field,
        value: &Value,
        change: &SignedChange,
    ) -> Dot {
        if !self.is_expired_trial(change) {
            return change.dot;
        }
        let origin = self.changes().rfind(|other| {
            change.is_based_on(field, &other.dot) && other.set.get(field) == Some(value)
        });
        origin.map_or(change.dot, |origin| origin.dot)
    }

    /// Copies the expiry state of the trials from another copy of this document.
    pub(super) fn copy_trial_expiry(&mut self, other: &Self) {
        if !self.has_trials {
            return;
        }
        for (stamp, tracked) in self.history.iter_mut() {
            tracked.is_expired = other.history.get(stamp).is_some_and(|other| other.is_expired);
        }
        self.refresh_all_fields();
    }

    /// Returns the pending trials that determine a field's value, oldest first.
    pub fn trials(&self) -> Vec<ActiveTrial<'_>> {
        if !self.has_trials {
            return Vec::new();
        }

        let mut trials = Vec::new();
        for TrackedChange { change, is_expired, .. } in self.history.values() {
            if change.trial.is_none() || *is_expired {
                continue;
            }
            let won_fields = change.touched_fields().filter(|field| {
                let register = self.fields.get(*field);
                let winner = register.and_then(|register| self.winning_change(field, register));
                winner.is_some_and(|winner| winner.dot == change.dot)
            });
            let trial = ActiveTrial { change, fields: won_fields.collect() };
            if !trial.fields.is_empty() {
                trials.push(trial);
            }
        }
        trials
    }

    /// Returns the writes that would confirm all pending trials: each affected field with its
    /// current value, or `None` if it is unset.
    pub fn confirmation_values(&self) -> BTreeMap<Field, Option<Value>> {
        let fields = self.trials().into_iter().flat_map(|trial| trial.fields);
        fields.map(|field| (field.clone(), self.value(field.as_str()).cloned())).collect()
    }

    /// Returns the value that a field will have once all trials (unconfirmed changes) have expired.
    /// A new trial reverts to this value. A permanent write takes precedence over a concurrent
    /// trial.
    pub(crate) fn permanent_value(&self, field: &Field) -> Option<&Value> {
        let mut visible = self.visible_siblings(self.fields.get(field)?);
        if let Some(permanent) = visible.clone().find(|change| change.trial.is_none()) {
            return permanent.set.get(field);
        }
        let latest = visible.next()?;
        // A removal that the trial had not seen takes effect when the trial expires.
        if self.has_seen_removals(latest) { latest.trial.as_ref()?.before.get(field) } else { None }
    }

    /// Returns the value that `change` currently gives `field`. For an expired trial, that is the
    /// restored value.
    pub(super) fn effective_value<'d>(
        &'d self,
        change: &'d SignedChange,
        field: &Field,
    ) -> Option<&'d Value> {
        match &change.trial {
            Some(trial) if self.is_expired_trial(change) => trial.before.get(field),
            _ => change.set.get(field),
        }
    }

    /// Returns whether `change` is an expired trial.
    pub fn is_expired_trial(&self, change: &SignedChange) -> bool {
        change.trial.is_some()
            && self.history.get(&change.stamp()).is_some_and(|tracked| tracked.is_expired)
    }

    /// Returns the contribution of expired trials to the document's tag.
    pub(super) fn expired_trials_fingerprint(&self) -> u64 {
        let expired = self.history.values().filter(|tracked| tracked.is_expired);
        let in_effect = expired.filter(|tracked| !tracked.is_superseded());
        in_effect.fold(0, |sum: u64, tracked| {
            sum.wrapping_add(tracked.change.fingerprint().rotate_left(1))
        })
    }
}
