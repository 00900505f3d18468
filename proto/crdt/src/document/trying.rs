//! Trials (confirmed commits) in a document: the field values while they are pending and after they
//! expire. See [`crate::change::Trial`].

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Document, Kept};
use crate::change::SignedChange;
use crate::path::Field;
use crate::sizes::Role;
use crate::vector::Dot;

/// A trial that is neither confirmed nor expired.
#[derive(Debug, Clone)]
pub struct Tried<'d> {
    /// The change.
    pub change: &'d SignedChange,
    /// The fields whose current value it determines.
    pub fields: BTreeSet<&'d Field>,
}

/// How pending trials are treated when an earlier state of a document is reconstructed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trials {
    /// As they were at that time. Used for viewing.
    AsThen,
    /// As if they had expired. Used for rollback, which must not make an unconfirmed value
    /// permanent.
    Over,
}

impl Trials {
    /// Returns the time up to which trials count as expired in the state at `at_ms`.
    pub(super) fn end_ms(self, at_ms: u64) -> u64 {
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
        let ends = |change: &SignedChange| change.over_at(now_ms).is_some();
        let told =
            self.trials().into_iter().map(|tried| tried.change).filter(|change| ends(change));
        let told: Vec<SignedChange> = told.cloned().collect();
        let mut fields = BTreeSet::new();
        for (_, kept) in self.history.iter_mut().filter(|(_, kept)| !kept.is_over) {
            if ends(&kept.change) {
                kept.is_over = true;
                fields.extend(kept.change.touched().cloned());
            }
        }
        fields.iter().for_each(|field| self.look_at(field));
        told
    }

    /// Returns whether an expired trial still occupies space that cannot be evicted.
    pub(crate) fn keeps_ended(&self) -> bool {
        self.has_trials
            && self.history.values().any(|kept| kept.is_over && kept.role() != Role::History)
    }

    /// Returns the field values as they will be once all trials expire, or `None` if no trial is
    /// pending.
    pub fn after_trials(&self) -> Option<BTreeMap<Field, Value>> {
        let tries = !self.trials().is_empty();
        let lasting = |field: &Field| Some((field.clone(), self.lasting(field)?.clone()));
        tries.then(|| self.fields.keys().filter_map(lasting).collect())
    }

    /// Returns the dot of the change that originally wrote a field's value. For an expired trial,
    /// that is the change whose value it restored.
    pub(super) fn author(&self, field: &Field, value: &Value, change: &SignedChange) -> Dot {
        if !self.is_over(change) {
            return change.dot;
        }
        let saw = |dot: &Dot| {
            change.based_on.get(field).into_iter().flatten().any(|seen| seen.stands_for(dot))
        };
        let wrote = |other: &&SignedChange| saw(&other.dot) && other.set.get(field) == Some(value);
        let mut changes = self.history.values().rev().map(|kept| &kept.change);
        changes.find(wrote).map_or(change.dot, |other| other.dot)
    }

    /// Copies the expiry state of the trials from another copy of this document.
    pub(super) fn end_trials_of(&mut self, other: &Self) {
        if !self.has_trials {
            return;
        }
        for (stamp, kept) in self.history.iter_mut() {
            kept.is_over = other.history.get(stamp).is_some_and(|other| other.is_over);
        }
        self.look_at_all();
    }

    /// Returns the pending trials that determine a field's value, oldest first.
    pub fn trials(&self) -> Vec<Tried<'_>> {
        if !self.has_trials {
            return Vec::new();
        }
        let lasts = |kept: &&Kept| kept.change.trial.is_some() && !kept.is_over;
        let tried = self.history.values().filter(lasts).map(|kept| &kept.change);
        let tried = tried.map(|change| {
            let decides = |field: &&Field| {
                let speaker = self.fields.get(*field).and_then(|it| self.speaker(field, it));
                speaker.is_some_and(|speaker| speaker.dot == change.dot)
            };
            Tried { change, fields: change.touched().filter(decides).collect() }
        });
        tried.filter(|tried| !tried.fields.is_empty()).collect()
    }

    /// Returns the writes that would confirm all pending trials: each affected field with its
    /// current value, or `None` if it is unset.
    pub fn confirming(&self) -> BTreeMap<Field, Option<Value>> {
        let fields = self.trials().into_iter().flat_map(|tried| tried.fields);
        fields.map(|field| (field.clone(), self.value(field.as_str()).cloned())).collect()
    }

    /// Returns the value of a field once all trials have expired, which is the value that a new
    /// trial reverts to. A permanent write takes precedence over a trial, as it will then.
    pub(crate) fn lasting(&self, field: &Field) -> Option<&Value> {
        let siblings = self.fields.get(field)?.siblings().iter().rev();
        let mut open = siblings.filter(|change| self.hidden_by(change).is_none());
        let latest = open.clone().next()?;
        match (open.find(|change| change.trial.is_none()), &latest.trial) {
            (Some(lasting), _) => lasting.set.get(field),
            (None, Some(trial)) if self.has_seen_removals(latest) => trial.before.get(field),
            _ => None,
        }
    }

    /// Returns the value that `change` currently gives `field`. For an expired trial, that is the
    /// restored value.
    pub(super) fn said<'d>(&'d self, change: &'d SignedChange, field: &Field) -> Option<&'d Value> {
        match change.trial.as_ref().filter(|_| self.is_over(change)) {
            Some(trial) => trial.before.get(field),
            None => change.set.get(field),
        }
    }

    /// Returns whether `change` is an expired trial.
    pub fn is_over(&self, change: &SignedChange) -> bool {
        change.trial.is_some() && self.history.get(&change.stamp()).is_some_and(|kept| kept.is_over)
    }

    /// Returns the contribution of expired trials to the document's tag.
    pub(super) fn mark_of_ended(&self) -> u64 {
        let counts = |kept: &&Kept| kept.is_over && kept.role() != Role::History;
        let over = self.history.values().filter(counts);
        over.fold(0, |sum: u64, kept| sum.wrapping_add(kept.change.mark().rotate_left(1)))
    }
}
