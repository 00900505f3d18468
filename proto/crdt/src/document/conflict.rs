//! Conflicts: concurrent writes that gave one field different values.

use serde_json::Value;

use super::{Document, is_terminal};
use crate::register::Register;
use crate::{Field, SignedChange};

/// One side of a conflict: a change and its value for the field.
#[derive(Debug, Clone)]
pub struct ConflictSide {
    /// The whole change, since the value may only make sense together with its other fields.
    pub change: SignedChange,
    /// The value that the change sets; `None` if it deletes the field.
    pub value: Option<Value>,
}

/// Concurrent writes of different values to one field.
#[derive(Debug, Clone)]
pub struct Conflict {
    /// The field.
    pub field: Field,
    /// The side that provides the current value on all nodes.
    pub winner: ConflictSide,
    /// The other sides, newest first.
    pub losers: Vec<ConflictSide>,
}

impl Document {
    /// Returns the fields that have concurrent writes with different values.
    pub fn conflicts(&self) -> Vec<Conflict> {
        let registers =
            self.conflicted_fields.keys().filter_map(|field| self.fields.get_key_value(field));
        registers.filter_map(|(field, register)| self.field_conflict(field, register)).collect()
    }

    /// Returns whether any field has a conflict.
    pub(crate) fn has_conflicts(&self) -> bool {
        !self.conflicted_fields.is_empty()
    }

    /// Returns whether a write to `fields` would resolve a conflict: a field has several siblings,
    /// or a removal conflicts with the live fields.
    pub(crate) fn is_contested<'a>(&self, mut fields: impl Iterator<Item = &'a Field>) -> bool {
        (!self.removals.siblings().is_empty() && self.exists())
            || fields.any(|field| self.siblings(field.as_str()).count() > 1)
    }

    pub(super) fn field_conflict(&self, field: &Field, register: &Register) -> Option<Conflict> {
        let siblings = register.siblings();
        let removals = self.removals.siblings();
        let latest = siblings.last()?;
        if is_terminal(&latest.path, field) {
            return None;
        }
        let hiding_removal = self.hiding_removal(latest);
        if siblings.len() == 1 && hiding_removal.is_none() && removals.is_empty() {
            return None;
        }

        let winner = match self.winning_change(field, register) {
            Some(winning) => self.conflict_side(winning, field),
            // No write wins, because a concurrent removal of the document hides them all.
            None => ConflictSide { value: None, change: hiding_removal?.clone() },
        };
        let losing_writes = siblings
            .iter()
            .rev()
            .filter(|change| !self.is_expired_trial(change) && change.dot != winner.change.dot)
            .map(|change| self.conflict_side(change, field));
        let losing_removals = removals
            .iter()
            .rev()
            .map(|change| ConflictSide { value: None, change: change.clone() });
        let losers: Vec<ConflictSide> = losing_writes
            .chain(losing_removals)
            .filter(|side| side.value != winner.value)
            .collect();
        (!losers.is_empty()).then(|| Conflict { field: field.clone(), winner, losers })
    }

    fn conflict_side(&self, change: &SignedChange, field: &Field) -> ConflictSide {
        ConflictSide { value: self.effective_value(change, field).cloned(), change: change.clone() }
    }
}
