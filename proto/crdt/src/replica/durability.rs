//! What happens once a commit is on disk. Peers are sent only durable state, so evicted and
//! abridged changes stay in the log until then.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{Commit, Dot, Replica, SignedChange, StoreOp, UnverifiedHeader};

impl Replica {
    /// Records that a commit is durable. Commits must be reported in the order in which they were
    /// produced.
    pub fn committed(&mut self, commit: &Commit) {
        for op in &commit.ops {
            match op {
                StoreOp::Put(change) => {
                    self.undurable_records.remove(&change.dot);
                    // Storing a change that is durable already replaces it with an abridged copy.
                    let was_new = self.undurable.remove(&change.dot);
                    if !was_new {
                        self.replace_with_abridged(change);
                    }
                }
                StoreOp::Forget(dot) => self.remove_from_log(dot),
                StoreOp::Seen(..) | StoreOp::Tally(_) | StoreOp::Cut(_) | StoreOp::Floor(_) => {}
            }
        }
        for (writer, seq) in &commit.advances {
            self.durable.raise(*writer, *seq);
        }
        // GC rounds come last, so that no advance restores the entry of a writer that they close.
        for op in &commit.ops {
            if let StoreOp::Cut(round) = op {
                self.stored_watermark = Arc::new(self.stored_watermark.with_round(round));
                self.retire_closed_writers();
            }
        }
        // Once the disk has caught up, share one copy of the watermark.
        if self.watermark.version() == self.stored_watermark.version() {
            self.stored_watermark = self.watermark.clone();
        }
        debug_assert!(self.durable.iter().all(|(writer, seq)| {
            self.vector.seen(writer) >= *seq || self.watermark.has_closed(writer)
        }));
    }

    /// Moves the changes of writers that the GC watermark fully covers from `log` to `stable`.
    /// Every member has these changes, so they are never sent again.
    pub(crate) fn retire_closed_writers(&mut self) {
        let watermark = self.stored_watermark.clone();
        let applied_rounds = watermark.version().cuts;
        if applied_rounds == 0 {
            return;
        }
        self.durable.retain(|writer, _| !watermark.has_closed(writer));
        self.vector.retain(|writer, _| !watermark.has_closed(writer));
        self.signed_heads.retain(|writer, _| !watermark.has_closed(writer));
        for (writer, log) in self.log.extract_if(.., |writer, _| watermark.has_closed(writer)) {
            self.stable.extend(log.into_iter().map(|(seq, change)| (Dot { writer, seq }, change)));
        }
    }

    /// Removes a change from the log. Called only once the deletion is durable: until then the
    /// superseding change cannot be sent, so peers must still get the old one.
    pub(crate) fn remove_from_log(&mut self, dot: &Dot) {
        let logged = self.log.get_mut(&dot.writer).and_then(|log| log.remove(&dot.seq));
        if let Some(change) = logged.or_else(|| self.stable.remove(dot)) {
            self.trials.untrack(&change);
            self.account_bytes(&change, 0, change.size_bytes());
        }
        if self.log.get(&dot.writer).is_some_and(BTreeMap::is_empty) {
            self.log.remove(&dot.writer);
        }
    }

    /// Replaces a logged change with `copy`, which omits its superseded values. As with
    /// [`remove_from_log`](Self::remove_from_log), peers get the full change until the superseding
    /// change is durable.
    fn replace_with_abridged(&mut self, copy: &SignedChange) {
        let Dot { writer, seq } = &copy.dot;
        let logged = self.log.get_mut(writer).and_then(|log| log.get_mut(seq));
        if let Some(stored) = logged.or_else(|| self.stable.get_mut(&copy.dot))
            && stored.is_same_change(copy)
        {
            let old_size = stored.size_bytes();
            *stored = copy.clone();
            self.account_bytes(copy, copy.size_bytes(), old_size);
        }
    }

    /// Updates the byte counters for a change that was added, removed or abridged.
    pub(crate) fn account_bytes(&mut self, change: &SignedChange, added: usize, removed: usize) {
        self.bytes = self.bytes + added - removed;
        if change.is_equivocation_evidence() {
            // Equivocation evidence does not count towards its writer's storage use. Otherwise a
            // malicious node could equivocate repeatedly to push the honest nodes that report it
            // over their quota.
            return;
        }
        let node = change.dot.writer.node;
        let node_bytes = self.by_node.entry(node).or_default();
        *node_bytes = *node_bytes + added - removed;
        if *node_bytes == 0 {
            self.by_node.remove(&node);
        }
    }

    /// Returns whether the change with this unverified header is durably stored. Returns `false`
    /// for a different change with the same dot, which must be verified.
    pub fn has_stored(&self, header: &UnverifiedHeader) -> bool {
        header.datacenter == self.datacenter
            && self.change(&header.dot).is_some_and(|stored| header.has_signature_of(stored))
            && !self.undurable.contains(&header.dot)
    }

    /// Returns whether the change with this dot is durably stored.
    pub fn is_durable(&self, dot: &Dot) -> bool {
        self.change(dot).is_some() && !self.undurable.contains(dot)
    }
}
