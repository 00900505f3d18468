//! Trials in a document: what shows while they last, and after they end
//! ([`crate::change::Trial`]).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Document, Kept};
use crate::change::SignedChange;
use crate::path::Field;
use crate::sizes::Role;
use crate::vector::Dot;

/// A change that holds for a while.
#[derive(Debug, Clone)]
pub struct Tried<'d> {
    /// The change.
    pub change: &'d SignedChange,
    /// The fields in which nothing has superseded it.
    pub fields: BTreeSet<&'d Field>,
}

/// How trials count in an earlier state of a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trials {
    /// As they stood then: for who looks.
    AsThen,
    /// As if they were over: for who goes back there. A value that was only tried must not come to stay so.
    Over,
}

impl Trials {
    /// Until when trials that end have ended in the state of this time.
    pub(super) fn end_ms(self, at_ms: u64) -> u64 {
        if self == Self::Over { u64::MAX } else { at_ms }
    }
}

impl Document {
    /// Ends the trials that are over at this time (milliseconds since 1970): their fields show again what
    /// they held before. Answers with the trials by which something shows now that did not show before.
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

    /// Whether a trial that is over still takes room, though it shows nothing.
    pub(crate) fn keeps_ended(&self) -> bool {
        self.has_trials
            && self.history.values().any(|kept| kept.is_over && kept.role() != Role::History)
    }

    /// What the document holds once its trials are over; `None` where nothing is tried.
    pub fn after_trials(&self) -> Option<BTreeMap<Field, Value>> {
        let tries = !self.trials().is_empty();
        let lasting = |field: &Field| Some((field.clone(), self.lasting(field)?.clone()));
        tries.then(|| self.fields.keys().filter_map(lasting).collect())
    }

    /// Who gave a field the value that it shows: a trial that is over shows what another change wrote.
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

    /// Ends the trials that have ended in another copy of this document.
    pub(super) fn end_trials_of(&mut self, other: &Self) {
        if !self.has_trials {
            return;
        }
        for (stamp, kept) in self.history.iter_mut() {
            kept.is_over = other.history.get(stamp).is_some_and(|other| other.is_over);
        }
        self.look_at_all();
    }

    /// The trials that decide what a field shows and are not over, earliest first.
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

    /// What makes the trials stay that are not over: their fields, with the values that they show; `None`
    /// for those that are not there.
    pub fn confirming(&self) -> BTreeMap<Field, Option<Value>> {
        let fields = self.trials().into_iter().flat_map(|tried| tried.fields);
        fields.map(|field| (field.clone(), self.value(field.as_str()).cloned())).collect()
    }

    /// What a field holds once all trials are over: what a new trial returns to. A write that is no trial
    /// counts first, as it will then.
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

    /// What a change gives a field now. A trial that is over gives it what it held before.
    pub(super) fn said<'d>(&'d self, change: &'d SignedChange, field: &Field) -> Option<&'d Value> {
        match change.trial.as_ref().filter(|_| self.is_over(change)) {
            Some(trial) => trial.before.get(field),
            None => change.set.get(field),
        }
    }

    /// Whether a change is a trial that is over.
    pub fn is_over(&self, change: &SignedChange) -> bool {
        change.trial.is_some() && self.history.get(&change.stamp()).is_some_and(|kept| kept.is_over)
    }

    /// What the trials that are over add to the document's tag.
    pub(super) fn mark_of_ended(&self) -> u64 {
        let counts = |kept: &&Kept| kept.is_over && kept.role() != Role::History;
        let over = self.history.values().filter(counts);
        over.fold(0, |sum: u64, kept| sum.wrapping_add(kept.change.mark().rotate_left(1)))
    }
}
