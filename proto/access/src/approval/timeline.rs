//! The states that a document passes through as its trials (temporary changes that revert
//! automatically) expire. No node writes at an expiry, so each of these states must be approved in
//! advance.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Document, Edit, Field};

use super::Fields;

#[derive(Default)]
pub(super) struct Timeline<'d> {
    current: Fields,
    /// The fields after all trials have expired.
    permanent: Fields,
    trials: BTreeMap<Field, Trial<'d>>,
}

struct Trial<'d> {
    until_ms: u64,
    author: &'d str,
}

impl<'d> Timeline<'d> {
    pub(super) fn from_document(document: Option<&'d Document>) -> Self {
        let Some(document) = document else { return Self::default() };
        let current = document.fields().map(|(field, value, _)| (field.clone(), value.clone()));
        let current: Fields = current.collect();
        let mut trials = BTreeMap::new();
        for tried in document.trials() {
            let Some(trial) = &tried.change.trial else { continue };
            let until_ms = trial.until_ms;
            let author = tried.change.actor.who.as_str();
            let fields = tried.fields.into_iter().cloned();
            trials.extend(fields.map(|field| (field, Trial { until_ms, author })));
        }
        Self {
            permanent: document.after_trials().unwrap_or_else(|| current.clone()),
            current,
            trials,
        }
    }

    pub(super) fn apply_edit(&mut self, edit: &Edit, author: &'d str) {
        let mut unset: Vec<Field> = Vec::new();
        if edit.remove {
            unset.extend(self.current.keys().chain(self.permanent.keys()).cloned());
        }
        unset.extend(edit.unset.iter().cloned());

        let set = edit.set.iter().map(|(field, value)| (field.clone(), Some(value)));
        for (field, value) in unset.into_iter().map(|field| (field, None)).chain(set) {
            set_or_remove_field(&mut self.current, &field, value);
            match edit.until_ms {
                Some(until_ms) => drop(self.trials.insert(field, Trial { until_ms, author })),
                None => {
                    set_or_remove_field(&mut self.permanent, &field, value);
                    self.trials.remove(&field);
                }
            }
        }
    }

    /// Returns the present state, and then the state after each expiry.
    pub(super) fn states(&self) -> impl Iterator<Item = Fields> {
        let expiries: BTreeSet<u64> = self.trials.values().map(|trial| trial.until_ms).collect();
        let later = expiries.into_iter().map(|at_ms| {
            let mut fields = self.current.clone();
            for (field, _) in self.trials.iter().filter(|(_, trial)| trial.until_ms <= at_ms) {
                set_or_remove_field(&mut fields, field, self.permanent.get(field));
            }
            fields
        });
        std::iter::once(self.current.clone()).chain(later)
    }

    /// Returns the fields whose permanent values are temporarily overridden by the trial of a user
    /// other than `author`.
    pub(super) fn fields_on_trial_by_others(&self, author: &str) -> impl Iterator<Item = &Field> {
        self.trials.iter().filter(move |(_, trial)| trial.author != author).map(|(field, _)| field)
    }
}

fn set_or_remove_field(fields: &mut Fields, field: &Field, value: Option<&serde_json::Value>) {
    match value {
        Some(value) => fields.insert(field.clone(), value.clone()),
        None => fields.remove(field),
    };
}
