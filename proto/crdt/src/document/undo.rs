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
        let (undone, kept): (Vec<&SignedChange>, Vec<_>) =
            self.changes().partition(|change| should_undo(&change.dot));
        let mut plan = UndoPlan::default();
        if undone.is_empty() {
            return plan;
        }

        // Rebuild the document without the undone changes and without expired trials.
        let (expired_trials, permanent): (Vec<&SignedChange>, Vec<_>) =
            kept.iter().partition(|change| self.is_expired_trial(change));
        let left_out = [undone.clone(), expired_trials].concat();
        let mut restored = Self::default();
        // `u64::MAX` treats every referenced change as arrived, because no more will come.
        for change in permanent {
            restored.merge(change.clone(), &|_| u64::MAX);
        }
        restored.copy_trial_expiry(self);

        for field in self.fields.keys().chain(restored.fields.keys()).collect::<BTreeSet<_>>() {
            let current = self.value_and_change(field);
            if let Some((value, change)) = current
                && !should_undo(&self.origin_of_value(field, value, change))
            {
                continue;
            }
            // The earlier value is lost if an undone change overwrote a write whose value is gone.
            let is_lost = referenced_dots(&undone, field).any(|dot| {
                !should_undo(dot)
                    && !kept.iter().any(|change| provides_or_supersedes(change, field, dot))
            });
            if is_lost {
                plan.lost.insert(field.clone());
                continue;
            }
            // Restore a value only if its change is still current or was superseded by an undone
            // change. Otherwise a change that has since been evicted must have overwritten it.
            let earlier = restored.value_and_change(field).filter(|(_, change)| {
                self.has_sibling(field, &change.dot)
                    || referenced_dots(&left_out, field).any(|seen| seen.covers(&change.dot))
            });
            match (current, earlier) {
                (Some((current, _)), Some((earlier, _))) if current == earlier => {}
                (_, Some((earlier, _))) => _ = plan.set.insert(field.clone(), earlier.clone()),
                (Some(_), None) => _ = plan.unset.insert(field.clone()),
                (None, None) => {}
            }
        }
        plan
    }

    /// Returns whether any part of `change` is still in effect.
    pub fn is_in_force(&self, change: &SignedChange) -> bool {
        if change.touched_fields().any(|field| self.has_sibling(field, &change.dot)) {
            return true;
        }
        change.remove && self.tombstones.has_sibling(&change.dot)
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
    let provides = change.dot == *dot && change.omitted_fields().all(|omitted| omitted != field);
    provides || change.is_based_on(field, dot)
}
