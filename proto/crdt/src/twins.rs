//! Twins: two different changes to which their writer gave one number. No unaltered agent does so. All nodes
//! keep the same one of them, whichever they met first. What the other one said of members stays in force, and the
//! proof against the writer reaches all nodes (see `change/testimony.rs`).

use std::collections::BTreeMap;

use peerage_types::id::NodeId;
use peerage_types::time::Now;
use serde_json::Value;

use super::change::{ChangeHash, QUOTED, TWICE};
use super::document::is_terminal;
use super::{Dot, Edit, Outputs, Path, Replica, SignedChange, Writer, known};

impl Replica {
    /// The hash of a change, if it is kept, or what is left of it.
    pub(super) fn hash_of(&self, dot: &Dot) -> Option<ChangeHash> {
        let tally = || self.tallies.get(&dot.writer).filter(|tally| tally.dot == *dot);
        self.change(dot).map(|change| change.hash()).or_else(|| Some(tally()?.hash()))
    }

    /// Notes where a change does not fit those of its writer that are beside it: then the writer gave one
    /// number to two changes, and other nodes hold the other one. Also notes where it proves that of a member.
    pub(super) fn look_beside(&mut self, change: &SignedChange) {
        if let Some((proof, _)) = change.twins() {
            self.twice.entry(proof.dot.writer.node).or_insert(proof.dot.seq);
        }
        let Dot { writer, seq } = change.dot;
        let before = self.hash_of(&Dot { writer, seq: seq.saturating_sub(1) });
        let next = self.change(&Dot { writer, seq: seq + 1 });
        if before.is_some_and(|before| change.before != Some(before)) {
            self.twice.entry(writer.node).or_insert(seq - 1);
        } else if next.is_some_and(|next| next.before != Some(change.hash())) {
            self.twice.entry(writer.node).or_insert(seq);
        }
    }

    /// A writer gave one number to two changes. Whichever of them a node has met first, all keep the
    /// one with the lower mark.
    pub(super) fn settle_twins(
        &mut self,
        held: SignedChange,
        change: SignedChange,
        now: Now,
    ) -> Outputs {
        self.twice.entry(held.dot.writer.node).or_insert(held.dot.seq);
        // The held change may be one that this process has just written.
        self.sign();
        self.give_up_writer(&held);
        let record = Path::of_member(&held.dot.writer.node);
        let proof =
            self.document(&record).map(|_| (record, saying(TWICE, held.proof_with(&change))));
        let mut outputs = Outputs::default();
        if change.mark() < held.mark() {
            self.forget(&held.dot);
            self.take_out(&held);
            self.look_at(&held.path);
            outputs = self.accept(change, false, now);
            outputs.testimony.extend(restated(&held).map(|edit| (held.path.clone(), edit)));
            // Views are read anew only for the records that are told.
            outputs.notify.extend(Some(held).filter(|held| held.path.is_reserved()));
        }
        outputs.testimony.extend(proof);
        outputs.testimony.retain(|(path, edit)| self.lacks_testimony(path, edit));
        outputs
    }

    /// Whether no node has written this testimony yet. One proof against a member is enough.
    pub(super) fn lacks_testimony(&self, path: &Path, edit: &Edit) -> bool {
        let Some(document) = self.document(path) else { return true };
        !edit.set.iter().all(|(field, value)| {
            let mut said = document.siblings(field.as_str());
            said.any(|change| field.as_str() == TWICE || change.set.get(field) == Some(value))
        })
    }

    /// The nodes that gave one number to two changes, each with such a number. No unaltered agent does
    /// so.
    pub fn signed_twice(&self) -> &BTreeMap<NodeId, u64> {
        &self.twice
    }

    /// Makes the document of a change anew, as if the change had never been merged.
    fn take_out(&mut self, change: &SignedChange) {
        let Some(document) = self.documents.remove(&change.path) else { return };
        let floor = self.floor.clone();
        let known = |writer: &Writer| known(&self.vector, &floor, writer);
        let mut anew = document.without(&change.dot, &known);
        if anew.has_doubts() {
            self.doubted.insert(change.path.clone());
        }
        anew.settle(&|dot| floor.covers(dot));
        let pool = if change.path.is_reserved() { &mut self.records } else { &mut self.settings };
        document.history().for_each(|(kept, _)| pool.cannot_yield(kept));
        pool.moved(document.sizes(), anew.sizes());
        pool.can_yield(anew.yields());
        self.contents = self.contents.wrapping_sub(document.mark()).wrapping_add(anew.mark());
        if !anew.is_empty() {
            self.documents.insert(change.path.clone(), Box::new(anew));
        }
    }
}

/// The edit that keeps in force what a change said in terminal fields of a member's record, if anything.
fn restated(dropped: &SignedChange) -> Option<Edit> {
    if dropped.is_testimony() {
        return Some(Edit { set: dropped.set.clone().into_iter().collect(), ..Edit::default() });
    }
    let lasts = dropped.path.is_of_member()
        && dropped.set.keys().any(|field| is_terminal(&dropped.path, field));
    lasts.then(|| saying(QUOTED, dropped.quotation()))
}

fn saying(field: &str, value: Value) -> Edit {
    let field = field.parse().expect("a word is the name of a field");
    Edit { set: [(field, value)].into(), ..Edit::default() }
}
