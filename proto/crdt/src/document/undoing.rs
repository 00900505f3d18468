//! What takes back some changes of a document: how it would be without them. So is undone what a
//! member wrote after its host was taken over.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Document;
use crate::change::SignedChange;
use crate::path::Field;
use crate::vector::Dot;

/// What a document needs so that it stands as if some of its changes had never been made.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Undoing {
    /// The fields that get the value back which somebody else gave them.
    pub set: BTreeMap<Field, Value>,
    /// The fields that nobody else had set.
    pub unset: BTreeSet<Field>,
    /// The fields whose earlier value is not kept any more. They stay as they are.
    pub lost: BTreeSet<Field>,
}

impl Document {
    /// What takes back the changes for which `is_deed` holds. A field that shows what another change
    /// set stays as it is.
    pub(crate) fn undoing(&self, is_deed: impl Fn(&Dot) -> bool) -> Undoing {
        let changes = self.history.values().map(|kept| &kept.change);
        let (deeds, others): (Vec<&SignedChange>, Vec<_>) =
            changes.partition(|change| is_deed(&change.dot));
        let mut undoing = Undoing::default();
        if deeds.is_empty() {
            return undoing;
        }
        let mut then = Self::default();
        // A trial that is over wrote nothing that stays.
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
            // What neither stands here nor was superseded by a deed was superseded by a change that
            // is forgotten.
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

    /// Whether any part of a change still decides what the document shows.
    pub fn is_in_force(&self, change: &SignedChange) -> bool {
        let holds = |field: &Field| self.siblings(field.as_str()).any(|c| c.dot == change.dot);
        change.touched().any(holds) || (change.remove && self.tombs.holds(&change.dot))
    }
}

/// The changes to a field that these changes had seen.
fn named<'c>(changes: &'c [&SignedChange], field: &'c Field) -> impl Iterator<Item = &'c Dot> {
    changes.iter().filter_map(|change| change.based_on.get(field)).flatten()
}

/// Whether a change is the one that is meant, with its value for the field, or had seen it.
fn tells_of(change: &SignedChange, field: &Field, dot: &Dot) -> bool {
    let seen = change.based_on.get(field).into_iter().flatten();
    (change.dot == *dot && change.left_out().all(|left_out| left_out != field))
        || seen.into_iter().any(|seen| seen.stands_for(dot))
}
