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
pub struct UndoPlan {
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
    pub(crate) fn undo_plan(&self, should_undo: impl Fn(&Dot) -> bool) -> UndoPlan {
        let changes = self.history.values().map(|tracked| &tracked.change);
        let (undone, others): (Vec<&SignedChange>, Vec<_>) =
            changes.partition(|change| should_undo(&change.dot));
        let mut plan = UndoPlan::default();
        if undone.is_empty() {
            return plan;
        }
        let mut restored = Self::default();
        // Expired trials (unconfirmed changes that have reverted) are left out of the restored
        // state.
        let (ended, permanent): (Vec<&SignedChange>, Vec<_>) =
            others.iter().partition(|change| self.is_expired_trial(change));
        let gone = [undone.clone(), ended].concat();
        for change in &permanent {
            restored.merge((*change).clone(), &|_| u64::MAX);
        }
        restored.copy_trial_expiry(self);
        for field in self.fields.keys().chain(restored.fields.keys()).collect::<BTreeSet<_>>() {
            let now = self.value_and_change(field);
            let by = now.map(|(value, change)| self.origin_of_value(field, value, change));
            if by.is_some_and(|dot| !should_undo(&dot)) {
                continue;
            }
            let is_lost = referenced_dots(&undone, field).any(|dot| {
                !should_undo(dot)
                    && !others.iter().any(|other| provides_or_supersedes(other, field, dot))
            });
            if is_lost {
                plan.lost.insert(field.clone());
                continue;
            }
            // Restore a value only if its change is still current or was superseded by an undone
            // change. Otherwise a change that has since been evicted must have overwritten it.
            let before = restored.value_and_change(field).filter(|(_, change)| {
                self.siblings(field.as_str()).any(|sibling| sibling.dot == change.dot)
                    || referenced_dots(&gone, field).any(|seen| seen.covers(&change.dot))
            });
            match (now, before) {
                (Some((now, _)), Some((before, _))) if now == before => {}
                (_, Some((before, _))) => drop(plan.set.insert(field.clone(), before.clone())),
                (Some(_), None) => drop(plan.unset.insert(field.clone())),
                (None, None) => {}
            }
        }
        plan
    }

    /// Returns whether any part of `change` is still in effect.
    pub fn is_in_force(&self, change: &SignedChange) -> bool {
        let mut siblings = change.touched_fields().flat_map(|field| self.siblings(field.as_str()));
        siblings.any(|sibling| sibling.dot == change.dot)
            || (change.remove && self.tombstones.has_sibling(&change.dot))
    }
}

/// Returns the dots that `changes` reference for `field`.
fn referenced_dots<'c>(
    changes: &'c [&SignedChange],
    field: &'c Field,
) -> impl Iterator<Item = &'c Dot> {
    changes.iter().filter_map(|change| change.based_on.get(field)).flatten()
}

/// Returns whether `change` makes the write `dot` to `field` available or irrelevant: either it is
/// that write and still has the value, or it supersedes that write.
fn provides_or_supersedes(change: &SignedChange, field: &Field, dot: &Dot) -> bool {
    let seen = change.based_on.get(field).into_iter().flatten();
    (change.dot == *dot && change.omitted_fields().all(|left_out| left_out != field))
        || seen.into_iter().any(|seen| seen.covers(dot))
}
