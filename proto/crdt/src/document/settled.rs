//! What a document need not name or keep any more once every member holds it.

use std::collections::BTreeMap;

use super::{Document, Law, law};
use crate::change::{Change, SignedChange};
use crate::path::Field;
use crate::register::{Kept, Register};
use crate::sizes::Role;
use crate::vector::{Dot, Vector};

impl Document {
    /// Lets later writes name less: not what `held` covers and a covered change had superseded.
    ///
    /// A write names what its writer saw, so that no member shows a superseded change beside it. Every
    /// member holds the covered changes, or changes that superseded them in turn, and so has
    /// superseded all that they name. Only a change must still be named that some member may keep for
    /// the sake of another field: a node that reads its disk again would take it for a new one.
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

    /// Whether other changes have superseded all values that a change leaves out, or the change
    /// itself.
    pub(crate) fn can_do_without(&self, change: &SignedChange) -> bool {
        let role = self.history.get(&change.stamp()).map(Kept::role);
        role == Some(Role::History) || self.has_superseded_what_is_left_out_of(change)
    }

    /// The changes that only say that something is gone, and which of them can be forgotten.
    pub(crate) fn markers(&self) -> Markers<'_> {
        let mut touched: BTreeMap<&Field, usize> = BTreeMap::new();
        for kept in self.history.values().filter(|kept| kept.role() != Role::History) {
            kept.change.touched().for_each(|field| *touched.entry(field).or_default() += 1);
        }
        Markers { document: self, touched }
    }

    /// Forgets a change that only says that something is gone, with what it had superseded: the
    /// superseded changes that are not later and that `held` covers. Answers with the forgotten
    /// changes.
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

    /// Whether no change is kept.
    pub(crate) fn is_empty(&self) -> bool {
        self.history.is_empty()
    }
}

/// The changes of one document that only say that something is gone.
pub(crate) struct Markers<'d> {
    document: &'d Document,
    /// How many changes that are not wholly superseded touched each field.
    touched: BTreeMap<&'d Field, usize>,
}

impl<'d> Markers<'d> {
    /// Those from before `before_ms`, earliest first. Of a document that still shows something, the
    /// `keep` latest changes that show nothing are left out, as its history is kept.
    pub(crate) fn old(&self, keep: usize, before_ms: u64) -> Vec<&'d SignedChange> {
        let silent = self.document.history.values().filter(|kept| kept.role() != Role::Live);
        let silent: Vec<&Kept> = silent.collect();
        let keep = if self.document.exists() { keep } else { 0 };
        let old = silent[..silent.len().saturating_sub(keep)].iter();
        let markers = old.filter(|kept| kept.role() == Role::Marker).map(|kept| &kept.change);
        markers.take_while(|change| change.at.wall_ms() < before_ms).collect()
    }

    /// Whether nothing needs this change. That is so where every member holds it and all that it
    /// names (`held`), and where no change is kept here that would show again without it, or that is
    /// in conflict with it.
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
        // A removal that stays must still be named by a change that had seen it.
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

/// Whether a change was made with knowledge of a removal.
fn knew(change: &Change, removal: &Dot) -> bool {
    change.removals_seen.iter().any(|seen| seen.stands_for(removal))
}

fn note(vector: &mut Vector, dots: &[Dot]) {
    for dot in dots {
        vector.raise(dot.writer, dot.seq);
    }
}
