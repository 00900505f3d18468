//! Selective undo: computes what a document would be without some of its changes. Used to revert
//! the writes of a compromised member.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Document;
use crate::change::SignedChange;
use crate::path::Field;
use crate::vector::Dot;

/// The writes that restore a document to its state without some of its changes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Undoing {
    /// Fields to restore to the value that another change had set.
    pub set: BTreeMap<Field, Value>,
    /// Fields to delete, because no other change had set them.
    pub unset: BTreeSet<Field>,
    /// Fields whose earlier value was evicted. They are left unchanged.
    pub lost: BTreeSet<Field>,
}

impl Document {
    /// Plans the undo of the changes selected by `should_undo`. A field whose current value comes
    /// from another change is left alone.
    pub(crate) fn undoing(&self, is_deed: impl Fn(&Dot) -> bool) -> Undoing {
        let changes = self.history.values().map(|kept| &kept.change);
        let (deeds, others): (Vec<&SignedChange>, Vec<_>) =
            changes.partition(|change| is_deed(&change.dot));
        let mut undoing = Undoing::default();
        if deeds.is_empty() {
            return undoing;
        }
        let mut then = Self::default();
        // An expired trial leaves no permanent write.
        let (ended, lasting): (Vec<&SignedChange>, Vec<_>) =
            others.iter().partition(|change| self.is_over(change));
        let gone = [deeds.clone(), ended].concat();
        for change in &lasting {
            then.merge((*change).clone(), &|_| u64::MAX);
        }
        then.end_trials_of(self);
        for field in self.fields.keys().chain(then.fields.keys()).collect::<BTreeSet<_>>() {
            let now = self.shown(field);
            let by = now.map(|(value, change)| self.author(field, value, change));
            if by.is_some_and(|dot| !is_deed(&dot)) {
                continue;
            }
            let lost = |dot: &Dot| !is_deed(dot) && !others.iter().any(|c| tells_of(c, field, dot));
            if named(&deeds, field).any(lost) {
                undoing.lost.insert(field.clone());
                continue;
            }
            // A change that is neither a sibling nor superseded by an undone change must have been
            // superseded by an evicted one.
            let was_there = |dot: Dot| {
                self.siblings(field.as_str()).any(|sibling| sibling.dot == dot)
                    || named(&gone, field).any(|seen| seen.stands_for(&dot))
            };
            match (now, then.shown(field).filter(|(_, change)| was_there(change.dot))) {
                (Some((now, _)), Some((before, _))) if now == before => {}
                (_, Some((before, _))) => drop(undoing.set.insert(field.clone(), before.clone())),
                (Some(_), None) => drop(undoing.unset.insert(field.clone())),
                (None, None) => {}
            }
        }
        undoing
    }

    /// Returns whether any part of `change` is still in effect.
    pub fn is_in_force(&self, change: &SignedChange) -> bool {
        let holds = |field: &Field| self.siblings(field.as_str()).any(|c| c.dot == change.dot);
        change.touched().any(holds) || (change.remove && self.tombs.holds(&change.dot))
    }
}

/// Returns the dots that `changes` reference for `field`.
fn named<'c>(changes: &'c [&SignedChange], field: &'c Field) -> impl Iterator<Item = &'c Dot> {
    changes.iter().filter_map(|change| change.based_on.get(field)).flatten()
}

/// Returns whether `change` has seen `dot` in `field`, or is itself that change and has not omitted
/// the field's value.
fn tells_of(change: &SignedChange, field: &Field, dot: &Dot) -> bool {
    let seen = change.based_on.get(field).into_iter().flatten();
    (change.dot == *dot && change.left_out().all(|left_out| left_out != field))
        || seen.into_iter().any(|seen| seen.stands_for(dot))
}
