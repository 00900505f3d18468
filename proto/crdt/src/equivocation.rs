//! Equivocation: a writer signs two different changes with the same dot, which an unmodified agent
//! never does.
//!
//! All nodes keep the same one of the two, whichever arrived first. What the dropped change wrote
//! to terminal fields of member records stays in effect, and the proof against the writer reaches
//! all nodes (see `change/equivocation_proof.rs`).

use std::collections::BTreeMap;

use peerage_types::id::NodeId;
use peerage_types::time::Now;
use serde_json::Value;

use super::change::{ChangeHash, EQUIVOCATION_FIELD, QUOTED_FIELD};
use super::document::is_terminal;
use super::{Dot, Edit, Notify, Outputs, Path, Replica, SignedChange, seen_up_to};

impl Replica {
    /// Returns the hash of a change, from the stored change or from its signed head.
    pub(super) fn hash_of(&self, dot: &Dot) -> Option<ChangeHash> {
        if let Some(change) = self.change(dot) {
            return Some(change.hash());
        }
        let head = self.signed_heads.get(&dot.writer)?;
        (head.dot == *dot).then(|| head.hash())
    }

    /// Marks the writer of `change` as an equivocator if the change does not fit the hash chain of
    /// that writer's previous and next changes. A broken chain means that the writer signed two
    /// different changes with one sequence number. Also records any equivocation proof that the
    /// change carries.
    pub(super) fn detect_equivocation(&mut self, change: &SignedChange) {
        if let Some((proof, _)) = change.decode_equivocation_proof() {
            self.equivocators.entry(proof.dot.writer.node).or_insert(proof.dot.seq);
        }
        let Dot { writer, seq } = change.dot;
        let previous_hash = self.hash_of(&Dot { writer, seq: seq.saturating_sub(1) });
        let next = self.change(&Dot { writer, seq: seq + 1 });
        if previous_hash.is_some_and(|hash| change.before != Some(hash)) {
            self.equivocators.entry(writer.node).or_insert(seq - 1);
        } else if next.is_some_and(|next| next.before != Some(change.hash())) {
            self.equivocators.entry(writer.node).or_insert(seq);
        }
    }

    /// Resolves two changes with the same dot. All nodes keep the one with the lower fingerprint,
    /// whichever arrived first.
    pub(super) fn resolve_equivocation(
        &mut self,
        stored: SignedChange,
        change: SignedChange,
        now: Now,
    ) -> Outputs {
        self.equivocators.entry(stored.dot.writer.node).or_insert(stored.dot.seq);
        // The stored change may be a local one that is not signed yet.
        self.sign_pending_changes();
        self.retire_writer_on_rollback(&stored);
        let record = Path::of_member(&stored.dot.writer.node);
        let proof = if self.document(&record).is_some() {
            Some((
                record,
                single_field_edit(EQUIVOCATION_FIELD, stored.equivocation_proof(&change)),
            ))
        } else {
            None
        };
        let mut outputs = Outputs::default();
        if change.fingerprint() < stored.fingerprint() {
            self.remove_from_log(&stored.dot);
            self.unmerge_change(&stored);
            self.update_indexes(&stored.path);
            outputs = self.apply_new_change(change, Notify::WithCommit, now);
            if let Some(edit) = edit_preserving_terminal_fields(&stored) {
                outputs.testimony.push((stored.path.clone(), edit));
            }
            // Notify watchers about the dropped change's system record too, because derived views
            // are rebuilt only on notification.
            if stored.path.is_reserved() {
                outputs.notify.push(stored);
            }
        }
        // `testimony` is the evidence that the caller must write.
        outputs.testimony.extend(proof);
        outputs.testimony.retain(|(path, edit)| self.lacks_evidence(path, edit));
        outputs
    }

    /// Returns whether no node has written this evidence yet. One proof per equivocator is enough.
    pub(super) fn lacks_evidence(&self, path: &Path, edit: &Edit) -> bool {
        let Some(document) = self.document(path) else { return true };
        !edit.set.iter().all(|(field, value)| {
            let mut siblings = document.siblings(field.as_str());
            siblings.any(|change| {
                field.as_str() == EQUIVOCATION_FIELD || change.set.get(field) == Some(value)
            })
        })
    }

    /// Returns the nodes that equivocated, each with a sequence number that it used for two
    /// changes. An unmodified agent never does this.
    pub fn equivocators(&self) -> &BTreeMap<NodeId, u64> {
        &self.equivocators
    }

    /// Rebuilds the document of `change` as if that change had never been merged.
    fn unmerge_change(&mut self, change: &SignedChange) {
        let Some(document) = self.documents.remove(&change.path) else { return };
        let watermark = self.watermark.clone();
        let mut rebuilt = document
            .without_change(&change.dot, &|writer| seen_up_to(&self.vector, &watermark, writer));
        if rebuilt.has_unresolved_references() {
            self.unresolved.insert(change.path.clone());
        }
        rebuilt.trim_causal_context(&|dot| watermark.covers(dot));
        let pool = if change.path.is_reserved() { &mut self.records } else { &mut self.settings };
        for (kept, _) in document.history() {
            pool.remove_evictable(kept);
        }
        pool.update_sizes(document.sizes(), rebuilt.sizes());
        pool.add_evictable(rebuilt.evictable_history());
        self.fingerprint = self
            .fingerprint
            .wrapping_sub(document.fingerprint())
            .wrapping_add(rebuilt.fingerprint());
        if !rebuilt.is_empty() {
            self.documents.insert(change.path.clone(), Box::new(rebuilt));
        }
    }
}

/// Returns an edit that preserves what a dropped change wrote to terminal fields of a member
/// record, if it wrote any.
fn edit_preserving_terminal_fields(dropped: &SignedChange) -> Option<Edit> {
    if dropped.is_equivocation_evidence() {
        return Some(Edit { set: dropped.set.clone().into_iter().collect(), ..Edit::default() });
    }
    let sets_terminal_field = dropped.path.is_member_record()
        && dropped.set.keys().any(|field| is_terminal(&dropped.path, field));
    sets_terminal_field.then(|| single_field_edit(QUOTED_FIELD, dropped.to_quotation()))
}

fn single_field_edit(field: &str, value: Value) -> Edit {
    let field = field.parse().expect("the field name is valid");
    Edit { set: [(field, value)].into(), ..Edit::default() }
}
