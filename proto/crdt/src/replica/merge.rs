//! Merging: decides whether a remote change is accepted, and applies new changes, local or remote,
//! to the log and the documents.

use peerage_types::time::Now;

use crate::document::Evictable;
use crate::quota::PoolKind;
use crate::{
    Commit, Document, Notify, Outputs, Path, Replica, SignedChange, StoreOp, Writer,
    awaited_commit, is_seen, seen_up_to,
};

/// Number of superseded changes that pruning leaves in a certificate record's history.
const CERT_HISTORY_CHANGES: usize = 2;

impl Replica {
    /// Merges a change from a peer. A known change, or one from another cluster, has no effect. If
    /// `relay` is set, a new change is also queued for forwarding.
    ///
    /// A change is rejected if it omits a value that nothing here has superseded.
    /// [`Outputs::has_rejected`] is then set, and the sender's version vector must not be absorbed.
    pub fn merge(&mut self, change: SignedChange, relay: bool, now: Now) -> Outputs {
        self.merge_change(change, relay, Notify::WithCommit, now)
    }

    /// Like [`merge`](Self::merge), for a change that serves as proof, such as a member's
    /// admission. It is notified immediately, because the rest of its commit may never arrive.
    pub fn merge_proof(&mut self, change: SignedChange, relay: bool, now: Now) -> Outputs {
        self.merge_change(change, relay, Notify::Immediately, now)
    }

    fn merge_change(
        &mut self,
        change: SignedChange,
        relay: bool,
        notify: Notify,
        now: Now,
    ) -> Outputs {
        if change.datacenter != self.datacenter {
            return Outputs::default();
        }
        match self.change(&change.dot).cloned() {
            Some(stored) if stored.is_same_change(&change) => {
                let mut outputs = Outputs::default();
                if notify == Notify::Immediately && self.holdback.release_change(&change.dot) {
                    outputs.notify = self.collect_released_changes(&[change.dot]);
                }
                return outputs;
            }
            // The writer signed two changes with this dot.
            Some(stored) => {
                let would_replace = change.fingerprint() < stored.fingerprint();
                if would_replace && self.omits_live_values(&change) {
                    return Outputs::rejected();
                }
                if would_replace && self.is_flooded_by(&change.dot.writer.node) {
                    return Outputs::rejected();
                }
                return self.resolve_equivocation(stored, change, now);
            }
            None => {}
        }
        if self.knows(&change.dot) && !self.is_missing(&change) {
            return Outputs::default();
        }
        if self.rejects_as_flood(&change) || self.omits_live_values(&change) {
            return Outputs::rejected();
        }

        self.retire_writer_on_rollback(&change);
        let forwarded = relay.then(|| change.clone());
        let mut outputs = self.apply_new_change(change, notify, now);
        outputs.send.extend(forwarded);
        outputs
    }

    /// Returns whether a change omits values that no known change has superseded.
    fn omits_live_values(&self, change: &SignedChange) -> bool {
        if !change.is_abridged() {
            return false;
        }
        // Changes to system records serve as evidence, so they must keep all of their values.
        let document = self.document(&change.path);
        change.path.is_reserved()
            || document.is_none_or(|document| !document.supersedes_omitted_values(change))
    }

    /// Stops using the current writer ID if `change` carries that ID although this process does not
    /// know the change. That happens when the host was rolled back to a snapshot that includes
    /// memory. The next write starts a new incarnation.
    pub(crate) fn retire_writer_on_rollback(&mut self, change: &SignedChange) {
        if self.writer == Some(change.dot.writer) {
            self.writer = None;
        }
    }

    /// Returns whether a change is still needed although the vector covers it. That happens if a
    /// sync session ended without delivering the change.
    fn is_missing(&self, change: &SignedChange) -> bool {
        let document = self.documents.get(&change.path);
        !self.watermark.covers(&change.dot)
            && document.is_none_or(|document| document.would_be_affected_by(change))
    }

    /// Applies a new change, local or remote, to the log and its document.
    pub(crate) fn apply_new_change(
        &mut self,
        change: SignedChange,
        notify: Notify,
        now: Now,
    ) -> Outputs {
        self.clock.observe(change.at, now);
        let dot = change.dot;
        let path = change.path.clone();
        let mut outputs = Outputs::default();
        outputs.commit.ops.push(StoreOp::Put(change.clone()));
        self.undurable.insert(dot);
        if path.is_reserved() {
            self.undurable_records.insert(dot);
        }

        match awaited_commit(&change) {
            Some(commit) if notify == Notify::WithCommit => {
                self.holdback.hold_change(dot, commit.last, now.mono);
                if path.is_reserved() {
                    self.holdback_records.insert(dot);
                }
            }
            _ => outputs.notify.push(change.clone()),
        }

        self.trials.track(&change, now);
        self.insert_change(change, Document::merge);
        if self.trials.is_due(now) {
            // A trial (a change that reverts unless confirmed) can arrive after its deadline, so
            // expire it now.
            let ended = self.end_trials(now).ended.into_iter();
            outputs.ended.extend(ended.filter(|change| change.dot != dot));
        }

        // The change may close a gap in the vector, which resolves references and completes commits.
        // With 0, the entry advances only over the changes that are in the log.
        if self.advance_vector(dot.writer, 0) {
            outputs.commit.advances.push((dot.writer, self.vector.seen(&dot.writer)));
        }
        if self.unresolved.contains(&path) {
            self.resolve_references_in(&path);
        }
        outputs.notify.extend(self.release_completed_commits(dot.writer));

        self.prune_history(&path, now, &mut outputs.commit);
        self.evict_over_quota(&mut outputs.commit);
        self.update_indexes(&path);
        outputs
    }

    /// Applies a change to its document with `merge`, and inserts it into the log.
    pub(crate) fn insert_change(
        &mut self,
        change: SignedChange,
        merge: impl FnOnce(&mut Document, SignedChange, &dyn Fn(&Writer) -> u64) -> Vec<Evictable>,
    ) {
        self.detect_equivocation(&change);
        let pool = if change.path.is_reserved() { &mut self.records } else { &mut self.settings };
        let document = self.documents.entry(change.path.clone()).or_default();
        let old_sizes = document.sizes();
        let old_fingerprint = document.fingerprint();
        let evictable = merge(document, change.clone(), &|writer| {
            seen_up_to(&self.vector, &self.watermark, writer)
        });
        if document.has_unresolved_references() {
            self.unresolved.insert(change.path.clone());
        }
        pool.update_sizes(old_sizes, document.sizes());
        self.fingerprint =
            self.fingerprint.wrapping_sub(old_fingerprint).wrapping_add(document.fingerprint());
        pool.add_evictable(evictable);
        self.account_bytes(&change, change.size_bytes(), 0);
        if self.stored_watermark.has_closed(&change.dot.writer) {
            self.stable.insert(change.dot, change);
        } else {
            self.log.entry(change.dot.writer).or_default().insert(change.dot.seq, change);
        }
    }

    /// Resolves the causal references that were waiting for missing changes. A reference is
    /// resolved once all changes of its writer up to the referenced one have arrived.
    pub(crate) fn resolve_references(&mut self) {
        self.unresolved.retain(|path| {
            let Some(document) = self.documents.get_mut(path) else { return false };
            document
                .resolve_references(&|writer| seen_up_to(&self.vector, &self.watermark, writer));
            document.has_unresolved_references()
        });
    }

    /// Like [`resolve_references`](Self::resolve_references), for one document.
    fn resolve_references_in(&mut self, path: &Path) {
        if let Some(document) = self.documents.get_mut(path) {
            document
                .resolve_references(&|writer| seen_up_to(&self.vector, &self.watermark, writer));
            if document.has_unresolved_references() {
                return;
            }
        }
        self.unresolved.remove(path);
    }

    /// Updates the sets of conflicted and removed documents for `path`.
    pub(crate) fn update_indexes(&mut self, path: &Path) {
        let document = self.documents.get(path);
        let is_removed = !path.is_reserved() && document.is_some_and(|document| !document.exists());
        let has_conflicts = document.is_some_and(|document| document.has_conflicts());
        for (index, belongs) in
            [(&mut self.conflicted, has_conflicts), (&mut self.removed, is_removed)]
        {
            if belongs {
                index.insert(path.clone());
            } else {
                index.remove(path);
            }
        }
    }

    /// Advances a writer's vector entry to `seq`, then past any consecutive changes already in the
    /// log. Returns whether the entry changed.
    pub(crate) fn advance_vector(&mut self, writer: Writer, seq: u64) -> bool {
        let mut seen = self.vector.seen(&writer).max(seq);
        if let Some(log) = self.log.get(&writer) {
            while log.contains_key(&(seen + 1)) {
                seen += 1;
            }
        }
        self.vector.raise(writer, seen)
    }

    /// Evicts the history of one document that exceeds the retention limits.
    fn prune_history(&mut self, path: &Path, now: Now, commit: &mut Commit) {
        let Some(document) = self.documents.get_mut(path) else { return };
        let before_ms = now.wall_ms.saturating_sub(self.limits.history_age.as_millis() as u64);
        let (history_changes, history_bytes) = match path.as_str().starts_with(Path::CERT_RECORDS) {
            // Certificate records keep little history, because each renewal writes many progress
            // updates and a certificate chain that are never read again.
            true => (CERT_HISTORY_CHANGES, 0),
            false => (self.limits.history_changes, self.limits.history_bytes),
        };
        let before = document.sizes();
        // A change that the version vector does not cover yet must not be evicted, or it would look
        // new if it arrived again.
        let evicted = document.prune_history(history_changes, before_ms, history_bytes, |dot| {
            is_seen(&self.vector, &self.watermark, dot)
        });
        let after = document.sizes();
        self.record_evictions(PoolKind::of(path), before, after, &evicted, commit);
    }
}
