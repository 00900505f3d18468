//! Reconstructs earlier states of a document from its stored changes, and finds the fields whose
//! earlier value was evicted.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Document, TrialMode};
use crate::{Dot, Field, SignedChange};

impl Document {
    /// Reconstructs the document at `at_ms` (milliseconds since the Unix epoch) from the stored
    /// changes. Also returns the fields whose value at that time is unknown, which includes any
    /// touched by a future-dated change. `trials` selects how trials pending at that time are
    /// treated.
    pub fn at_time(
        &self,
        at_ms: u64,
        now_ms: u64,
        trials: TrialMode,
    ) -> (BTreeMap<Field, Value>, BTreeSet<&Field>) {
        let (past, later): (Vec<_>, Vec<_>) =
            self.changes().partition(|change| change.at.wall_ms() <= at_ms);
        let values = replay(&past, trials.expiry_cutoff_ms(at_ms));
        let mut unknown = self.unknown_fields(&past, &later);
        let future_dated = self.changes().filter(|change| change.at.wall_ms() > now_ms);
        unknown.extend(future_dated.flat_map(|change| change.touched_fields()));
        (values, unknown)
    }

    /// Reconstructs the field values just after the given change, for `revert`. Uses only the
    /// stored changes; see [`forgotten_as_of`](Self::forgotten_as_of). Returns `None` if no change
    /// has this stamp. `trials` selects how trials pending at that time are treated.
    pub fn as_of(&self, stamp_text: &str, trials: TrialMode) -> Option<BTreeMap<Field, Value>> {
        let until = self.find_by_stamp(stamp_text)?;
        let (past, _) = self.split_history_at(until);
        Some(replay(&past, trials.expiry_cutoff_ms(until.at.wall_ms())))
    }

    /// Returns a field whose value just after the given change can no longer be determined, because
    /// the value is omitted or a later change references an evicted one. Returns `None` if all
    /// values are known, or if no change has this stamp.
    pub fn forgotten_as_of(&self, stamp_text: &str) -> Option<&Field> {
        let (past, later) = self.split_history_at(self.find_by_stamp(stamp_text)?);
        self.unknown_fields(&past, &later).pop_first()
    }

    /// Returns the fields whose value after the `past` changes cannot be determined.
    fn unknown_fields<'d>(
        &self,
        past: &[&'d SignedChange],
        later: &[&'d SignedChange],
    ) -> BTreeSet<&'d Field> {
        let stored_dots: BTreeSet<Dot> = self.changes().map(|change| change.dot).collect();
        let mut unknown = BTreeSet::new();
        // An omitted value is unknown until a newer change overwrites or removes it.
        for change in past {
            if change.remove {
                unknown.clear();
            }
            unknown
                .retain(|field| !change.set.contains_key(*field) && !change.unset.contains(*field));
            unknown.extend(change.omitted_fields());
        }
        // A field is also unknown if a later change references an evicted change that none of the
        // `past` changes superseded. The evicted change might have held the field's value at that
        // time.
        for (field, dots) in later.iter().flat_map(|change| &change.based_on) {
            let mut evicted = dots.iter().filter(|dot| !stored_dots.contains(dot));
            if evicted.any(|dot| !past.iter().any(|change| change.is_based_on(field, dot))) {
                unknown.insert(field);
            }
        }
        unknown
    }

    /// Returns the change whose stamp is displayed as `stamp_text`.
    fn find_by_stamp(&self, stamp_text: &str) -> Option<&SignedChange> {
        self.changes().find(|change| change.stamp().to_string() == stamp_text)
    }

    /// Splits the history into the changes up to and including `until`, and those after it. Causal
    /// order comes first, and concurrent changes are ordered by stamp.
    fn split_history_at(&self, until: &SignedChange) -> (Vec<&SignedChange>, Vec<&SignedChange>) {
        self.changes().partition(|change| {
            let is_earlier = change.stamp() <= until.stamp() && !change.has_seen(&until.dot);
            change.dot == until.dot || until.has_seen(&change.dot) || is_earlier
        })
    }
}

/// Returns the field values that `changes` alone produce, once the trials due at `cutoff_ms` expire.
fn replay(changes: &[&SignedChange], cutoff_ms: u64) -> BTreeMap<Field, Value> {
    let mut document = Document::default();
    // `u64::MAX` treats every referenced change as arrived, because no more will come.
    for &change in changes {
        document.merge(change.clone(), &|_| u64::MAX);
    }
    document.end_trials(cutoff_ms);
    document.fields().map(|(field, value, _)| (field.clone(), value.clone())).collect()
}
