//! The audit log of a node: every change that it signed, whichever actor the change names, and the
//! edits that revert them.
//!
//! A change's time is chosen by its writer. A compromised host can backdate changes, but not to
//! before what they replace. So a change is treated as no older than any change that its writer had
//! seen or written before.

use std::collections::{BTreeMap, BTreeSet};

use peerage_types::id::NodeId;

use super::change::{QUOTED_FIELD, SignedChange};
use super::commit::{COMMIT_BYTES_MAX, COMMIT_CHANGES_MAX};
use super::document::UndoPlan;
use super::path::Path;
use super::vector::{Dot, Writer};
use super::write::Edit;
use super::{FIELDS_MAX, Replica};

/// Approximate size of a change, excluding its fields.
const CHANGE_OVERHEAD_BYTES: usize = 1024;

/// The set of changes that a node has signed since a given time.
#[derive(Debug, Clone)]
pub struct AuditScope {
    node: NodeId,
    /// For each incarnation of the node, the first sequence number in scope.
    from: BTreeMap<Writer, u64>,
    /// Changes that precede the range in `from` but are dated in the future. They are in scope
    /// individually, because a false timestamp says nothing about when later changes were made.
    future_dated: BTreeSet<Dot>,
    /// Additional signers. Every change that one of these nodes signed is in scope, regardless of
    /// its time.
    others: BTreeSet<NodeId>,
}

impl AuditScope {
    /// Selects the changes that `node` has signed since `since_ms`. Both times are in milliseconds
    /// since the Unix epoch.
    pub fn of(replica: &Replica, node: NodeId, since_ms: u64, now_ms: u64) -> Self {
        let mut scope = Self {
            node,
            from: BTreeMap::new(),
            future_dated: BTreeSet::new(),
            others: BTreeSet::new(),
        };
        for change in replica.signed_by(node) {
            let Dot { writer, seq } = change.dot;
            if scope.from.contains_key(&writer) {
                continue;
            }
            let references = change.based_on.values().flatten().chain(&change.removals_seen);
            let seen_times = references.filter_map(|dot| replica.change(dot)).map(|seen| seen.at);
            let mut times = seen_times.chain([change.at]).map(|at| at.wall_ms());
            if times.any(|at_ms| (since_ms..=now_ms).contains(&at_ms)) {
                scope.from.insert(writer, seq);
            } else if change.at.wall_ms() > now_ms {
                scope.future_dated.insert(change.dot);
            }
        }
        scope
    }

    /// Adds every change that these other nodes have signed, at any time.
    #[must_use]
    pub fn with_signers(self, mut others: BTreeSet<NodeId>) -> Self {
        others.remove(&self.node);
        Self { others, ..self }
    }

    /// Returns whether the change with this dot is in scope.
    pub fn contains(&self, dot: &Dot) -> bool {
        self.from.get(&dot.writer).is_some_and(|from| dot.seq >= *from)
            || self.future_dated.contains(dot)
            || self.others.contains(&dot.writer.node)
    }

    /// Returns the stored changes in scope, for both settings and system records. Changes that
    /// exist only as copies embedded in equivocation evidence are included regardless of their
    /// time.
    pub fn changes<'r>(&self, replica: &'r Replica) -> impl Iterator<Item = &'r SignedChange> {
        let signers = self.others.iter().chain([&self.node]);
        let signed = signers
            .flat_map(|signer| replica.signed_by(*signer))
            .filter(|change| self.contains(&change.dot));
        let quoting =
            replica.documents("@member/").flat_map(|(_, record)| record.siblings(QUOTED_FIELD));
        let quoted = quoting.filter_map(SignedChange::quoted_change).filter(|change| {
            let signer = change.dot.writer.node;
            (signer == self.node || self.others.contains(&signer))
                && !replica.change(&change.dot).is_some_and(|kept| kept.is_same_change(change))
        });
        // Several nodes may have quoted the same change.
        let quoted_by_hash = BTreeMap::from_iter(quoted.map(|change| (change.hash(), change)));
        signed.chain(quoted_by_hash.into_values())
    }

    /// Returns an undo plan for each settings document that the changes in scope touched. If
    /// `below` is set, only documents at or below that path are included.
    pub fn undo_plans<'r>(
        &self,
        replica: &'r Replica,
        below: Option<&Path>,
    ) -> impl Iterator<Item = (&'r Path, UndoPlan)> {
        let paths = self.changes(replica).map(|change| &change.path);
        let settings = paths.filter(|path| !path.is_reserved());
        let paths: BTreeSet<&Path> =
            settings.filter(|path| below.is_none_or(|below| path.is_at_or_below(below))).collect();
        paths.into_iter().filter_map(|path| {
            let plan = replica.document(path)?.undo_plan(|dot| self.contains(dot));
            (plan != UndoPlan::default()).then_some((path, plan))
        })
    }

    /// Returns as many undo edits as fit in one commit, reserving space for `reserved_changes` more changes.
    /// Once these are written, the next call returns the rest.
    pub fn undo_edits(
        &self,
        replica: &Replica,
        below: Option<&Path>,
        reserved_changes: usize,
    ) -> Vec<(Path, Edit)> {
        let plans = self.undo_plans(replica, below);
        let edits = plans.filter_map(|(path, plan)| Some((path.clone(), plan.into_edit()?)));
        take_one_commit(edits, reserved_changes)
    }
}

/// Takes as many of `edits` as fit in one commit, reserving space for `reserved_changes` more changes.
pub fn take_one_commit(
    edits: impl Iterator<Item = (Path, Edit)>,
    reserved_changes: usize,
) -> Vec<(Path, Edit)> {
    let mut bytes = 0;
    let mut commit = Vec::new();
    for (path, edit) in edits.take(COMMIT_CHANGES_MAX.saturating_sub(reserved_changes)) {
        let values = edit.set.values().map(|value| value.to_string().len());
        bytes += CHANGE_OVERHEAD_BYTES + values.sum::<usize>();
        if bytes > COMMIT_BYTES_MAX / 2 {
            break;
        }
        commit.push((path, edit));
    }
    commit
}

impl UndoPlan {
    /// Converts the plan into an edit of at most [`FIELDS_MAX`] fields. Returns `None` if there is
    /// nothing to undo.
    fn into_edit(self) -> Option<Edit> {
        let set: BTreeMap<_, _> = self.set.into_iter().take(FIELDS_MAX).collect();
        let unset: BTreeSet<_> = self.unset.into_iter().take(FIELDS_MAX - set.len()).collect();
        let is_empty = set.is_empty() && unset.is_empty();
        (!is_empty).then(|| Edit { set, unset, ..Edit::default() })
    }
}

impl Replica {
    /// Returns the nodes that signed the stored changes.
    pub fn signers(&self) -> impl Iterator<Item = NodeId> {
        self.by_node.keys().copied()
    }

    /// Returns the stored changes of a node, grouped by incarnation and in sequence order.
    pub fn signed_by(&self, node: NodeId) -> impl Iterator<Item = &SignedChange> {
        let first = Writer { node, incarnation: 0 };
        let last = Writer { node, incarnation: u64::MAX };
        let logged = self.log.range(first..=last).flat_map(|(_, log)| log.values());
        let dots = Dot { writer: first, seq: 0 }..=Dot { writer: last, seq: u64::MAX };
        logged.chain(self.stable.range(dots).map(|(_, change)| change))
    }
}

#[cfg(test)]
mod tests {
    use peerage_types::time::Hlc;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::laws::{
        arbitrary_steps, new_replica, node_key, run_steps, set_field_edit, test_actor, test_field,
        test_path, time_at_ms,
    };
    use crate::{Change, Document, Field};

    /// The time, in milliseconds, at which the tests revert changes. It is early enough that no
    /// history has expired.
    const LATER_MS: u64 = 2_100_000_000;

    /// Returns the live fields of the test document.
    fn live_fields(replica: &Replica) -> BTreeMap<Field, Value> {
        let fields = replica.document(&test_path()).into_iter().flat_map(Document::fields);
        fields.map(|(field, value, _)| (field.clone(), value.clone())).collect()
    }

    /// Writes to the test document and returns the time for the next write.
    fn write_test_document(replica: &mut Replica, edit: Edit, at_ms: u64) -> u64 {
        let _ = replica.write(&test_path(), edit, test_actor(), 1, time_at_ms(at_ms));
        at_ms + 1
    }

    /// Merges all changes that `from` stores.
    fn merge_from(to: &mut Replica, from: &Replica) {
        for node in 0..4 {
            for change in from.signed_by(node_key(node).node_id()) {
                let _ = to.merge(change.clone(), false, time_at_ms(LATER_MS));
            }
        }
    }

    /// Reverts the writes of `node` in one commit on `replica`. Returns the fields that cannot be
    /// restored.
    fn revert_node(replica: &mut Replica, node: u8, since_ms: u64) -> BTreeSet<Field> {
        let scope = AuditScope::of(replica, node_key(node).node_id(), since_ms, LATER_MS);
        let lost = scope.undo_plans(replica, None).flat_map(|(_, plan)| plan.lost).collect();
        let edits = scope.undo_edits(replica, None, 0);
        if !edits.is_empty() {
            let _ = replica.write_all(edits, test_actor(), 9, time_at_ms(LATER_MS)).unwrap();
        }
        lost
    }

    proptest! {
        /// Reverting one node's writes preserves the other nodes' values, for any writers, order
        /// and causal history.
        #[test]
        fn revert_keeps_and_restores_other_nodes_values(steps in arbitrary_steps(), node in 0u8..3) {
            let mut auditor = new_replica(3);
            for change in run_steps(&steps) {
                let _ = auditor.merge(change, false, time_at_ms(LATER_MS));
            }
            let id = node_key(node).node_id();
            let of_others: BTreeMap<Field, Value> = auditor
                .document(&test_path())
                .into_iter()
                .flat_map(Document::fields)
                .filter(|(_, _, change)| change.dot.writer.node != id)
                .map(|(field, value, _)| (field.clone(), value.clone()))
                .collect();
            let written_by_others: Vec<SignedChange> =
                run_steps(&steps).into_iter().filter(|c| c.dot.writer.node != id).collect();
            let lost = revert_node(&mut auditor, node, 0);
            prop_assert!(lost.is_empty(), "{lost:?}");
            let after = live_fields(&auditor);
            for (field, value) in &of_others {
                prop_assert_eq!(after.get(field), Some(value));
            }
            for (field, value) in &after {
                let is_theirs = written_by_others.iter().any(|c| c.set.get(field) == Some(value));
                prop_assert!(is_theirs, "{field} = {value}");
            }
            let actions = AuditScope::of(&auditor, id, 0, LATER_MS);
            prop_assert!(actions.undo_edits(&auditor, None, 0).is_empty(), "a second time finds nothing");
        }

        /// The compromised node has seen every change and makes arbitrary writes.
        #[test]
        fn revert_restores_state_before_compromise(
            before in arbitrary_steps(),
            actions in prop::collection::vec((0u8..4, 0u8..3, 0u8..4), 1..20),
        ) {
            let mut compromised = new_replica(0);
            let mut at_ms = 2_000_000_000;
            for change in run_steps(&before) {
                let _ = compromised.merge(change, false, time_at_ms(at_ms));
            }
            let was = live_fields(&compromised);
            let since_ms = at_ms;
            for (what, f, value) in actions {
                let edit = match what {
                    0 => Edit { remove: true, ..Edit::default() },
                    1 => Edit { unset: [test_field(f)].into(), ..Edit::default() },
                    _ => set_field_edit(f, 100 + value),
                };
                at_ms = write_test_document(&mut compromised, edit, at_ms);
            }
            let mut auditor = new_replica(3);
            merge_from(&mut auditor, &compromised);
            let lost = revert_node(&mut auditor, 0, since_ms);
            prop_assert!(lost.is_empty(), "{lost:?}");
            prop_assert_eq!(live_fields(&auditor), was);
        }
    }

    #[test]
    fn revert_reports_evicted_values_as_lost() {
        let mut honest = new_replica(0);
        let mut compromised = new_replica(1);
        write_test_document(&mut honest, set_field_edit(0, 1), 1_000);
        merge_from(&mut compromised, &honest);
        write_test_document(&mut compromised, set_field_edit(0, 66), 2_000);
        write_test_document(&mut compromised, set_field_edit(1, 67), 2_001);
        // The first value is superseded, so it is the only history to evict.
        let outputs = compromised.compact();
        compromised.committed(&outputs.commit);
        let mut auditor = new_replica(3);
        merge_from(&mut auditor, &compromised);
        assert_eq!(revert_node(&mut auditor, 1, 0), [test_field(0)].into());
        assert_eq!(live_fields(&auditor), [(test_field(0), json!(66))].into());
    }

    /// A compromised host backdates its changes. They still count as no older than the changes that
    /// they supersede.
    #[test]
    fn backdated_change_is_bounded_by_causality() {
        let mut honest = new_replica(0);
        let mut compromised = new_replica(1);
        write_test_document(&mut honest, set_field_edit(0, 1), 5_000);
        merge_from(&mut compromised, &honest);
        write_test_document(&mut compromised, set_field_edit(0, 66), 7_000);
        write_test_document(&mut compromised, set_field_edit(1, 67), 7_001);
        for (change, at_ms) in compromised.signed_by(node_key(1).node_id()).zip(10..) {
            let backdated = Change { at: Hlc::at(at_ms), ..Change::clone(change) };
            let _ = honest.merge(
                SignedChange::sign(backdated, &node_key(1)),
                false,
                time_at_ms(LATER_MS),
            );
        }
        let since = |ms| AuditScope::of(&honest, node_key(1).node_id(), ms, LATER_MS);
        assert_eq!(since(5_000).changes(&honest).count(), 2);
        assert_eq!(since(6_000).changes(&honest).count(), 0);
    }
}
