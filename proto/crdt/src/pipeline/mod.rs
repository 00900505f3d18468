//! The write pipeline: group commit for a replica. Requests are applied in memory as they arrive
//! and committed in groups, and their effects are released only once the commit is durable.
//!
//! One commit runs at a time. Requests that arrive meanwhile form the next group, so one fsync
//! serves them all. Nothing is released before it is durable: no push, acknowledgement or view
//! update, and no reply to a read that saw a local write. If a commit fails, everything since the
//! last successful one is discarded, all waiting callers get an error, and the pipeline continues
//! from the state on disk.
//!
//! There are three exceptions. A setting is pushed while its commit is synced
//! ([`WritePipeline::take_early_pushes`]). A setting from another node is forwarded, and local watchers
//! are notified of it, as soon as reads can see it ([`WritePipeline::take_early_forwards`],
//! [`WritePipeline::take_early_notifications`]). And views are read from
//! [`WritePipeline::replica`], where a document that was just committed may already have been written again,
//! so a view can show that second write one commit early.
//!
//! The pipeline has no clock, disk or channels. Its owner submits requests, calls
//! [`WritePipeline::poll`], stores the returned commit, reports the result, and acts on the resulting
//! [`PostCommit`]. `R` is the owner's reply type.

mod bundle;
mod pacing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

pub use bundle::PushBatcher;
pub use pacing::Pacing;
use peerage_types::time::Now;

use super::sync::ProvenVector;
use super::{
    Actor, Commit, Dot, Edit, EditOutcome, Field, GcAck, GcCertificate, GcProposal, Outputs, Path,
    Replica, ReplicaSnapshot, Resync, SignedChange, StoreOp, WriteError,
};

/// Maximum number of replies waiting for one commit. Further callers must wait.
pub const GROUP_MAX: usize = 512;

/// A replica together with its operations that are not durable yet.
#[derive(Debug)]
pub struct WritePipeline<R> {
    replica: Replica,
    /// The group that is being collected for the next commit.
    pending: Group<R>,
    /// The commit in flight, and its group. Invariant: the commit is not empty, and the group's own
    /// `commit` is empty because it was moved here.
    committing: Option<(Arc<Commit>, Group<R>)>,
    /// Queued resyncs, which start once all pending operations are durable.
    resyncs: VecDeque<PendingResync<R>>,
    /// The replica that replaces the current one when the resync commit in flight is durable.
    resynced_replica: Option<Replica>,
    /// The changes that watchers were about to be notified of when a commit failed. `Some` from the
    /// failure until the replica is reloaded from disk.
    undelivered_notifications: Option<BTreeSet<Dot>>,
    /// Whether any commit has failed.
    has_failed: bool,
}

/// A queued request to resync from a member's snapshot.
#[derive(Debug)]
struct PendingResync<R> {
    snapshot: ReplicaSnapshot,
    now: Now,
    reply: R,
}

/// The next action for the owner of the pipeline.
#[derive(Debug)]
#[must_use = "callers are waiting for this action"]
pub enum PipelineAction<R> {
    /// Store this commit atomically, then call [`WritePipeline::committed`] or [`WritePipeline::failed`].
    Commit(Arc<Commit>),
    /// Nothing needs to be stored. Act on these outputs immediately.
    Release(PostCommit<R>),
}

/// The outputs of a group, released because all of its changes are durable.
///
/// Handle the fields in order. Then a caller that gets its reply sees views that include its
/// commit, and a watcher only hears of changes that are already acknowledged.
#[derive(Debug)]
#[must_use = "callers are waiting for these outputs"]
pub struct PostCommit<R> {
    /// The newly applied changes. The owner updates the views with them first, and notifies local
    /// watchers last.
    pub news: Vec<SignedChange>,
    /// Trials (changes that revert unless confirmed) that have expired. Report them to local
    /// watchers.
    pub ended: Vec<SignedChange>,
    /// Changes to push to peers.
    pub push: Vec<SignedChange>,
    /// Changes to push to peers, asking each peer to send a receipt once it has stored them.
    pub ask: Vec<SignedChange>,
    /// The replies to send to the callers.
    pub replies: Vec<R>,
    /// Whether anything was written to disk.
    pub stored: bool,
    /// Whether documents might have changed in ways that `news` does not list, as after a resync.
    /// If so, the owner rebuilds all derived views.
    pub is_reloaded: bool,
}

/// The result of a write that is applied in memory but not durable yet.
#[derive(Debug)]
pub struct AcceptedWrite {
    /// The result for each document, in the order of the edits.
    pub written: Vec<EditOutcome>,
    /// The dots of the changes whose storage peers are asked to confirm. Empty if the write did not
    /// request receipts.
    pub asked: BTreeSet<Dot>,
}

/// The operations that share one commit.
#[derive(Debug)]
struct Group<R> {
    outputs: Outputs,
    /// The outgoing changes that need receipts.
    receipt_dots: BTreeSet<Dot>,
    /// Whether the group contains a local write, which reads must not reveal before it is durable.
    has_local_write: bool,
    replies: Vec<R>,
}

impl<R> Default for Group<R> {
    fn default() -> Self {
        Self {
            outputs: Outputs::default(),
            receipt_dots: BTreeSet::new(),
            has_local_write: false,
            replies: Vec::new(),
        }
    }
}

impl<R> Group<R> {
    fn is_empty(&self) -> bool {
        self.replies.is_empty() && self.outputs.commit.is_empty() && !self.has_outgoing_changes()
    }

    /// Returns whether there is anything to send to peers or to report to watchers.
    fn has_outgoing_changes(&self) -> bool {
        let Outputs { send, notify, ended, .. } = &self.outputs;
        !send.is_empty() || !notify.is_empty() || !ended.is_empty()
    }

    /// Converts the group into its outputs, marked as having stored nothing.
    fn into_post_commit(self) -> PostCommit<R> {
        let Self { outputs: Outputs { send, notify, ended, .. }, receipt_dots, replies, .. } = self;
        let (ask, push) = if receipt_dots.is_empty() {
            (Vec::new(), send)
        } else {
            send.into_iter().partition(|change| receipt_dots.contains(&change.dot))
        };
        PostCommit { news: notify, ended, push, ask, replies, stored: false, is_reloaded: false }
    }
}

impl<R> WritePipeline<R> {
    /// Creates a pipeline for a replica that is fully durable.
    pub fn new(replica: Replica) -> Self {
        Self {
            replica,
            pending: Group::default(),
            committing: None,
            resyncs: VecDeque::new(),
            resynced_replica: None,
            undelivered_notifications: None,
            has_failed: false,
        }
    }

    /// Returns the replica, including operations that are not durable yet. The latest local changes
    /// may be unsigned, and then cannot be encoded.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Like [`replica`](Self::replica), but signs all changes first so that they can be encoded.
    pub fn signed_replica(&mut self) -> &Replica {
        self.replica.sign_pending_changes();
        &self.replica
    }

    /// Drains the batcher and returns the changes to push to peers.
    pub fn drain_push_batch(&self, batcher: &mut PushBatcher, now: Duration) -> Vec<SignedChange> {
        batcher.take_batch(&self.replica.key, now)
    }

    /// Returns the commit in flight.
    pub fn commit_in_flight(&self) -> Option<&Commit> {
        self.committing.as_ref().map(|(commit, _)| &**commit)
    }

    /// Returns how many more requests the next commit can take. Callers must wait while this is 0.
    /// It is always 0 during a resync.
    pub fn remaining_capacity(&self) -> usize {
        if !self.resyncs.is_empty() || self.resynced_replica.is_some() {
            return 0;
        }
        GROUP_MAX.saturating_sub(self.pending.replies.len())
    }

    /// Applies `edits` as one commit; see [`Replica::write_all`].
    ///
    /// If `receipt` is set, peers are asked to confirm that they have stored the changes. For an
    /// edit that changes nothing, the existing changes with those values are then pushed again.
    ///
    /// # Errors
    /// [`WriteError`] if the write is rejected. Nothing is changed.
    pub fn write(
        &mut self,
        edits: Vec<(Path, Edit)>,
        actor: Actor,
        incarnation: u64,
        receipt: bool,
        now: Now,
    ) -> Result<AcceptedWrite, WriteError> {
        // The fields that each edit sets. Without `receipt` it stays empty, so the loop below does
        // nothing.
        let mut touched: Vec<BTreeSet<Field>> = Vec::new();
        if receipt {
            touched.extend(edits.iter().map(|(_, edit)| edit.set.keys().cloned().collect()));
        }
        let (written, outputs) = self.replica.write_unsigned(edits, actor, incarnation, now)?;
        self.pending.has_local_write |= !outputs.commit.is_empty();
        self.add_to_group(outputs);
        let mut receipt_dots = BTreeSet::new();
        for (outcome, fields) in written.iter().zip(&touched) {
            match &outcome.change {
                Some(change) => _ = receipt_dots.insert(change.dot),
                // The edit changed nothing. Push the earlier changes that set these values again,
                // because peers might not have them yet.
                None => {
                    let existing = changes_that_set_fields(&self.replica, &outcome.path, fields);
                    receipt_dots.extend(existing.keys());
                    self.pending.outputs.send.extend(existing.into_values());
                }
            }
        }
        self.pending.receipt_dots.extend(&receipt_dots);
        Ok(AcceptedWrite { written, asked: receipt_dots })
    }

    /// Merges changes from peers; see [`Replica::merge`]. Returns whether all were accepted.
    pub fn merge(
        &mut self,
        changes: impl IntoIterator<Item = SignedChange>,
        relay: bool,
        now: Now,
    ) -> bool {
        self.merge_with(changes, |replica, change| replica.merge(change, relay, now))
    }

    /// Like [`merge`](Self::merge), for changes that serve as proof, such as an admission; see
    /// [`Replica::merge_proof`].
    pub fn merge_proof(
        &mut self,
        changes: impl IntoIterator<Item = SignedChange>,
        relay: bool,
        now: Now,
    ) -> bool {
        self.merge_with(changes, |replica, change| replica.merge_proof(change, relay, now))
    }

    fn merge_with(
        &mut self,
        changes: impl IntoIterator<Item = SignedChange>,
        merge: impl Fn(&mut Replica, SignedChange) -> Outputs,
    ) -> bool {
        let mut are_all_accepted = true;
        for change in changes {
            let outputs = merge(&mut self.replica, change);
            are_all_accepted &= !outputs.has_rejected;
            self.add_to_group(outputs);
        }
        are_all_accepted
    }

    /// Writes the equivocation evidence that earlier merges produced ([`Outputs::testimony`]), so
    /// that it is committed with them. `incarnation` supplies a random number. Returns the errors
    /// of any failed writes.
    pub fn write_equivocation_evidence(
        &mut self,
        mut incarnation: impl FnMut() -> u64,
        now: Now,
    ) -> Vec<WriteError> {
        let mut errors = Vec::new();
        for (path, edit) in mem::take(&mut self.pending.outputs.testimony) {
            if self.replica.lacks_evidence(&path, &edit) {
                let receipt = false;
                let written =
                    self.write(vec![(path, edit)], Actor::agent(), incarnation(), receipt, now);
                errors.extend(written.err());
            }
        }
        errors
    }

    /// Adopts a peer's version vector at the end of a sync session; see [`Replica::absorb`].
    pub fn absorb(&mut self, seen: &ProvenVector) {
        let outputs = self.replica.absorb(seen);
        self.add_to_group(outputs);
    }

    /// Applies a GC round that all members have acknowledged; see [`Replica::apply_gc`]. Returns whether
    /// it could be applied.
    pub fn apply_gc(&mut self, certificate: &GcCertificate) -> bool {
        let Some(outputs) = self.replica.apply_gc(certificate) else { return false };
        self.add_to_group(outputs);
        true
    }

    /// Acknowledges a GC proposal; see [`Replica::ack_gc`].
    pub fn ack_gc(&mut self, proposal: &GcProposal) -> Result<GcAck, super::GcRejection> {
        self.replica.ack_gc(proposal)
    }

    /// Queues a resync from a member's snapshot; see [`Replica::resync_from`].
    ///
    /// The resync starts once all pending operations are durable, and is skipped if the local GC
    /// watermark has caught up by then. `reply` is released when the resync is durable. Until then
    /// no requests are accepted; see [`remaining_capacity`](Self::remaining_capacity).
    pub fn request_resync(&mut self, snapshot: ReplicaSnapshot, now: Now, reply: R) {
        self.resyncs.push_back(PendingResync { snapshot, now, reply });
    }

    /// Evicts history; see [`Replica::compact`]. Returns the number of changes that were evicted or
    /// abridged.
    pub fn compact(&mut self) -> u64 {
        let outputs = self.replica.compact();
        // `Forget` deletes a change, and `Put` stores its abridged copy.
        let ops = outputs.commit.ops.iter();
        let evicted = ops.filter(|op| matches!(op, StoreOp::Forget(_) | StoreOp::Put(_))).count();
        self.add_to_group(outputs);
        evicted as u64
    }

    /// Holds a reply until all operations so far are durable. This is needed even if the request
    /// changed nothing, because the state that it saw may not be durable yet.
    pub fn reply_after_commit(&mut self, reply: R) {
        debug_assert!(
            self.undelivered_notifications.is_none(),
            "no requests are allowed until the replica is reloaded"
        );
        self.pending.replies.push(reply);
    }

    /// Returns the reply to a read if it may be sent immediately. While a local write is not
    /// durable, the reply could reveal that write, so it is held until the commit.
    #[must_use = "a returned reply must be sent"]
    pub fn release_or_hold_read_reply(&mut self, reply: R) -> Option<R> {
        let is_committing_write =
            self.committing.as_ref().is_some_and(|(_, group)| group.has_local_write);
        if !is_committing_write && !self.pending.has_local_write {
            return Some(reply);
        }
        self.reply_after_commit(reply);
        None
    }

    /// Returns the monotonic time at which to call [`notify_overdue`](Self::notify_overdue), or `None`
    /// if nothing is waiting.
    pub fn overdue_at(&self) -> Option<Duration> {
        self.replica.overdue_at().into_iter().chain(self.replica.trials_due()).min()
    }

    /// Queues notifications for expired trials, and for changes that have waited too long for the
    /// rest of their commit. Returns only the latter.
    pub fn notify_overdue(&mut self, now: Now) -> &[SignedChange] {
        if self.replica.trials_due().is_some_and(|due| due <= now.mono) {
            let outputs = self.replica.end_trials(now);
            self.add_to_group(outputs);
        }
        let first_overdue = self.pending.outputs.notify.len();
        if self.replica.overdue_at().is_some_and(|due| due <= now.mono) {
            let outputs = self.replica.notify_overdue(now);
            self.add_to_group(outputs);
        }
        &self.pending.outputs.notify[first_overdue..]
    }

    fn add_to_group(&mut self, outputs: Outputs) {
        debug_assert!(
            self.undelivered_notifications.is_none(),
            "no requests are allowed until the replica is reloaded"
        );
        debug_assert!(self.resynced_replica.is_none(), "no requests are allowed during a resync");
        self.pending.outputs.extend(outputs);
    }

    /// Returns the owner's next action. Returns `None` while a commit is in flight, between
    /// [`failed`](Self::failed) and [`reloaded`](Self::reloaded), and if nothing is pending.
    pub fn poll(&mut self) -> Option<PipelineAction<R>> {
        if self.committing.is_some() || self.undelivered_notifications.is_some() {
            return None;
        }
        if self.pending.is_empty() {
            return self.resyncs.pop_front().map(|resync| self.start_resync(resync));
        }
        self.replica.sign_pending_changes();
        let mut group = mem::take(&mut self.pending);
        let commit = mem::take(&mut group.outputs.commit);
        if commit.is_empty() {
            return Some(PipelineAction::Release(group.into_post_commit()));
        }
        let commit = Arc::new(commit);
        self.committing = Some((commit.clone(), group));
        Some(PipelineAction::Commit(commit))
    }

    /// Takes the changes that watchers can be notified of before the local commit finishes:
    /// single-document settings changes of other nodes. They come from
    /// the commit in flight, or from the next commit if none is running.
    ///
    /// If the commit fails, the changes are notified a second time when they arrive again, and
    /// early notification is disabled from then on.
    pub fn take_early_notifications(&mut self) -> Vec<SignedChange> {
        let group = match &mut self.committing {
            Some((_, group)) => group,
            None => &mut self.pending,
        };
        let must_wait = self.has_failed
            || self.resynced_replica.is_some()
            || group.has_local_write
            || group
                .outputs
                .notify
                .iter()
                .any(|change| change.path.is_reserved() || change.commit.is_some());
        if must_wait { Vec::new() } else { mem::take(&mut group.outputs.notify) }
    }

    /// Returns whether [`take_early_pushes`](Self::take_early_pushes) has anything to return.
    pub fn has_early_pushes(&self) -> bool {
        let Some((commit, group)) = &self.committing else { return false };
        !self.has_failed
            && group.has_local_write
            && group.receipt_dots.is_empty()
            && !group.outputs.send.is_empty()
            && commit.ops.iter().all(concerns_only_settings)
    }

    /// Takes the changes of the commit in flight that can be pushed while it is synced.
    ///
    /// If the sync is lost, no write has been acknowledged, and anti-entropy returns the changes
    /// to this node. Their dots are not used again, since each start and each failed commit begins a
    /// new writer. System records wait for the sync, because this node acts on them afterwards.
    pub fn take_early_pushes(&mut self) -> Vec<SignedChange> {
        let has_early_pushes = self.has_early_pushes();
        match &mut self.committing {
            Some((_, group)) if has_early_pushes => mem::take(&mut group.outputs.send),
            _ => Vec::new(),
        }
    }

    /// Takes the changes that can be forwarded before the next commit: settings of other nodes.
    /// Returns none if they would overtake a change that must wait.
    pub fn take_early_forwards(&mut self) -> Vec<SignedChange> {
        let me = self.replica.node_id();
        let outgoing = &mut self.pending.outputs.send;
        let must_wait = self.has_failed
            || self.committing.as_ref().is_some_and(|(_, group)| !group.outputs.send.is_empty())
            || !self.pending.receipt_dots.is_empty()
            || outgoing
                .iter()
                .any(|change| change.dot.writer.node == me || change.path.is_reserved());
        if must_wait { Vec::new() } else { mem::take(outgoing) }
    }

    /// Returns whether the next commit only writes to disk, with nothing to send or notify
    /// afterwards.
    pub fn is_silent(&self) -> bool {
        !self.pending.outputs.commit.is_empty() && !self.pending.has_outgoing_changes()
    }

    fn start_resync(&mut self, resync: PendingResync<R>) -> PipelineAction<R> {
        let PendingResync { snapshot, now, reply } = resync;
        let mut group = Group { replies: vec![reply], ..Group::default() };
        if snapshot.floor.version() <= self.replica.stored_gc_watermark().version() {
            // Another resync or a GC round has already brought this node up to date.
            return PipelineAction::Release(group.into_post_commit());
        }
        let Resync { replica, commit, news } = self.replica.resync_from(snapshot, now);
        group.outputs.notify = news;
        let commit = Arc::new(commit);
        self.resynced_replica = Some(replica);
        self.committing = Some((commit.clone(), group));
        PipelineAction::Commit(commit)
    }

    /// Reports that the commit in flight is durable. Returns the outputs that may now be released.
    ///
    /// # Panics
    /// If no commit is in flight.
    pub fn committed(&mut self) -> PostCommit<R> {
        let (commit, group) = self.committing.take().expect("a commit is in flight");
        let was_resync = self.resynced_replica.is_some();
        match self.resynced_replica.take() {
            Some(replica) => self.replica = replica,
            None => self.replica.committed(&commit),
        }
        PostCommit { stored: true, is_reloaded: was_resync, ..group.into_post_commit() }
    }

    /// Reports that the commit in flight failed, which also discards the pending group. Returns the
    /// replies of all waiting callers, none of whose requests took effect here. No requests may be
    /// submitted until [`reloaded`](Self::reloaded).
    ///
    /// # Panics
    /// If no commit is in flight.
    pub fn failed(&mut self) -> Vec<R> {
        let (_, failed) = self.committing.take().expect("a commit is in flight");
        let pending = mem::take(&mut self.pending);
        let undelivered = failed.outputs.notify.iter().chain(&pending.outputs.notify);
        self.undelivered_notifications = Some(undelivered.map(|change| change.dot).collect());
        (self.resynced_replica, self.has_failed) = (None, true);
        let resync_replies = self.resyncs.drain(..).map(|resync| resync.reply);
        failed.replies.into_iter().chain(pending.replies).chain(resync_replies).collect()
    }

    /// Replaces the replica with one reloaded from disk after a failed commit. Returns the stored
    /// changes that watchers were never notified of, for the caller to notify now.
    ///
    /// The process writes under a new incarnation from here on, because the failed commit might
    /// have reached the disk after all.
    pub fn reloaded(&mut self, replica: Replica) -> Vec<SignedChange> {
        let previous = mem::replace(&mut self.replica, replica);
        let unnotified = self.undelivered_notifications.take().unwrap_or_default();
        self.replica.resume_from(&previous, &unnotified)
    }
}

/// Returns whether an operation leaves the system records and the GC watermark as they are.
fn concerns_only_settings(op: &StoreOp) -> bool {
    match op {
        StoreOp::Put(change) => !change.path.is_reserved(),
        StoreOp::Forget(_) | StoreOp::Seen(..) | StoreOp::Tally(_) => true,
        StoreOp::Cut(_) | StoreOp::Floor(_) => false,
    }
}

/// Returns the changes that set the current values of `fields`.
fn changes_that_set_fields(
    replica: &Replica,
    path: &Path,
    fields: &BTreeSet<Field>,
) -> BTreeMap<Dot, SignedChange> {
    let live = replica.document(path).into_iter().flat_map(|document| document.fields());
    let live = live.filter(|(field, _, _)| fields.contains(*field));
    live.map(|(_, _, change)| (change.dot, change.clone())).collect()
}
