//! The document CRDT: a map of multi-value registers with a last-writer-wins view.
//!
//! The state depends only on the *set* of merged changes, so merging is commutative, associative
//! and idempotent (Shapiro et al., "Conflict-free Replicated Data Types", 2011). The *siblings* of
//! a field are the changes to it that no other change has seen. The latest sibling provides the
//! value; the others are concurrent, and remain as conflicts until a change supersedes them. A
//! removal hides concurrent writes that are not newer. Timestamps thus only order concurrent
//! changes: regardless of clocks, a write supersedes every change that it saw, and is never hidden
//! by a removal that it saw.
//!
//! For each field, a change carries its full causal context and not only its predecessor (dotted
//! version vector sets: Almeida et al., "Scalable and Accurate Causality Tracking for Eventually
//! Consistent Stores", 2014). The siblings alone therefore identify everything that is superseded,
//! so intermediate changes can be evicted without causing false conflicts on a node that lags or
//! restarts.

mod commit_confirm;
mod conflict;
mod eviction;
mod merge;
mod stable;
mod time_travel;
mod undo;

use std::collections::{BTreeMap, BTreeSet};

use peerage_types::codec::json_bytes;
use serde_json::Value;

use super::change::{
    Change, EQUIVOCATION_FIELD, QUOTED_FIELD, REFERENCES_MAX, SignedChange, Stamp,
};
use super::path::{Field, Path};
use super::register::{ContextScope, LazyRegister, Register, RegisterKind, TrackedChange};
use super::sizes::Sizes;
use super::small_map::SmallMap;
use super::vector::{Dot, Writer, hex_digest};

pub use commit_confirm::{ActiveTrial, TrialMode};
pub use conflict::{Conflict, ConflictSide};
pub(super) use eviction::Evictable;
pub use undo::UndoPlan;

/// Maximum number of fields that a document removal lists in its causal context, when the full
/// context would be too large.
const REMOVAL_FIELDS_MAX: usize = REFERENCES_MAX / 2;

/// The write-once fields that end a membership, an invitation or any other system record.
pub(super) const ENDING_FIELDS: [&str; 2] = ["removed", "revoked"];

/// The write-once fields of a member record, in addition to [`ENDING_FIELDS`].
const MEMBER_FIELDS: [&str; 4] = ["admitted", "again", QUOTED_FIELD, EQUIVOCATION_FIELD];

/// Returns whether a field of this document is *terminal* (write-once): no change can overwrite or
/// unset it. Every change that sets it is kept, and the earliest provides the value.
pub(super) fn is_terminal(path: &Path, field: &Field) -> bool {
    let is_ending_field = path.is_reserved() && ENDING_FIELDS.contains(&field.as_str());
    let is_member_field = path.is_member_record() && MEMBER_FIELDS.contains(&field.as_str());
    is_ending_field || is_member_field
}

/// The merged state of all changes to one path.
#[derive(Debug, Clone, Default)]
pub struct Document {
    fields: SmallMap<Field, Register>,
    /// Removals of this document that no later change has acknowledged in its causal context. Such
    /// a removal conflicts with any live field.
    removals: LazyRegister,
    /// Removals of this document that no later removal has replaced. They are kept even after new
    /// writes, because they are the only record of what they deleted. They also hide concurrent
    /// writes that are not newer.
    tombstones: LazyRegister,
    /// All stored changes, in stamp order.
    history: SmallMap<Stamp, TrackedChange>,
    /// The stamps of the fully superseded changes in `history`.
    superseded: SmallMap<Stamp, ()>,
    /// Storage used by the changes. Invariant: equals the sum over `history`.
    sizes: Sizes,
    /// The basis of the [`tag`](Self::tag): the sum of [`SignedChange::fingerprint`] over the changes that
    /// are not fully superseded.
    tag: u64,
    /// The fields that have a conflict.
    conflicted_fields: SmallMap<Field, ()>,
    /// Whether a register might reference changes that have not arrived yet.
    has_unresolved: bool,
    /// Whether any change to this document has ever been a trial (a change that reverts unless
    /// confirmed).
    has_trials: bool,
    /// Number of live fields.
    live_fields: u32,
    /// JSON size of the live fields, including their names.
    live_json_bytes: usize,
}

impl Document {
    /// Returns whether all values that `change` omits are already superseded. Otherwise the change
    /// must not be merged, because that would lose a live value.
    pub(super) fn supersedes_omitted_values(&self, change: &SignedChange) -> bool {
        change.omitted_fields().all(|field| self.field_has_seen(field, change))
    }

    fn field_has_seen(&self, field: &Field, change: &SignedChange) -> bool {
        let register = self.fields.get(field);
        register.is_some_and(|register| register.has_seen(change, RegisterKind::Field(field)))
    }

    /// Returns the storage used by this document's changes.
    pub(super) fn sizes(&self) -> Sizes {
        self.sizes
    }

    /// Returns whether the causal context of `change` covers all current writes to the fields that
    /// it touches. For a removal, all fields are checked.
    pub(super) fn was_seen_by(&self, change: &Change) -> bool {
        if change.remove {
            self.fields.keys().all(|field| self.field_was_seen_by(field, change))
        } else {
            change.touched_fields().all(|field| self.field_was_seen_by(field, change))
        }
    }

    fn field_was_seen_by(&self, field: &Field, change: &Change) -> bool {
        self.siblings(field.as_str()).all(|sibling| change.is_based_on(field, &sibling.dot))
    }

    /// Returns the live fields, each with its value and the change that set it.
    pub fn fields(&self) -> impl Iterator<Item = (&Field, &Value, &SignedChange)> {
        self.fields.keys().filter_map(|field| {
            let (value, change) = self.value_and_change(field)?;
            Some((field, value, change))
        })
    }

    /// Returns the current value of a field.
    pub fn value(&self, field: &str) -> Option<&Value> {
        let (field, _) = self.fields.get_key_value(field)?;
        Some(self.value_and_change(field)?.0)
    }

    fn value_and_change(&self, field: &Field) -> Option<(&Value, &SignedChange)> {
        let change = self.winning_change(field, self.fields.get(field)?)?;
        Some((self.effective_value(change, field)?, change))
    }

    /// Returns the change that determines a field's value: the newest of its concurrent writes that
    /// no document removal hides. An expired trial (unconfirmed change) wins only if there is no
    /// other candidate.
    fn winning_change<'a>(
        &self,
        field: &Field,
        register: &'a Register,
    ) -> Option<&'a SignedChange> {
        let first = register.siblings().first()?;
        if is_terminal(&first.path, field) {
            return Some(first);
        }
        let mut visible = self.visible_siblings(register);
        let latest = visible.next()?;
        if !self.is_expired_trial(latest) {
            return Some(latest);
        }
        if let Some(unexpired) = visible.find(|change| !self.is_expired_trial(change)) {
            return Some(unexpired);
        }
        self.has_seen_removals(latest).then_some(latest)
    }

    /// Returns the siblings that no removal hides, newest first.
    fn visible_siblings<'a>(
        &self,
        register: &'a Register,
    ) -> impl Iterator<Item = &'a SignedChange> + Clone {
        register.siblings().iter().rev().filter(|change| self.hiding_removal(change).is_none())
    }

    /// Returns whether `change` has seen all removals. A removal that a trial had not seen takes
    /// effect when the trial expires.
    fn has_seen_removals(&self, change: &SignedChange) -> bool {
        self.tombstones.siblings().iter().all(|removal| change.has_seen_removal(&removal.dot))
    }

    /// Returns the newest removal that hides `change`, meaning that the change did not see it and
    /// is not newer.
    fn hiding_removal(&self, change: &SignedChange) -> Option<&SignedChange> {
        let newest_first = self.tombstones.siblings().iter().rev();
        let mut later = newest_first.take_while(|removal| removal.stamp() >= change.stamp());
        let seen = &change.removals_seen;
        later.find(|removal| {
            let index = seen.binary_search_by_key(&removal.dot.writer, |dot| dot.writer);
            !index.is_ok_and(|index| seen[index].covers(&removal.dot))
        })
    }

    /// Returns the changes to a field that no other change to it has seen, oldest first. The last
    /// one provides the value, unless a removal hides it; the others are concurrent with it.
    pub fn siblings(&self, field: &str) -> impl Iterator<Item = &SignedChange> {
        self.fields.get(field).map(Register::siblings).into_iter().flatten()
    }

    fn has_sibling(&self, field: &Field, dot: &Dot) -> bool {
        self.fields.get(field).is_some_and(|register| register.has_sibling(dot))
    }

    /// Returns the changes that set the write-once `field` and that exist only as copies embedded
    /// in equivocation evidence.
    pub fn quoted_changes<'d>(&'d self, field: &'d str) -> impl Iterator<Item = &'d SignedChange> {
        self.siblings(QUOTED_FIELD).filter_map(SignedChange::quoted_change).filter(move |change| {
            let written = change.set.get_key_value(field);
            written.is_some_and(|(field, _)| is_terminal(&change.path, field))
        })
    }

    /// Returns whether the document has any live field.
    pub fn exists(&self) -> bool {
        self.live_fields > 0
    }

    /// Returns whether merging `change`, which is not stored here, would affect any field.
    pub(super) fn would_be_affected_by(&self, change: &SignedChange) -> bool {
        let affects_field = change.touched_fields().any(|field| {
            if is_terminal(&change.path, field) {
                change.set.contains_key(field)
            } else {
                !self.field_has_seen(field, change)
            }
        });
        let is_new_removal = change.remove
            && (!self.removals.has_seen(change, RegisterKind::Removals)
                || !self.tombstones.has_seen(change, RegisterKind::Tombstones));
        affects_field || is_new_removal
    }

    /// Returns the fingerprint on which the [`tag`](Self::tag) is based.
    pub(super) fn fingerprint(&self) -> u64 {
        self.tag
    }

    /// Returns the document's ETag: 16 hex digits that identify the changes in effect, including
    /// conflicting ones. A client sends the tag that it read, so that its write is rejected if the
    /// document has changed since.
    pub fn tag(&self) -> String {
        let expired = if self.has_trials { self.expired_trials_fingerprint() } else { 0 };
        hex_digest(&self.tag.wrapping_add(expired))
    }

    /// Returns the stamp of the [`latest`](Self::latest) change.
    pub fn stamp(&self) -> Option<Stamp> {
        self.latest().map(|change| change.stamp())
    }

    /// Returns the newest change that is not fully superseded, or the newest of all if there is
    /// none.
    pub fn latest(&self) -> Option<&SignedChange> {
        let mut newest_first = self.history.values().rev();
        let in_effect = newest_first.find(|tracked| !tracked.is_superseded());
        in_effect.or_else(|| self.history.values().next_back()).map(|tracked| &tracked.change)
    }

    /// Returns the newest stamp of all stored changes.
    pub(super) fn latest_stamp(&self) -> Option<Stamp> {
        self.history.keys().next_back().copied()
    }

    /// Returns the stored changes, oldest first.
    fn changes(&self) -> impl DoubleEndedIterator<Item = &SignedChange> {
        self.history.values().map(|tracked| &tracked.change)
    }

    /// Returns the stored changes, oldest first, each with `false` if it is fully superseded and
    /// `true` otherwise.
    pub fn history(&self) -> impl Iterator<Item = (&SignedChange, bool)> {
        self.history.values().map(|tracked| (&tracked.change, !tracked.is_superseded()))
    }

    /// Returns the causal context for a write to `fields`: for each field, the dots of the changes
    /// that the write supersedes. `seen_seq` returns the sequence number up to which all of a
    /// writer's changes have arrived.
    pub(super) fn causal_context<'a>(
        &self,
        fields: impl Iterator<Item = &'a Field>,
        seen_seq: &dyn Fn(&Writer) -> u64,
        scope: ContextScope,
    ) -> SmallMap<Field, Box<[Dot]>> {
        let contexts = fields.filter_map(|field| {
            let dots = self.fields.get(field)?.causal_context(seen_seq, scope);
            (!dots.is_empty()).then(|| (field.clone(), dots))
        });
        contexts.collect()
    }

    /// Returns the fields that a removal of this document lists in its causal context: normally
    /// every field that was ever written.
    ///
    /// With a reduced scope, returns only fields that have a value or can get one back, up to
    /// [`REMOVAL_FIELDS_MAX`]. The removal is newer and so hides the unlisted fields too, but is
    /// reported as conflicting with them.
    pub(super) fn touched_fields(&self, scope: ContextScope) -> impl Iterator<Item = &Field> {
        let is_full_scope = scope == ContextScope::All;
        let touched = self.fields.iter().filter(move |(field, register)| {
            is_full_scope || register.siblings().iter().any(|change| change.sets_or_restores(field))
        });
        let limit = if is_full_scope { usize::MAX } else { REMOVAL_FIELDS_MAX };
        touched.map(|(field, _)| field).take(limit)
    }

    /// Returns the removals that a write must reference as seen.
    pub(super) fn removals_seen(
        &self,
        seen_seq: &dyn Fn(&Writer) -> u64,
        scope: ContextScope,
    ) -> Box<[Dot]> {
        self.removals.causal_context(seen_seq, scope)
    }

    /// Returns the dots of the earlier removals that a new removal replaces. These are the removals
    /// merged into this document, plus any that they had replaced.
    pub(super) fn removals_to_replace(
        &self,
        seen_seq: &dyn Fn(&Writer) -> u64,
        scope: ContextScope,
    ) -> Box<[Dot]> {
        self.tombstones.causal_context(seen_seq, scope)
    }

    /// Returns whether writing `value` to `field` would neither change it nor resolve a conflict.
    pub(super) fn is_noop_write(&self, field: &Field, value: Option<&Value>) -> bool {
        let siblings = self.fields.get(field).map(Register::siblings).unwrap_or_default();
        // Writing the same value again confirms a pending trial (a change that would otherwise
        // revert), so it is not a no-op.
        if siblings.iter().any(|change| change.trial.is_some() && !self.is_expired_trial(change)) {
            return false;
        }
        // A single write can be in conflict with a removal of the document.
        if self.conflicted_fields.contains_key(field) {
            return false;
        }
        match (siblings, value) {
            ([], None) => true,
            ([only], None) => self.unsets(only, field),
            ([_], Some(_)) => self.value(field.as_str()) == value,
            _ => false,
        }
    }

    /// Returns whether `change` currently leaves `field` unset. An expired trial does if it has no
    /// value to restore.
    fn unsets(&self, change: &SignedChange, field: &Field) -> bool {
        match &change.trial {
            Some(trial) if self.is_expired_trial(change) => !trial.before.contains_key(field),
            _ => change.unset.contains(field),
        }
    }

    /// Returns the document's own copy of a field name, if any stored change touches that field.
    pub fn field(&self, name: &Field) -> Option<&Field> {
        self.fields.get_key_value(name).map(|(field, _)| field)
    }

    /// Returns the number of live fields.
    pub(super) fn live_field_count(&self) -> usize {
        self.live_fields as usize
    }

    /// Like [`live_field_count`](Self::live_field_count), as if an edit were applied.
    pub(super) fn field_count_after_edit(
        &self,
        set: &BTreeMap<Field, Value>,
        unset: &BTreeSet<Field>,
    ) -> usize {
        let added = set.keys().filter(|field| self.live_field_bytes(field) == 0).count();
        let live = unset.iter().filter(|field| self.live_field_bytes(field) > 0);
        let removed = live.filter(|field| !set.contains_key(*field)).count();
        self.live_field_count() + added - removed
    }

    /// Returns the JSON size of the live fields, including their names.
    pub(super) fn live_json_size(&self) -> usize {
        self.live_json_bytes
    }

    /// Like [`live_json_size`](Self::live_json_size), as if an edit were applied.
    pub(super) fn json_size_after_edit<'a>(
        &self,
        set: impl Iterator<Item = (&'a Field, &'a Value)> + Clone,
        unset: impl Iterator<Item = &'a Field>,
    ) -> usize {
        let touched: BTreeSet<&Field> = set.clone().map(|(field, _)| field).chain(unset).collect();
        let removed: usize = touched.into_iter().map(|field| self.live_field_bytes(field)).sum();
        let added: usize = set.map(|(field, value)| field_json_bytes(field, value) as usize).sum();
        self.live_json_size() - removed + added
    }

    /// Returns whether the cached counters match a full recomputation.
    #[cfg(test)]
    pub(super) fn has_consistent_counters(&self) -> bool {
        let contested = self
            .fields
            .iter()
            .filter(|(field, register)| self.field_conflict(field, register).is_some());
        let sizes: Vec<usize> = self
            .fields()
            .map(|(field, value, _)| field_json_bytes(field, value) as usize)
            .collect();
        let live = self.history().filter(|(_, is_live)| *is_live);
        let superseded = self.history().filter(|(_, is_live)| !is_live);
        self.conflicted_fields.keys().eq(contested.map(|(field, _)| field))
            && (self.live_fields, self.live_json_bytes) == (sizes.len() as u32, sizes.iter().sum())
            && self.superseded.keys().copied().eq(superseded.map(|(change, _)| change.stamp()))
            && self.tag
                == live.fold(0, |tag: u64, (change, _)| tag.wrapping_add(change.fingerprint()))
    }

    /// Returns the JSON size of a field including its name, or 0 if it is not live.
    fn live_field_bytes(&self, field: &Field) -> usize {
        self.fields.get(field).map_or(0, |register| register.json_bytes as usize)
    }
}

impl Change {
    /// Returns whether this change's causal context for `field` covers `dot`.
    fn is_based_on(&self, field: &Field, dot: &Dot) -> bool {
        self.based_on.get(field).into_iter().flatten().any(|seen| seen.covers(dot))
    }

    /// Returns whether this change's causal context covers the removal `dot`.
    fn has_seen_removal(&self, dot: &Dot) -> bool {
        self.removals_seen.iter().any(|seen| seen.covers(dot))
    }

    /// Returns whether any part of this change's causal context covers `dot`.
    fn has_seen(&self, dot: &Dot) -> bool {
        self.based_on.values().flatten().any(|seen| seen.covers(dot)) || self.has_seen_removal(dot)
    }
}

/// Returns the JSON size of a field including its name. Documents are far smaller than 4 GB.
fn field_json_bytes(field: &Field, value: &Value) -> u32 {
    u32::try_from(field.as_str().len() + json_bytes(value)).unwrap_or(u32::MAX)
}
