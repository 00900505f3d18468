//! A slow reference model of the CRDT's semantics, which compares every change with every other.
//!
//! A change to a field is *live* if no other change of that field, and no removal of the document,
//! was made with knowledge of it. The field's value is that of the latest live change, unless a
//! removal unknown to its writer is later still. Every other live change with a different value is
//! a conflict. Knowledge is transitive: a writer that knew a change of the field also knew what
//! that change's writer knew, even if the intermediate change is lost.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Document, Dot, Field, Path, Stamp};
use serde_json::Value;

use super::ledger::{Entry, Ledger};

/// One side of a conflict: its stamp (time and writer) and its value, or `None` for a deletion.
type Side = (Stamp, Option<Value>);

/// The user-visible state of one document.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct VisibleDocument {
    /// The visible fields, each with the stamp of the change that set it.
    pub fields: BTreeMap<Field, (Stamp, Value)>,
    /// The conflicts: the winner and the losers, latest first.
    pub conflicts: BTreeMap<Field, (Side, Vec<Side>)>,
}

impl VisibleDocument {
    /// Extracts the visible state from a replica's document.
    pub fn from_document(document: &Document) -> Self {
        let fields = document.fields().map(|(f, v, c)| (f.clone(), (c.stamp(), v.clone())));
        let conflicts = document.conflicts().into_iter().map(|conflict| {
            let side =
                |side: &peerage_crdt::ConflictSide| (side.change.stamp(), side.value.clone());
            let losers = conflict.losers.iter().map(side).collect();
            (conflict.field, (side(&conflict.winner), losers))
        });
        Self { fields: fields.collect(), conflicts: conflicts.collect() }
    }

    /// Computes the expected state of the document at `path` from the given set of changes, using
    /// the reference model instead of a replica.
    pub fn from_reference_model(ledger: &Ledger, known_dots: &BTreeSet<Dot>, path: &Path) -> Self {
        let written = ledger.entries().filter(|(_, entry)| entry.change.path == *path);
        let written: BTreeMap<Dot, &Entry> = written.map(|(dot, entry)| (*dot, entry)).collect();
        let changes = written.iter().filter(|(dot, _)| known_dots.contains(dot));
        let changes: Vec<&Entry> = changes.map(|(_, entry)| *entry).collect();
        let fields: BTreeSet<&Field> =
            changes.iter().flat_map(|e| e.change.set.keys().chain(&e.change.unset)).collect();
        let mut visible = Self::default();
        for field in fields {
            if path.is_reserved()
                && ["removed", "revoked", "admitted", "again"].contains(&field.as_str())
            {
                let setters = changes.iter().filter(|e| e.change.set.contains_key(field));
                if let Some(first) = setters.min_by_key(|e| e.change.stamp()) {
                    let value = first.change.set[field].clone();
                    visible.fields.insert(field.clone(), (first.change.stamp(), value));
                }
            } else {
                visible.resolve_field(field, &changes, &written);
            }
        }
        visible
    }

    fn resolve_field(
        &mut self,
        field: &Field,
        changes: &[&Entry],
        written: &BTreeMap<Dot, &Entry>,
    ) {
        let touches =
            |e: &Entry| e.change.set.contains_key(field) || e.change.unset.contains(field);
        let of_field = |e: &Entry| touches(e) || e.change.remove;
        let knows_of_field =
            |o: &Entry, dot| of_field(o) && causally_follows(o, dot, written, &of_field);
        let side = |e: &Entry| (e.change.stamp(), e.change.set.get(field).cloned());
        let removal = |e: &Entry| (e.change.stamp(), None);

        let live = changes
            .iter()
            .filter(|e| touches(e))
            .filter(|e| !changes.iter().any(|o| knows_of_field(o, &e.change.dot)));
        let last = live.clone().max_by_key(|e| e.change.stamp());
        let mut live: Vec<Side> = live.map(|e| side(e)).collect();
        live.sort_by_key(|(stamp, _)| std::cmp::Reverse(*stamp));
        let (Some(latest), Some(last)) = (live.first().cloned(), last) else { return };

        let removals = changes.iter().filter(|e| e.change.remove);
        let unknown =
            removals.clone().filter(|r| !causally_follows(last, &r.change.dot, written, &|_| true));
        let last_removal = unknown.map(|e| removal(e)).max_by_key(|(stamp, _)| *stamp);
        let unheeded = removals
            .filter(|r| {
                !changes.iter().any(|o| causally_follows(o, &r.change.dot, written, &|_| true))
            })
            .map(|e| removal(e));

        let (winner, losers) = match last_removal {
            Some(last) if last.0 > latest.0 => (last, live),
            _ => {
                let mut unheeded: Vec<Side> = unheeded.collect();
                unheeded.sort_by_key(|(stamp, _)| std::cmp::Reverse(*stamp));
                (latest, live.into_iter().skip(1).chain(unheeded).collect())
            }
        };
        if let (stamp, Some(value)) = &winner {
            self.fields.insert(field.clone(), (*stamp, value.clone()));
        }
        let losers: Vec<Side> = losers.into_iter().filter(|l| l.1 != winner.1).collect();
        if !losers.is_empty() {
            self.conflicts.insert(field.clone(), (winner, losers));
        }
    }
}

/// Returns whether `change` causally follows `dot`, either directly or through a chain of changes
/// that all satisfy the predicate.
fn causally_follows(
    change: &Entry,
    dot: &Dot,
    written: &BTreeMap<Dot, &Entry>,
    is_intermediate: &impl Fn(&Entry) -> bool,
) -> bool {
    let (mut stack, mut reached) = (vec![change], BTreeSet::new());
    while let Some(next) = stack.pop() {
        if next.knew.contains(dot) {
            return true;
        }
        let between = next.knew.iter().filter(|between| reached.insert(**between));
        stack.extend(
            between.filter_map(|between| written.get(between)).filter(|e| is_intermediate(e)),
        );
    }
    false
}
