//! Merges a change into a document's registers, and keeps the cached counters in step.

use std::collections::BTreeSet;
use std::mem;

use super::{Document, Evictable, field_json_bytes, is_terminal};
use crate::register::{RegisterKind, TrackedChange};
use crate::{Dot, Field, SignedChange, Stamp, Writer};

/// What merging one change did to a document.
pub(crate) struct MergeEffects {
    /// The changes that have become fully or partly evictable.
    pub(crate) evictable: Vec<Evictable>,
    /// Whether the set of removals changed, which can affect every field.
    removals_changed: bool,
}

impl Document {
    /// Merges a new change. Returns the changes that have become fully or partly evictable,
    /// including the new one if it arrives already superseded.
    ///
    /// `seen_seq` returns the sequence number up to which all of a writer's changes have arrived.
    pub(crate) fn merge(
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
    pub(crate) fn merge_without_refresh(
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

    pub(super) fn update_history_entry(
        &mut self,
        stamp: Stamp,
        update: impl FnOnce(&mut TrackedChange),
    ) {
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

    /// Recomputes the cached state of all fields.
    pub(crate) fn refresh_all_fields(&mut self) {
        for field in Vec::from_iter(self.fields.keys().cloned()) {
            self.refresh_field(&field);
        }
    }

    /// Recomputes a field's cached size and conflict state.
    pub(super) fn refresh_field(&mut self, field: &Field) {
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

    /// Returns whether a change references others that have not arrived.
    pub(crate) fn has_unresolved_references(&self) -> bool {
        self.has_unresolved
    }

    /// Returns whether a change references changes of `writer` that have not arrived.
    pub(crate) fn has_unresolved_references_to(&self, writer: &Writer) -> bool {
        let mut registers = self.fields.values().chain([&*self.removals, &*self.tombstones]);
        self.has_unresolved
            && registers.any(|register| register.has_unresolved_references_to(writer))
    }

    /// Resolves the causal references that were waiting for missing changes. `seen_seq` returns the
    /// sequence number up to which all of a writer's changes have arrived.
    pub(crate) fn resolve_references(&mut self, seen_seq: &dyn Fn(&Writer) -> u64) {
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

    /// Rebuilds the document without the change `dot`. `seen_seq` returns the sequence number up to
    /// which all of a writer's changes have arrived.
    pub(crate) fn without_change(&self, dot: &Dot, seen_seq: &dyn Fn(&Writer) -> u64) -> Self {
        let mut document = Self::default();
        // Merge as if nothing had arrived yet, and resolve all references at the end.
        for change in self.changes().filter(|change| change.dot != *dot) {
            document.merge_without_refresh(change.clone(), &|_| 0);
        }
        document.resolve_references(seen_seq);
        document.refresh_all_fields();
        document.copy_trial_expiry(self);
        document
    }
}
