//! The local write path: validates a caller's edits against all limits, turns them into the changes
//! of one commit, and signs them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use peerage_types::codec;
use peerage_types::time::{HybridClock, Now};
use serde_json::Value;

use super::change::{
    Actor, Change, ChangeError, ChangeHash, PendingConfirm, SignedChange, Stamp, WALL_MS_MAX,
    is_small_record, max_references, sign_all,
};
use super::commit::{COMMIT_BYTES_MAX, COMMIT_CHANGES_MAX, CommitRange};
use super::document::{Document, is_terminal};
use super::path::{Field, Path};
use super::quota_error::QuotaExceeded;
use super::register::ContextScope;
use super::small_map::SmallMap;
use super::vector::{Dot, Writer};
use super::{DOCUMENT_BYTES_MAX, FIELDS_MAX, Notify, Outputs, Replica, seen_up_to};

/// The ETag value that stands for a document that does not exist.
const ABSENT_TAG: &str = "nothing";

/// A requested modification of one document.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Edit {
    /// Fields to set.
    pub set: BTreeMap<Field, Value>,
    /// Fields to delete.
    pub unset: BTreeSet<Field>,
    /// Whether to remove the whole document. If so, `set` and `unset` are empty.
    pub remove: bool,
    /// If set, the write is rejected unless this matches the document's current tag
    /// ([`Document::tag`]).
    pub if_tag: Option<String>,
    /// If set, the write is a trial: its fields revert at this time (milliseconds since the Unix
    /// epoch) unless they are written again before.
    pub until_ms: Option<u64>,
}

impl Edit {
    fn is_empty(&self) -> bool {
        self.set.is_empty() && self.unset.is_empty() && !self.remove
    }
}

/// The result of a write to one document.
#[derive(Debug)]
pub struct EditOutcome {
    /// The document.
    pub path: Path,
    /// The new change; `None` if the write was a no-op.
    pub change: Option<SignedChange>,
    /// The stamp of the document's latest change after the write.
    pub stamp: Option<Stamp>,
    /// The document's tag after the write ([`Document::tag`]).
    pub tag: String,
}

/// The reason that a write was rejected. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The document to remove or edit does not exist.
    #[error("there is no document {0}")]
    NoDocument(Path),
    /// The field to delete does not exist.
    #[error("the document {path} has no field {field}")]
    NoField {
        /// The document.
        path: Path,
        /// The field.
        field: Field,
    },
    /// The document has changed, locally or remotely, since the caller read it.
    #[error("{path} was changed by someone else: its revision is {found}, not {expected}")]
    Changed {
        /// The document.
        path: Path,
        /// The tag that the caller saw.
        expected: String,
        /// The document's current tag, or `nothing` if it does not exist.
        found: String,
    },
    /// The commit writes the same document twice.
    #[error("{0} appears twice in one write")]
    Twice(Path),
    /// A limit on size, count or nesting depth is exceeded.
    #[error("{of}: {what} would be {size}; the maximum is {bound}")]
    Bound {
        /// The document's path, or a description of the commit.
        of: String,
        /// The quantity that is limited.
        what: &'static str,
        /// The value that the limited quantity would have after the write.
        size: usize,
        /// The limit.
        bound: usize,
    },
    /// Peers would reject the change as invalid.
    #[error("{path}: {why}")]
    Unfit {
        /// The document.
        path: Path,
        /// The validation error.
        why: ChangeError,
    },
    /// The write would exceed the quota.
    #[error("{0}")]
    Full(Box<QuotaExceeded>),
}

/// The position of a change in its writer's hash chain and commit.
struct ChainLink {
    dot: Dot,
    previous_hash: Option<ChangeHash>,
    commit: Option<CommitRange>,
}

/// The changes that a new change references.
struct CausalContext {
    based_on: SmallMap<Field, Box<[Dot]>>,
    removals_seen: Box<[Dot]>,
    replaced_removals: Option<Box<[Dot]>>,
}

impl CausalContext {
    fn reference_count(&self) -> usize {
        let lists =
            self.based_on.values().chain([&self.removals_seen]).chain(&self.replaced_removals);
        lists.map(|dots| dots.len()).sum()
    }
}

impl Replica {
    /// Writes to one document as the local node. `incarnation` must be random, and is used if this
    /// process needs a new writer, as on its first write.
    ///
    /// # Errors
    /// [`WriteError`] if the write is rejected. Nothing is changed.
    pub fn write(
        &mut self,
        path: &Path,
        edit: Edit,
        actor: Actor,
        incarnation: u64,
        now: Now,
    ) -> Result<(EditOutcome, Outputs), WriteError> {
        let edits = vec![(path.clone(), edit)];
        let (mut written, outputs) = self.write_all(edits, actor, incarnation, now)?;
        Ok((written.pop().expect("one result per edit"), outputs))
    }

    /// Atomically writes to several documents as the local node. Returns one result per edit, in
    /// order. See [`write`](Self::write) for `incarnation`.
    ///
    /// # Errors
    /// [`WriteError`] for the first limit or precondition that fails. Nothing is changed.
    pub fn write_all(
        &mut self,
        edits: Vec<(Path, Edit)>,
        actor: Actor,
        incarnation: u64,
        now: Now,
    ) -> Result<(Vec<EditOutcome>, Outputs), WriteError> {
        let written = self.write_unsigned(edits, actor, incarnation, now);
        self.sign_pending_changes();
        written
    }

    /// Like [`write_all`](Self::write_all), but leaves the changes for
    /// [`sign_pending_changes`](Self::sign_pending_changes) to sign in a batch.
    pub(super) fn write_unsigned(
        &mut self,
        edits: Vec<(Path, Edit)>,
        actor: Actor,
        incarnation: u64,
        now: Now,
    ) -> Result<(Vec<EditOutcome>, Outputs), WriteError> {
        let fresh = Writer { node: self.key.node_id(), incarnation };
        let writer = self.choose_writer(&edits, fresh);
        // A rejected write must change nothing, so it ticks a copy of the clock.
        let mut clock = self.clock.clone();
        let prepared = self.prepare_commit(edits, &actor.intern(), writer, &mut clock, now)?;
        self.clock = clock;
        self.writer = Some(writer);

        let mut outputs = Outputs::default();
        let mut written = Vec::with_capacity(prepared.len());
        for (path, change) in prepared {
            if let Some(change) = &change {
                self.unsigned.push(change.clone());
                outputs.extend(self.apply_new_change(change.clone(), Notify::WithCommit, now));
                outputs.send.push(change.clone());
            }
            let document = self.document(&path);
            let stamp = change.as_ref().map(|change| change.stamp());
            written.push(EditOutcome {
                stamp: stamp.or_else(|| document?.stamp()),
                tag: document.map(Document::tag).unwrap_or_default(),
                change,
                path,
            });
        }
        Ok((written, outputs))
    }

    /// Returns the writer ID to use for `edits`: this process's current one if it is still usable,
    /// otherwise `fresh`.
    fn choose_writer(&self, edits: &[(Path, Edit)], fresh: Writer) -> Writer {
        let Some(writer) = self.writer else { return fresh };
        // Do not continue with a version 0.1 incarnation if the new one is tagged as a later version.
        if writer.is_legacy() && !fresh.is_legacy() {
            return fresh;
        }
        // The hash chain cannot continue without the hash of the latest change.
        let latest = Dot { writer, seq: self.vector.seen(&writer) };
        if latest.seq > 0 && self.hash_of(&latest).is_none() {
            return fresh;
        }

        // A forged change can claim to supersede changes that this writer has not made yet, and
        // would then conflict with all of its later writes. Switching to a new writer ID avoids
        // that, because no change references it.
        let mut documents = edits.iter().filter_map(|(path, _)| self.document(path));
        let is_forged = documents.any(|document| document.has_unresolved_references_to(&writer));
        if is_forged { fresh } else { writer }
    }

    /// Signs all local changes that are not signed yet.
    pub(super) fn sign_pending_changes(&mut self) {
        for changes in self.unsigned.chunk_by(|a, b| a.dot.writer == b.dot.writer) {
            sign_all(changes, &self.key);
        }
        self.unsigned.clear();
    }

    /// Performs a dry run of [`write_all`](Self::write_all). Returns the unsigned change for each
    /// edit, or `None` for a no-op.
    pub fn would_write(
        &self,
        edits: Vec<(Path, Edit)>,
        actor: &Actor,
        now: Now,
    ) -> Result<Vec<Option<SignedChange>>, WriteError> {
        let writer =
            self.choose_writer(&edits, Writer { node: self.key.node_id(), incarnation: 0 });
        let actor = actor.clone().intern();
        let mut clock = self.clock.clone();
        let prepared = self.prepare_commit(edits, &actor, writer, &mut clock, now)?;
        Ok(prepared.into_iter().map(|(_, change)| change).collect())
    }

    /// Builds the changes of one commit and checks them against all limits. A no-op edit yields
    /// `None`.
    fn prepare_commit(
        &self,
        edits: Vec<(Path, Edit)>,
        actor: &Arc<Actor>,
        writer: Writer,
        clock: &mut HybridClock,
        now: Now,
    ) -> Result<Vec<(Path, Option<SignedChange>)>, WriteError> {
        let mut paths = BTreeSet::new();
        let mut effective_edits = Vec::with_capacity(edits.len());
        for (path, edit) in edits {
            if !paths.insert(path.clone()) {
                return Err(WriteError::Twice(path));
            }
            let edit = self.effective_edit(&path, edit)?;
            effective_edits.push((path, edit));
        }
        let count = effective_edits.iter().filter(|(_, edit)| !edit.is_empty()).count();
        let subject = format_args!("this write ({count} documents)");
        check_limit(subject, "the number of changes", count, COMMIT_CHANGES_MAX)?;

        let first = self.vector.seen(&writer) + 1;
        let commit = CommitRange::from_count(first, count);
        let mut dot = Dot { writer, seq: first };
        let mut previous_hash = self.hash_of(&Dot { writer, seq: first - 1 });
        let mut prepared = Vec::with_capacity(effective_edits.len());
        for (path, edit) in effective_edits {
            if edit.is_empty() {
                prepared.push((path, None));
                continue;
            }
            let link = ChainLink { dot, previous_hash, commit };
            let change = self.build_change(&path, edit, link, actor, clock, now);
            dot.seq += 1;
            previous_hash = Some(change.hash());
            prepared.push((path, Some(change)));
        }

        let changes = prepared.iter().filter_map(|(_, change)| change.as_ref());
        let size = changes.clone().map(|change| change.size_bytes()).sum();
        check_limit(subject, "the size in bytes", size, COMMIT_BYTES_MAX)?;
        for change in changes.clone() {
            // Run the same validation as peers do, so that a write is never acknowledged here and
            // then rejected there.
            change
                .check_limits()
                .map_err(|why| WriteError::Unfit { path: change.path.clone(), why })?;
        }
        self.check_quota(changes)?;
        Ok(prepared)
    }

    /// Builds the change for one edit.
    ///
    /// The change is dated after every stored change of the document, so that the history reads in
    /// order. This holds even if one of those came from a clock that is far ahead. If that would
    /// exceed the maximum timestamp, the local time is used instead.
    fn build_change(
        &self,
        path: &Path,
        edit: Edit,
        ChainLink { dot, previous_hash, commit }: ChainLink,
        actor: &Arc<Actor>,
        clock: &mut HybridClock,
        now: Now,
    ) -> SignedChange {
        let empty = Document::default();
        let document = self.document(path).unwrap_or(&empty);
        clock.reset_if_in_future(now);
        let mut at = clock.tick(now);
        if let Some(latest) = document.latest_stamp()
            && latest.at.next().wall_ms() <= WALL_MS_MAX
        {
            at = at.max(latest.at.next());
        }

        // Narrow the causal context until it is small enough for peers to accept.
        let mut context = self.causal_context(document, path, &edit, ContextScope::All);
        for scope in [ContextScope::Siblings(16), ContextScope::Siblings(1)] {
            if context.reference_count() > max_references(path) {
                context = self.causal_context(document, path, &edit, scope);
            }
        }
        let CausalContext { mut based_on, mut removals_seen, mut replaced_removals } = context;
        // The context can contain forged references to future changes of this writer, which would
        // make this change invalid. Clamp them to the writer's previous change.
        let lists = based_on.iter_mut().map(|(_, dots)| dots);
        for dots in lists.chain([&mut removals_seen]).chain(&mut replaced_removals) {
            clamp_references(dots, dot);
        }
        // In a change, `None` stands for the same list as `removals_seen`.
        let replaced_removals = replaced_removals.filter(|replaced| *replaced != removals_seen);

        let trial = edit.until_ms.map(|until_ms| {
            let fields = edit.set.keys().chain(&edit.unset);
            let fallbacks = fields.filter_map(|field| {
                Some((field.clone(), document.permanent_value(field)?.clone()))
            });
            Box::new(PendingConfirm { until_ms, before: fallbacks.collect() })
        });
        SignedChange::unsigned(Change {
            datacenter: self.datacenter,
            dot,
            before: previous_hash,
            at,
            path: path.clone(),
            set: edit.set.into_iter().collect(),
            detached: SmallMap::default(),
            unset: edit.unset.into_iter().collect(),
            remove: edit.remove,
            based_on,
            removals_seen,
            takes_over: replaced_removals,
            commit,
            trial,
            actor: actor.clone(),
        })
    }

    fn causal_context(
        &self,
        document: &Document,
        path: &Path,
        edit: &Edit,
        scope: ContextScope,
    ) -> CausalContext {
        let seen_seq = |writer: &Writer| seen_up_to(&self.vector, &self.watermark, writer);
        // Write-once fields are left out, because their values are never superseded.
        let based_on = if edit.remove {
            let fields = document.touched_fields(scope).filter(|field| !is_terminal(path, field));
            document.causal_context(fields, &seen_seq, scope)
        } else {
            let fields =
                edit.set.keys().chain(&edit.unset).filter(|field| !is_terminal(path, field));
            document.causal_context(fields, &seen_seq, scope)
        };
        let replaced_removals = edit.remove.then(|| document.removals_to_replace(&seen_seq, scope));
        let removals_seen = document.removals_seen(&seen_seq, scope);
        CausalContext { based_on, removals_seen, replaced_removals }
    }

    /// Strips the no-op parts from an edit, and checks the rest against the document limits.
    fn effective_edit(&self, path: &Path, mut edit: Edit) -> Result<Edit, WriteError> {
        let empty = Document::default();
        let document = self.document(path).unwrap_or(&empty);
        if let Some(expected) = edit.if_tag.take() {
            let found = self.document(path).map_or(ABSENT_TAG.to_owned(), Document::tag);
            let is_absent_as_expected = expected == ABSENT_TAG && !document.exists();
            if found != expected && !is_absent_as_expected {
                return Err(WriteError::Changed { path: path.clone(), expected, found });
            }
        }
        let is_absent = !document.exists() && !document.has_conflicts();
        if edit.remove && is_absent && !document.retains_expired_trial() {
            return Err(WriteError::NoDocument(path.clone()));
        }
        if let Some(field) = edit.unset.iter().find(|field| document.is_noop_write(field, None)) {
            return Err(match document.exists() {
                true => WriteError::NoField { path: path.clone(), field: field.clone() },
                false => WriteError::NoDocument(path.clone()),
            });
        }

        if edit.remove && edit.until_ms.is_some() {
            // A document removal cannot be reverted automatically, so a trial (a write that reverts
            // unless confirmed) unsets every field instead.
            edit.remove = false;
            edit.unset = document.fields().map(|(field, ..)| field.clone()).collect();
        }
        edit.set.retain(|field, value| !document.is_noop_write(field, Some(value)));
        // Write-once fields cannot be unset.
        edit.unset.retain(|field| !is_terminal(path, field));
        check_document_limits(path, document, &edit)?;
        Ok(edit)
    }
}

/// Checks the nesting depth, field count and size that `edit` gives `document`.
///
/// Concurrent writes can merge into a document that exceeds the limits, and such a document must
/// stay editable. So if an edit does not grow its document, only the edit's own size is checked. The
/// same applies to edits of member records and write-once fields, because a malicious member could
/// otherwise block them by filling the record.
fn check_document_limits(path: &Path, document: &Document, edit: &Edit) -> Result<(), WriteError> {
    let depth = edit.set.values().map(codec::json_depth).max().unwrap_or(0);
    check_limit(path, "the nesting of a value", depth, codec::JSON_DEPTH_MAX)?;

    let empty = Document::default();
    let stands_alone =
        is_small_record(path) || edit.set.keys().any(|field| is_terminal(path, field));
    let document = if stands_alone { &empty } else { document };
    let mut count = document.field_count_after_edit(&edit.set, &edit.unset);
    if count <= document.live_field_count() {
        count = edit.set.len();
    }
    check_limit(path, "the number of its fields", count, FIELDS_MAX)?;

    let mut size = document.json_size_after_edit(edit.set.iter(), edit.unset.iter());
    if size <= document.live_json_size() {
        size = empty.json_size_after_edit(edit.set.iter(), [].iter());
    }
    check_limit(path, "its size in bytes", size, DOCUMENT_BYTES_MAX)
}

/// Replaces each reference to `new_dot` or a later change of its writer by one to its predecessor.
fn clamp_references(dots: &mut Box<[Dot]>, new_dot: Dot) {
    if dots.iter().any(|seen| seen.covers(&new_dot)) {
        let previous = Dot { seq: new_dot.seq - 1, ..new_dot };
        let clamped = dots.iter().map(|seen| if seen.covers(&new_dot) { previous } else { *seen });
        *dots = clamped.filter(|seen| seen.seq > 0).collect();
    }
}

fn check_limit(
    subject: impl Display,
    quantity: &'static str,
    size: usize,
    bound: usize,
) -> Result<(), WriteError> {
    if size > bound {
        Err(WriteError::Bound { of: subject.to_string(), what: quantity, size, bound })
    } else {
        Ok(())
    }
}
