//! Causal stability: trims causal contexts and collects tombstones once every member has stored the
//! changes.

use std::collections::BTreeMap;

use super::{Document, is_terminal};
use crate::change::{Change, SignedChange};
use crate::path::Field;
use crate::register::{Register, TrackedChange};
use crate::sizes::Role;
use crate::vector::{Dot, VersionVector};

impl Document {
    /// Shrinks the causal context that future writes must carry. `is_stable` returns whether every
    /// member has stored a change. A dot is dropped if every member has stored both that change and
    /// one that supersedes it.
    ///
    /// A write lists the changes that it supersedes, so that no member reports them as conflicts.
    /// That is unnecessary once all members know them to be superseded. The exception is a change
    /// that a member might still store for another field: it must stay listed, or that member would
    /// treat it as new after reloading from disk.
    pub(crate) fn trim_causal_context(&mut self, is_stable: &impl Fn(&Dot) -> bool) {
        if self.removals.has_empty_context()
            && self.tombstones.has_empty_context()
            && self.fields.values().all(Register::has_empty_context)
        {
            return;
        }

        // For each register, collect the dots that stable changes supersede.
        let mut superseded_writes: BTreeMap<&Field, VersionVector> = BTreeMap::new();
        let mut seen_removals = VersionVector::default();
        let mut replaced_removals = VersionVector::default();
        let stable = self.history.values().filter(|tracked| is_stable(&tracked.change.dot));
        for TrackedChange { change, .. } in stable {
            for (field, seen) in &change.based_on {
                add_dots(superseded_writes.entry(field).or_default(), seen);
            }
            add_dots(&mut seen_removals, &change.removals_seen);
            if change.remove {
                add_dots(&mut replaced_removals, change.replaced_removals());
            }
        }

        // Drop those that are stable themselves.
        let no_dots = VersionVector::default();
        for (field, register) in self.fields.iter_mut() {
            let superseded = superseded_writes.get(field).unwrap_or(&no_dots);
            register.trim_context(|dot| superseded.covers(dot) && is_stable(dot));
        }
        if !self.removals.has_empty_context() {
            self.removals.trim_context(|dot| seen_removals.covers(dot) && is_stable(dot));
        }
        if !self.tombstones.has_empty_context() {
            self.tombstones.trim_context(|dot| replaced_removals.covers(dot) && is_stable(dot));
        }

        // Put back the dots of changes that a member might still store for another field.
        for tracked in self.history.values() {
            let change = &tracked.change;
            let is_superseded_on_all_members = tracked.is_superseded()
                && change.touched_fields().all(|field| {
                    superseded_writes.get(field).is_some_and(|dots| dots.covers(&change.dot))
                });
            if is_superseded_on_all_members {
                continue;
            }
            for field in change.touched_fields().filter(|field| !is_terminal(&change.path, field)) {
                if let Some(register) = self.fields.get_mut(field) {
                    register.mark_superseded(&change.dot);
                }
            }
            if change.remove {
                self.removals.mark_superseded(&change.dot);
                self.tombstones.mark_superseded(&change.dot);
            }
        }
        self.fields.retain(|_, register| !register.is_empty());
    }

    /// Returns whether the change, or at least every value that it omits, is superseded.
    pub(crate) fn accepts_abridged(&self, change: &SignedChange) -> bool {
        let role = self.history.get(&change.stamp()).map(TrackedChange::storage_role);
        role == Some(Role::History) || self.supersedes_omitted_values(change)
    }

    /// Returns a view of the document's tombstones: changes that only delete a field or the
    /// document.
    pub(crate) fn tombstone_view(&self) -> TombstoneView<'_> {
        let mut touched: BTreeMap<&Field, usize> = BTreeMap::new();
        for tracked in self.history.values().filter(|tracked| !tracked.is_superseded()) {
            for field in tracked.change.touched_fields() {
                *touched.entry(field).or_default() += 1;
            }
        }
        TombstoneView { document: self, touched }
    }

    /// Drops a tombstone, together with the superseded changes that are not newer than it and that
    /// every member has stored (`is_stable`). Returns the dropped changes.
    pub(crate) fn drop_tombstone(
        &mut self,
        tombstone: &SignedChange,
        is_stable: &impl Fn(&Dot) -> bool,
    ) -> Vec<SignedChange> {
        let stamp = tombstone.stamp();
        if self.history.get(&stamp).is_none_or(|tracked| tracked.storage_role() == Role::Live) {
            return Vec::new();
        }
        for field in &tombstone.unset {
            let register = self.fields.get_mut(field);
            if register.is_some_and(|register| register.remove_sibling(&tombstone.dot)) {
                self.update_history_entry(stamp, |tracked| {
                    tracked.remove_register_ref(Some(field))
                });
            }
        }
        if self.tombstones.remove_sibling(&tombstone.dot) {
            self.update_history_entry(stamp, |tracked| tracked.remove_register_ref(None));
        }
        if self.removals.remove_sibling(&tombstone.dot) {
            self.update_history_entry(stamp, |tracked| tracked.remove_register_ref(None));
        }
        self.refresh_all_fields();

        let not_newer = self.history.values().take_while(|tracked| tracked.change.stamp() <= stamp);
        let superseded = not_newer.filter(|tracked| tracked.is_superseded());
        let mut dropped = Vec::from_iter(superseded.map(|tracked| tracked.change.clone()));
        // Evict the stable ones, and report only what was evicted.
        dropped.retain(|change| {
            is_stable(&change.dot) && self.evict_change(change.stamp(), change.dot)
        });
        dropped
    }

    /// Returns whether the document has no stored changes.
    pub(crate) fn is_empty(&self) -> bool {
        self.history.is_empty()
    }
}

/// The tombstones of one document, for deciding which can be collected.
pub(crate) struct TombstoneView<'d> {
    document: &'d Document,
    /// For each field, the number of changes to it that are not fully superseded.
    touched: BTreeMap<&'d Field, usize>,
}

impl<'d> TombstoneView<'d> {
    /// Returns the tombstones older than `before_ms`, oldest first. If the document still exists,
    /// the newest `keep` of its tombstones and superseded changes stay as history and are not
    /// returned.
    pub(crate) fn expired_tombstones(&self, keep: usize, before_ms: u64) -> Vec<&'d SignedChange> {
        let not_live =
            self.document.history.values().filter(|tracked| tracked.storage_role() != Role::Live);
        let not_live: Vec<&TrackedChange> = not_live.collect();
        let keep = if self.document.exists() { keep } else { 0 };
        let old = not_live[..not_live.len().saturating_sub(keep)].iter();
        let tombstones = old
            .filter(|tracked| tracked.storage_role() == Role::Tombstone)
            .map(|tracked| &tracked.change);
        tombstones.take_while(|change| change.at.wall_ms() < before_ms).collect()
    }

    /// Returns whether a tombstone can be garbage-collected. Every member must have stored it and
    /// the changes that it references (`is_stable`). Also, no stored change must conflict with it or
    /// become visible again without it.
    pub(crate) fn can_drop(
        &self,
        tombstone: &SignedChange,
        is_stable: &impl Fn(&Dot) -> bool,
    ) -> bool {
        if !is_stable(&tombstone.dot) || !tombstone.references().all(is_stable) {
            return false;
        }
        let document = self.document;
        let stamp = tombstone.stamp();
        match document.history.get(&stamp).map(TrackedChange::storage_role) {
            None | Some(Role::History) => return true,
            Some(Role::Live) => return false,
            Some(Role::Tombstone) => {}
        }

        // Another change to a field that the tombstone unsets would become visible again.
        let mut still_unset =
            tombstone.unset.iter().filter(|field| document.has_sibling(field, &tombstone.dot));
        let is_only_change = still_unset.all(|field| self.touched.get(field) == Some(&1));
        if !is_only_change {
            return false;
        }

        // Keep this tombstone if it references an earlier removal that no live change references.
        // Otherwise that removal would reappear as a conflict.
        let mut earlier_removals = self
            .changes_in_role(Role::Tombstone)
            .filter(|earlier| earlier.remove && tombstone.has_seen_removal(&earlier.dot));
        if earlier_removals.any(|removal| {
            !self.changes_in_role(Role::Live).any(|live| live.has_seen_removal(&removal.dot))
        }) {
            return false;
        }

        // A removal must stay while it hides, or conflicts with, a value.
        let mut with_values = self
            .changes_in_role(Role::Live)
            .filter(|change| !change.set.is_empty() || change.trial.is_some());
        !tombstone.remove || with_values.all(|change| change.has_seen_removal(&tombstone.dot))
    }

    fn changes_in_role(&self, role: Role) -> impl Iterator<Item = &Change> {
        let history = self.document.history.values();
        history
            .filter(move |tracked| tracked.storage_role() == role)
            .map(|tracked| &*tracked.change)
    }
}

fn add_dots(vector: &mut VersionVector, dots: &[Dot]) {
    for dot in dots {
        vector.raise(dot.writer, dot.seq);
    }
}
