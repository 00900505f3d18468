//! Causal stability: trims causal contexts and collects tombstones once every member has stored the
//! changes.

use std::collections::BTreeMap;

use super::{Document, Law, law};
use crate::change::{Change, SignedChange};
use crate::path::Field;
use crate::register::{Kept, Register};
use crate::sizes::Role;
use crate::vector::{Dot, Vector};

impl Document {
    /// Trims the causal context of future writes, by dropping the dots that `held` covers and that
    /// a covered change has superseded.
    ///
    /// A write references what its writer saw, so that no member shows a superseded change as a
    /// sibling. Every member has the covered changes or their successors, and so already treats
    /// everything that they reference as superseded. The exception is a change that some member may
    /// still store for another field: it must stay referenced, or a node would treat it as new
    /// after reloading from disk.
    pub(crate) fn settle(&mut self, held: &impl Fn(&Dot) -> bool) {
        let rare = [&self.removals, &self.tombs].map(|register| register.has_seen_nothing());
        if rare == [true; 2] && self.fields.values().all(Register::has_seen_nothing) {
            return;
        }
        let mut fields: BTreeMap<&Field, Vector> = BTreeMap::new();
        let (mut removals, mut tombs) = (Vector::default(), Vector::default());
        let covered = self.history.values().filter(|kept| held(&kept.change.dot));
        for change in covered.map(|kept| &*kept.change) {
            for (field, seen) in &change.based_on {
                note(fields.entry(field).or_default(), seen);
            }
            note(&mut removals, &change.removals_seen);
            if change.remove {
                note(&mut tombs, change.takes_over.as_ref().unwrap_or(&change.removals_seen));
            }
        }
        let nothing = Vector::default();
        for (field, register) in self.fields.iter_mut() {
            let superseded = fields.get(field).unwrap_or(&nothing);
            register.forget_seen(|dot| superseded.covers(dot) && held(dot));
        }
        if !self.removals.has_seen_nothing() {
            self.removals.forget_seen(|dot| removals.covers(dot) && held(dot));
        }
        if !self.tombs.has_seen_nothing() {
            self.tombs.forget_seen(|dot| tombs.covers(dot) && held(dot));
        }
        for kept in self.history.values() {
            let change = &kept.change;
            let is_superseded = |field| fields.get(field).is_some_and(|s| s.covers(&change.dot));
            if kept.role() == Role::History && change.touched().all(is_superseded) {
                continue;
            }
            for field in change.touched().filter(|field| law(&change.path, field) != Law::Terminal)
            {
                if let Some(register) = self.fields.get_mut(field) {
                    register.note_seen(&change.dot);
                }
            }
            if change.remove {
                self.removals.note_seen(&change.dot);
                self.tombs.note_seen(&change.dot);
            }
        }
        self.fields.retain(|_, register| !register.is_empty());
    }

    /// Returns whether the change, or at least every value that it omits, is superseded.
    pub(crate) fn can_do_without(&self, change: &SignedChange) -> bool {
        let role = self.history.get(&change.stamp()).map(Kept::role);
        role == Some(Role::History) || self.has_superseded_what_is_left_out_of(change)
    }

    /// Returns a view of the document's tombstones: changes that only delete a field or the
    /// document.
    pub(crate) fn markers(&self) -> Markers<'_> {
        let mut touched: BTreeMap<&Field, usize> = BTreeMap::new();
        for kept in self.history.values().filter(|kept| kept.role() != Role::History) {
            kept.change.touched().for_each(|field| *touched.entry(field).or_default() += 1);
        }
        Markers { document: self, touched }
    }

    /// Drops a tombstone, along with the superseded changes that are not newer and that `held`
    /// covers. Returns the dropped changes.
    pub(crate) fn forget_marker(
        &mut self,
        marker: &SignedChange,
        held: &impl Fn(&Dot) -> bool,
    ) -> Vec<SignedChange> {
        let stamp = marker.stamp();
        if self.history.get(&stamp).is_none_or(|kept| kept.role() == Role::Live) {
            return Vec::new();
        }
        for field in &marker.unset {
            let register = self.fields.get_mut(field);
            if register.is_some_and(|register| register.take_out(&marker.dot)) {
                self.adjust(stamp, |kept| kept.let_go(Some(field)));
            }
        }
        for removals in [false, true] {
            let register = if removals { &mut self.removals } else { &mut self.tombs };
            if register.take_out(&marker.dot) {
                self.adjust(stamp, |kept| kept.let_go(None));
            }
        }
        self.look_at_all();
        let until = self.history.iter().take_while(|(other, _)| **other <= stamp);
        let until = until.filter(|(_, kept)| kept.role() == Role::History);
        let mut forgotten: Vec<SignedChange> = until.map(|(_, kept)| kept.change.clone()).collect();
        forgotten.retain(|change| held(&change.dot) && self.forget(change.stamp(), change.dot));
        forgotten
    }

    /// Returns whether the document has no stored changes.
    pub(crate) fn is_empty(&self) -> bool {
        self.history.is_empty()
    }
}

/// The tombstones of one document, for deciding which can be collected.
pub(crate) struct Markers<'d> {
    document: &'d Document,
    /// For each field, the number of changes to it that are not fully superseded.
    touched: BTreeMap<&'d Field, usize>,
}

impl<'d> Markers<'d> {
    /// Returns the tombstones older than `before_ms`, oldest first. If the document still exists,
    /// its newest `keep` non-live changes are retained as history and excluded.
    pub(crate) fn old(&self, keep: usize, before_ms: u64) -> Vec<&'d SignedChange> {
        let silent = self.document.history.values().filter(|kept| kept.role() != Role::Live);
        let silent: Vec<&Kept> = silent.collect();
        let keep = if self.document.exists() { keep } else { 0 };
        let old = silent[..silent.len().saturating_sub(keep)].iter();
        let markers = old.filter(|kept| kept.role() == Role::Marker).map(|kept| &kept.change);
        markers.take_while(|change| change.at.wall_ms() < before_ms).collect()
    }

    /// Returns whether a tombstone can be dropped. Every member must have it and everything that it
    /// references (`held`), and no stored change may conflict with it or reappear without it.
    pub(crate) fn can_go(&self, marker: &SignedChange, held: &impl Fn(&Dot) -> bool) -> bool {
        if !held(&marker.dot) || !marker.names().all(held) {
            return false;
        }
        let (document, stamp) = (self.document, marker.stamp());
        match document.history.get(&stamp).map(Kept::role) {
            None | Some(Role::History) => return true,
            Some(Role::Live) => return false,
            Some(Role::Marker) => {}
        }
        let stands = |field: &&Field| {
            let register = document.fields.get(*field);
            register.is_some_and(|register| register.holds(&marker.dot))
        };
        let is_alone = |field: &Field| self.touched.get(field) == Some(&1);
        if !marker.unset.iter().filter(stands).all(is_alone) {
            return false;
        }
        // A removal that stays must still be referenced by some change that has seen it.
        let of_role = |role| document.history.values().filter(move |kept| kept.role() == role);
        let live = || of_role(Role::Live).map(|kept| &*kept.change);
        let others = of_role(Role::Marker).map(|kept| &*kept.change);
        let mut needed = others.filter(|other| other.remove && knew(marker, &other.dot));
        if needed.any(|other| !live().any(|change| knew(change, &other.dot))) {
            return false;
        }
        let gives = |change: &Change| !change.set.is_empty() || change.trial.is_some();
        !marker.remove || live().all(|change| !gives(change) || knew(change, &marker.dot))
    }
}

/// Returns whether `change` has seen the given removal.
fn knew(change: &Change, removal: &Dot) -> bool {
    change.removals_seen.iter().any(|seen| seen.stands_for(removal))
}

fn note(vector: &mut Vector, dots: &[Dot]) {
    for dot in dots {
        vector.raise(dot.writer, dot.seq);
    }
}
