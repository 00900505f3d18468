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
mod stable;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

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
    path.is_reserved() && ENDING_FIELDS.contains(&field.as_str())
        || path.is_member_record() && MEMBER_FIELDS.contains(&field.as_str())
}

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

/// History that can be evicted to free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Evictable {
    /// A fully superseded change.
    Whole(Stamp),
    /// The superseded values of a partly superseded change.
    Part(Stamp),
}

impl Evictable {
    fn from_tracked_change(tracked: &TrackedChange) -> Option<Self> {
        let stamp = tracked.change.stamp();
        if tracked.is_superseded() {
            return Some(Self::Whole(stamp));
        }
        tracked.can_be_abridged().then_some(Self::Part(stamp))
    }
}

/// What merging one change did to a document.
pub(super) struct MergeEffects {
    /// The changes that have become fully or partly evictable.
    pub(super) evictable: Vec<Evictable>,
    /// Whether the set of removals changed, which can affect every field.
    removals_changed: bool,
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
    /// Merges a new change. Returns the changes that have become fully or partly evictable,
    /// including the new one if it arrives already superseded.
    ///
    /// `seen_seq` returns the sequence number up to which all of a writer's changes have arrived.
    pub(super) fn merge(
        &mut self,
        change: SignedChange,
        seen_seq: &dyn Fn(&Writer) -> u64,
    ) -> Vec<Evictable> {
        let effects = self.merge_without_refresh(change.clone(), seen_seq);
        if effects.removals_changed {
            self.refresh_all_fields();
        } else {
            let fields = change.set.keys().chain(&change.unset).chain(change.based_on.keys());
            for field in BTreeSet::from_iter(fields) {
                self.refresh_field(field);
            }
        }
        effects.evictable
    }

    /// Like [`merge`](Self::merge), for bulk loading: call
    /// [`refresh_all_fields`](Self::refresh_all_fields) after the last change.
    pub(super) fn merge_without_refresh(
        &mut self,
        change: SignedChange,
        seen_seq: &dyn Fn(&Writer) -> u64,
    ) -> MergeEffects {
        let stamp = change.stamp();
        self.add_to_history(change.clone());
        self.has_unresolved |= change.references().any(|dot| seen_seq(&dot.writer) < dot.seq);
        self.add_to_field_registers(&change);

        // Supersede the writes that the change has seen.
        let mut affected = vec![stamp];
        for (field, seen) in &change.based_on {
            if !is_terminal(&change.path, field) {
                let register = self.fields.get_or_insert_default(field);
                let kind = RegisterKind::Field(field);
                let superseded = register.supersede_siblings(&change, seen, kind, seen_seq);
                self.unmark_siblings(superseded, Some(field), &mut affected);
            }
        }

        // A removal joins both removal registers, and replaces earlier tombstones.
        if change.remove {
            if self.removals.insert_unless_superseded(&change, RegisterKind::Removals) {
                self.mark_as_sibling(stamp, None);
            }
            let kind = RegisterKind::Tombstones;
            if self.tombstones.insert_unless_superseded(&change, kind) {
                self.mark_as_sibling(stamp, None);
            }
            let seen = change.replaced_removals();
            let superseded = self.tombstones.supersede_siblings(&change, seen, kind, seen_seq);
            self.unmark_siblings(superseded, None, &mut affected);
        }

        // The removals that the change has seen no longer conflict with live fields.
        let mut removals_changed = change.remove;
        if !change.removals_seen.is_empty() {
            let seen = &change.removals_seen;
            let kind = RegisterKind::Removals;
            let superseded = self.removals.supersede_siblings(&change, seen, kind, seen_seq);
            removals_changed |= !superseded.is_empty();
            self.unmark_siblings(superseded, None, &mut affected);
        }

        affected.sort_unstable();
        affected.dedup();
        let tracked = affected.iter().filter_map(|stamp| self.history.get(stamp));
        let evictable = tracked.filter_map(Evictable::from_tracked_change).collect();
        MergeEffects { evictable, removals_changed }
    }

    /// Makes `change` a sibling of each field that it writes, unless it is superseded there.
    fn add_to_field_registers(&mut self, change: &SignedChange) {
        for field in change.set.keys().chain(&change.unset) {
            let is_added = if is_terminal(&change.path, field) {
                change.set.contains_key(field)
                    && self.fields.get_or_insert_default(field).insert_terminal(change)
            } else {
                let register = self.fields.get_or_insert_default(field);
                register.insert_unless_superseded(change, RegisterKind::Field(field))
            };
            if is_added {
                self.mark_as_sibling(change.stamp(), Some(field));
            }
        }
    }

    /// Returns whether a change references others that have not arrived.
    pub(super) fn has_unresolved_references(&self) -> bool {
        self.has_unresolved
    }

    /// Returns whether a change references changes of `writer` that have not arrived.
    pub(super) fn has_unresolved_references_to(&self, writer: &Writer) -> bool {
        let mut registers = self.fields.values().chain([&*self.removals, &*self.tombstones]);
        self.has_unresolved
            && registers.any(|register| register.has_unresolved_references_to(writer))
    }

    /// Resolves the causal references that were waiting for missing changes. `seen_seq` returns the
    /// sequence number up to which all of a writer's changes have arrived.
    pub(super) fn resolve_references(&mut self, seen_seq: &dyn Fn(&Writer) -> u64) {
        if !mem::take(&mut self.has_unresolved) {
            return;
        }
        let fields = self.fields.iter_mut().map(|(_, register)| register);
        let removals = [&mut self.removals, &mut self.tombstones].into_iter();
        let removals = removals
            .filter(|register| register.has_unresolved_references())
            .map(|register| &mut **register);
        for register in fields.chain(removals) {
            register.resolve_references(seen_seq);
            self.has_unresolved |= register.has_unresolved_references();
        }
    }

    /// Recomputes the cached state of all fields.
    pub(super) fn refresh_all_fields(&mut self) {
        for field in Vec::from_iter(self.fields.keys().cloned()) {
            self.refresh_field(&field);
        }
    }

    /// Recomputes a field's cached size and conflict state.
    fn refresh_field(&mut self, field: &Field) {
        let Some(register) = self.fields.get(field) else { return };
        let has_conflict = self.field_conflict(field, register).is_some();
        let bytes =
            self.value_and_change(field).map_or(0, |(value, _)| field_json_bytes(field, value));
        let Some(register) = self.fields.get_mut(field) else { return };
        let old_bytes = mem::replace(&mut register.json_bytes, bytes);
        self.live_fields = self.live_fields + u32::from(bytes > 0) - u32::from(old_bytes > 0);
        self.live_json_bytes = self.live_json_bytes + bytes as usize - old_bytes as usize;
        if has_conflict {
            self.conflicted_fields.insert(field.clone(), ());
        } else {
            self.conflicted_fields.remove(field);
        }
    }

    /// Returns whether all values that `change` omits are already superseded. Otherwise the change
    /// must not be merged, because that would lose a live value.
    pub(super) fn supersedes_omitted_values(&self, change: &SignedChange) -> bool {
        change.omitted_fields().all(|field| self.field_has_seen(field, change))
    }

    fn field_has_seen(&self, field: &Field, change: &SignedChange) -> bool {
        let register = self.fields.get(field);
        register.is_some_and(|register| register.has_seen(change, RegisterKind::Field(field)))
    }

    /// Adds a change to the history. It counts as superseded until a register accepts it as a
    /// current value.
    fn add_to_history(&mut self, change: SignedChange) {
        self.has_trials |= change.trial.is_some();
        let stamp = change.stamp();
        let tracked = TrackedChange::new(change);
        self.sizes += tracked.sizes();
        self.history.insert(stamp, tracked);
        self.superseded.insert(stamp, ());
    }

    /// Records that a change became a sibling of `field`, or of a removal register if `field` is
    /// `None`.
    fn mark_as_sibling(&mut self, stamp: Stamp, field: Option<&Field>) {
        self.update_history_entry(stamp, |tracked| tracked.add_register_ref(field));
    }

    /// Records that these changes are no longer siblings of `field`, or of a removal register if
    /// `field` is `None`. Adds them to `affected`.
    fn unmark_siblings(
        &mut self,
        superseded: Vec<Stamp>,
        field: Option<&Field>,
        affected: &mut Vec<Stamp>,
    ) {
        for stamp in &superseded {
            self.update_history_entry(*stamp, |tracked| tracked.remove_register_ref(field));
        }
        affected.extend(superseded);
    }

    fn update_history_entry(&mut self, stamp: Stamp, update: impl FnOnce(&mut TrackedChange)) {
        let Some(tracked) = self.history.get_mut(&stamp) else { return };
        let was_superseded = tracked.is_superseded();
        self.sizes -= tracked.sizes();
        update(tracked);
        self.sizes += tracked.sizes();
        if was_superseded && !tracked.is_superseded() {
            self.tag = self.tag.wrapping_add(tracked.change.fingerprint());
            self.superseded.remove(&stamp);
        } else if !was_superseded && tracked.is_superseded() {
            self.tag = self.tag.wrapping_sub(tracked.change.fingerprint());
            self.superseded.insert(stamp, ());
        }
    }

    /// Returns the storage used by this document's changes.
    pub(super) fn sizes(&self) -> Sizes {
        self.sizes
    }

    /// Returns how many live bytes `change` would free, assuming that it supersedes all changes to
    /// the fields that it touches.
    pub(super) fn bytes_freed_by(&self, change: &Change) -> usize {
        let only_unset = change.unset.iter().filter(|field| !change.set.contains_key(*field));
        let mut overwritten: BTreeMap<Stamp, Vec<&Field>> = BTreeMap::new();
        for field in change.set.keys().chain(only_unset) {
            if !is_terminal(&change.path, field) {
                for sibling in self.siblings(field.as_str()) {
                    overwritten.entry(sibling.stamp()).or_default().push(field);
                }
            }
        }
        overwritten
            .iter()
            .filter_map(|(stamp, fields)| {
                Some(self.history.get(stamp)?.bytes_freed_by_overwriting(fields))
            })
            .sum()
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

    /// Returns whether a write to `fields` would resolve a conflict: a field has several siblings,
    /// or a removal conflicts with the live fields.
    pub(super) fn is_contested<'a>(&self, mut fields: impl Iterator<Item = &'a Field>) -> bool {
        (!self.removals.siblings().is_empty() && self.exists())
            || fields.any(|field| self.siblings(field.as_str()).count() > 1)
    }

    /// Evicts a fully superseded change. Returns `false` if there is no such change.
    pub(super) fn evict_change(&mut self, stamp: Stamp, dot: Dot) -> bool {
        let Some(tracked) = self.history.get(&stamp) else { return false };
        if tracked.change.dot != dot || !tracked.is_superseded() {
            return false;
        }
        self.sizes -= tracked.sizes();
        self.history.remove(&stamp);
        self.superseded.remove(&stamp);
        true
    }

    /// Drops the superseded values from a partly superseded change. Returns the abridged change if
    /// any value was dropped.
    pub(super) fn drop_superseded_values(
        &mut self,
        stamp: Stamp,
        dot: Dot,
    ) -> Option<SignedChange> {
        let tracked = self.history.get(&stamp)?;
        if tracked.change.dot != dot || !tracked.can_be_abridged() {
            return None;
        }
        let superseded = tracked.change.set.keys().filter(|field| !self.has_sibling(field, &dot));
        let abridged = tracked.change.without_values(&superseded.cloned().collect());
        self.update_history_entry(stamp, |tracked| tracked.replace_with_abridged(abridged.clone()));
        for field in abridged.touched_fields() {
            if let Some(register) = self.fields.get_mut(field) {
                register.replace_with_abridged(&abridged);
            }
        }
        if abridged.remove {
            self.removals.replace_with_abridged(&abridged);
            self.tombstones.replace_with_abridged(&abridged);
        }
        Some(abridged)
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
        let unexpired = visible.find(|change| !self.is_expired_trial(change));
        if unexpired.is_none() && self.has_seen_removals(latest) { Some(latest) } else { unexpired }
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

    /// Rebuilds the document without the change `dot`. `seen_seq` returns the sequence number up to
    /// which all of a writer's changes have arrived.
    pub(super) fn without_change(&self, dot: &Dot, seen_seq: &dyn Fn(&Writer) -> u64) -> Self {
        let mut document = Self::default();
        for change in self.changes().filter(|change| change.dot != *dot) {
            document.merge_without_refresh(change.clone(), &|_| 0);
        }
        document.resolve_references(seen_seq);
        document.refresh_all_fields();
        document.copy_trial_expiry(self);
        document
    }

    /// Returns all history that can be evicted.
    pub(super) fn evictable_history(&self) -> Vec<Evictable> {
        self.history.values().filter_map(Evictable::from_tracked_change).collect()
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
    /// that the write supersedes.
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
        match value {
            None => {
                siblings.is_empty() || (siblings.len() == 1 && self.unsets(&siblings[0], field))
            }
            Some(_) => siblings.len() == 1 && self.value(field.as_str()) == value,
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

    /// Returns the fields that have concurrent writes with different values.
    pub fn conflicts(&self) -> Vec<Conflict> {
        let registers =
            self.conflicted_fields.keys().filter_map(|field| self.fields.get_key_value(field));
        registers.filter_map(|(field, register)| self.field_conflict(field, register)).collect()
    }

    /// Returns whether any field has a conflict.
    pub(super) fn has_conflicts(&self) -> bool {
        !self.conflicted_fields.is_empty()
    }

    fn field_conflict(&self, field: &Field, register: &Register) -> Option<Conflict> {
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

    /// Returns a field whose value just after the given change can no longer be determined, because
    /// the value is omitted or a later change references an evicted one. Returns `None` if all
    /// values are known, or if no change has this stamp.
    pub fn forgotten_as_of(&self, stamp_text: &str) -> Option<&Field> {
        let (past, later) = self.split_history_at(self.find_by_stamp(stamp_text)?);
        self.unknown_fields(&past, &later).pop_first()
    }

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

    /// Returns the fields whose value after the `past` changes cannot be determined.
    fn unknown_fields<'d>(
        &self,
        past: &[&'d SignedChange],
        later: &[&'d SignedChange],
    ) -> BTreeSet<&'d Field> {
        let stored_dots: BTreeSet<Dot> = self.changes().map(|change| change.dot).collect();
        let mut unknown = BTreeSet::new();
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

    /// Reconstructs the field values just after the given change, for `revert`. Uses only the
    /// stored changes; see [`forgotten_as_of`](Self::forgotten_as_of). Returns `None` if no change
    /// has this stamp. `trials` selects how trials pending at that time are treated.
    pub fn as_of(&self, stamp_text: &str, trials: TrialMode) -> Option<BTreeMap<Field, Value>> {
        let until = self.find_by_stamp(stamp_text)?;
        let (past, _) = self.split_history_at(until);
        Some(replay(&past, trials.expiry_cutoff_ms(until.at.wall_ms())))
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

    /// Evicts superseded changes, oldest first, always keeping the newest `keep`. A change is
    /// evicted if `can_evict` allows it, and it is older than `before_ms` or the document's
    /// changes exceed `bytes_max`. Returns the evicted changes.
    pub(super) fn prune_history(
        &mut self,
        keep: usize,
        before_ms: u64,
        bytes_max: usize,
        can_evict: impl Fn(&Dot) -> bool,
    ) -> Vec<SignedChange> {
        let mut excess = self.superseded.len().saturating_sub(keep);
        let mut size = self.sizes.total();
        let mut evicted = Vec::new();
        for stamp in self.superseded.keys() {
            let Some(tracked) = self.history.get(stamp) else { continue };
            if excess == 0 || (stamp.at.wall_ms() >= before_ms && size <= bytes_max) {
                break;
            }
            if can_evict(&tracked.change.dot) {
                excess -= 1;
                size -= tracked.sizes().total();
                evicted.push(tracked.change.clone());
            }
        }
        evicted.retain(|change| self.evict_change(change.stamp(), change.dot));
        evicted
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

/// Returns the field values that `changes` alone produce, once the trials due at `cutoff_ms` expire.
fn replay(changes: &[&SignedChange], cutoff_ms: u64) -> BTreeMap<Field, Value> {
    let mut document = Document::default();
    for &change in changes {
        document.merge(change.clone(), &|_| u64::MAX);
    }
    document.end_trials(cutoff_ms);
    document.fields().map(|(field, value, _)| (field.clone(), value.clone())).collect()
}

/// Returns the JSON size of a field including its name. Documents are far smaller than 4 GB.
fn field_json_bytes(field: &Field, value: &Value) -> u32 {
    u32::try_from(field.as_str().len() + json_bytes(value)).unwrap_or(u32::MAX)
}
