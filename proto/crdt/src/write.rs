//! Writing: this node checks the edits that a caller asks for against every bound, makes them the
//! changes of one commit, and signs these.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_types::codec;
use peerage_types::time::{HybridClock, Now};
use serde_json::Value;

use super::change::{
    Actor, Change, ChangeError, ChangeHash, SignedChange, Stamp, Trial, WALL_MS_MAX,
    is_small_record, named_max, sign_all,
};
use super::commit::{COMMIT_BYTES_MAX, COMMIT_CHANGES_MAX, CommitRange};
use super::document::{Document, is_terminal};
use super::full::Full;
use super::path::{Field, Path};
use super::register::Extent;
use super::small_map::SmallMap;
use super::vector::{Dot, Writer};
use super::{DOCUMENT_BYTES_MAX, FIELDS_MAX, Outputs, Replica, known};

/// The tag that stands for a document that is not there.
const NOTHING: &str = "nothing";

/// What someone asks to be written to one document.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Edit {
    /// Fields to set.
    pub set: BTreeMap<Field, Value>,
    /// Fields to take away.
    pub unset: BTreeSet<Field>,
    /// Whether to remove the whole document; then the other two are empty.
    pub remove: bool,
    /// Where set, the write is refused unless this is the document's tag ([`Document::tag`]).
    pub if_tag: Option<String>,
    /// Where set, the fields hold again what they held before from this time on (milliseconds since
    /// 1970), unless somebody writes them until then.
    pub until_ms: Option<u64>,
}

impl Edit {
    /// Whether it asks for nothing.
    fn is_empty(&self) -> bool {
        self.set.is_empty() && self.unset.is_empty() && !self.remove
    }
}

/// What became of a write to one document.
#[derive(Debug)]
pub struct Written {
    /// The document.
    pub path: Path,
    /// The change; `None` where the document said all of it already.
    pub change: Option<SignedChange>,
    /// The stamp of the document's latest change after the write.
    pub stamp: Option<Stamp>,
    /// The document's tag after the write ([`Document::tag`]).
    pub tag: String,
}

/// Why a write was refused. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// There is nothing of that name to take away.
    #[error("there is no document {0}")]
    NoDocument(Path),
    /// There is no such field to take away.
    #[error("the document {path} has no field {field}")]
    NoField {
        /// The document.
        path: Path,
        /// The field.
        field: Field,
    },
    /// Someone wrote since the caller looked, or a write came from elsewhere.
    #[error("{path} has changed: it is at {found}, not at {expected}")]
    Changed {
        /// The document.
        path: Path,
        /// The tag that the caller saw.
        expected: String,
        /// The document's tag; `nothing` where there is no document.
        found: String,
    },
    /// One commit is to write one document twice.
    #[error("{0} is to be written twice at once")]
    Twice(Path),
    /// Too large, too many or too deep.
    #[error("{of}: {what} would be {size}; {bound} is the most")]
    Bound {
        /// The document, or how many are written together.
        of: String,
        /// What is bounded.
        what: &'static str,
        /// What it would be.
        size: usize,
        /// What it may be.
        bound: usize,
    },
    /// The other nodes would not take the change.
    #[error("{path}: the change would say {why}")]
    Unfit {
        /// The document.
        path: Path,
        /// What is wrong with it.
        why: ChangeError,
    },
    /// The live changes leave no room for the write.
    #[error("{0}")]
    Full(Box<Full>),
}

/// The place of a change among those of its writer.
struct Link {
    dot: Dot,
    before: Option<ChangeHash>,
    commit: Option<CommitRange>,
}

impl Replica {
    /// Writes to one document as this node. `incarnation` is drawn at random by the caller and
    /// used if this is the process's first write.
    ///
    /// # Errors
    /// [`WriteError`], and nothing changed.
    pub fn write(
        &mut self,
        path: &Path,
        edit: Edit,
        actor: Actor,
        incarnation: u64,
        now: Now,
    ) -> Result<(Written, Outputs), WriteError> {
        let edits = vec![(path.clone(), edit)];
        let (mut written, outputs) = self.write_all(edits, actor, incarnation, now)?;
        Ok((written.pop().expect("one edit, one answer"), outputs))
    }

    /// Writes to several documents as this node, as one commit: all of it or nothing. Answers for
    /// each document, in the order of the edits. `incarnation` as for [`write`](Self::write).
    ///
    /// # Errors
    /// [`WriteError`], for the first bound or condition that fails; nothing changed.
    pub fn write_all(
        &mut self,
        edits: Vec<(Path, Edit)>,
        actor: Actor,
        incarnation: u64,
        now: Now,
    ) -> Result<(Vec<Written>, Outputs), WriteError> {
        let written = self.write_unsigned(edits, actor, incarnation, now);
        self.sign();
        written
    }

    /// As [`write_all`](Self::write_all), but leaves the changes to [`sign`](Self::sign), which signs
    /// them together with others.
    ///
    /// # Errors
    /// Those of [`write_all`](Self::write_all).
    pub(super) fn write_unsigned(
        &mut self,
        edits: Vec<(Path, Edit)>,
        actor: Actor,
        incarnation: u64,
        now: Now,
    ) -> Result<(Vec<Written>, Outputs), WriteError> {
        let fresh = Writer { node: self.key.node_id(), incarnation };
        let writer = self.writer_of(&edits, fresh);
        let mut clock = self.clock.clone();
        let prepared = self.prepared(edits, &actor.shared(), writer, &mut clock, now)?;
        (self.clock, self.writer) = (clock, Some(writer));
        let mut outputs = Outputs::default();
        let mut written = Vec::with_capacity(prepared.len());
        for (path, change) in prepared {
            if let Some(change) = &change {
                self.unsigned.push(change.clone());
                let mut next = self.accept(change.clone(), false, now);
                next.send.push(change.clone());
                outputs.extend(next);
            }
            let document = self.document(&path);
            let stamp = change.as_ref().map(|change| change.stamp());
            written.push(Written {
                stamp: stamp.or_else(|| document?.stamp()),
                tag: document.map(Document::tag).unwrap_or_default(),
                change,
                path,
            });
        }
        Ok((written, outputs))
    }

    /// Who writes these edits: the writer of this process, where it can go on.
    fn writer_of(&self, edits: &[(Path, Edit)], fresh: Writer) -> Writer {
        // A first write without the version tag must not take it from all later ones.
        let is_usable = |writer: &Writer| fresh.is_legacy() || !writer.is_legacy();
        let Some(writer) = self.writer.filter(is_usable) else { return fresh };
        // Where a change says that it had seen what this writer has not written, it would stand beside
        // every later write of this writer. A new writer is named by nobody.
        let doubts = |path: &Path| self.document(path).is_some_and(|d| d.doubts(&writer));
        let latest = Dot { writer, seq: self.vector.seen(&writer) };
        let knows_latest = latest.seq == 0 || self.hash_of(&latest).is_some();
        let goes_on = knows_latest && !edits.iter().any(|(path, _)| doubts(path));
        if goes_on { writer } else { fresh }
    }

    /// Signs the changes that were written and not signed yet.
    pub(super) fn sign(&mut self) {
        for changes in self.unsigned.chunk_by(|a, b| a.dot.writer == b.dot.writer) {
            sign_all(changes, &self.key);
        }
        self.unsigned.clear();
    }

    /// What [`write_all`](Self::write_all) would do now: for each edit its change; none where the document
    /// says all of it already. The changes are signed by nobody.
    ///
    /// # Errors
    /// Those of [`write_all`](Self::write_all).
    pub fn would_write(
        &self,
        edits: Vec<(Path, Edit)>,
        actor: &Actor,
        now: Now,
    ) -> Result<Vec<Option<SignedChange>>, WriteError> {
        let writer = self.writer_of(&edits, Writer { node: self.key.node_id(), incarnation: 0 });
        let (actor, mut clock) = (actor.clone().shared(), self.clock.clone());
        let prepared = self.prepared(edits, &actor, writer, &mut clock, now)?;
        Ok(prepared.into_iter().map(|(_, change)| change).collect())
    }

    /// The changes of one commit, checked against every bound; none for an edit that its
    /// document says already.
    fn prepared(
        &self,
        edits: Vec<(Path, Edit)>,
        actor: &Arc<Actor>,
        writer: Writer,
        clock: &mut HybridClock,
        now: Now,
    ) -> Result<Vec<(Path, Option<SignedChange>)>, WriteError> {
        let mut paths = BTreeSet::new();
        let mut said = Vec::with_capacity(edits.len());
        for (path, edit) in edits {
            if !paths.insert(path.clone()) {
                return Err(WriteError::Twice(path));
            }
            let edit = self.effective(&path, edit)?;
            said.push((path, edit));
        }
        let count = said.iter().filter(|(_, edit)| !edit.is_empty()).count();
        let together = || format!("what is written together ({count} documents)");
        bounded(together, "the number of changes", count, COMMIT_CHANGES_MAX)?;
        let first = self.vector.seen(&writer) + 1;
        let commit = CommitRange::of(first, count);
        let mut dots = (first..).map(|seq| Dot { writer, seq });
        let mut before = self.hash_of(&Dot { writer, seq: first - 1 });
        let mut change = |path: Path, edit: Edit| {
            let dot = if edit.is_empty() { None } else { dots.next() };
            let link = |dot| Link { dot, before, commit };
            let change = dot.map(|dot| self.change_of(&path, edit, link(dot), actor, clock, now));
            before = change.as_ref().map(|change| change.hash()).or(before);
            (path, change)
        };
        let prepared: Vec<_> = said.into_iter().map(|(path, edit)| change(path, edit)).collect();
        let changes = || prepared.iter().filter_map(|(_, change)| change.as_ref());
        let size = changes().map(|change| change.size_bytes()).sum();
        bounded(together, "the size in bytes", size, COMMIT_BYTES_MAX)?;
        for change in changes() {
            // What is acknowledged must be taken by all.
            change.check().map_err(|why| WriteError::Unfit { path: change.path.clone(), why })?;
        }
        self.room_for(changes())?;
        Ok(prepared)
    }

    /// An edit as a change of this node. Its stamp is later than all that the document keeps,
    /// also where such a change came from a clock far ahead, which the local clock does not follow: so
    /// history reads in order. Only where no later stamp is left, it is that of the local clock.
    fn change_of(
        &self,
        path: &Path,
        edit: Edit,
        Link { dot, before, commit }: Link,
        actor: &Arc<Actor>,
        clock: &mut HybridClock,
        now: Now,
    ) -> SignedChange {
        let empty = Document::default();
        let document = self.document(path).unwrap_or(&empty);
        let at = clock.tick(now);
        let later = document.latest_stamp().map(|latest| latest.at.next());
        let at = at.max(later.filter(|later| later.wall_ms() <= WALL_MS_MAX).unwrap_or(at));
        let known = |writer: &Writer| known(&self.vector, &self.floor, writer);
        let seen = |extent| {
            // Nothing supersedes a terminal field.
            let is_named = |field: &&Field| !is_terminal(path, field);
            let based_on = match edit.remove {
                true => {
                    let fields = document.touched_fields(extent).filter(is_named);
                    document.seen(fields, &known, extent)
                }
                false => {
                    let fields = edit.set.keys().chain(&edit.unset).filter(is_named);
                    document.seen(fields, &known, extent)
                }
            };
            let met = edit.remove.then(|| document.removals_met(&known, extent));
            (based_on, document.removals_seen(&known, extent), met)
        };
        let mut said = seen(Extent::All);
        for brief in [Extent::Siblings(16), Extent::Siblings(1)] {
            let named = said.0.values().chain([&said.1]).chain(&said.2).map(|dots| dots.len());
            if named.sum::<usize>() > named_max(path) {
                said = seen(brief);
            }
        }
        let (mut based_on, mut removals_seen, mut met) = said;
        // Others can name changes of this node that it has not written.
        let lists = based_on.iter_mut().map(|(_, dots)| dots);
        for dots in lists.chain([&mut removals_seen]).chain(&mut met) {
            if dots.iter().any(|seen| seen.writer == dot.writer && seen.seq >= dot.seq) {
                let own = |seen: &Dot| seen.writer == dot.writer && seen.seq >= dot.seq;
                let before = Dot { seq: dot.seq - 1, ..dot };
                let named = dots.iter().map(|seen| if own(seen) { before } else { *seen });
                *dots = named.filter(|seen| seen.seq > 0).collect();
            }
        }
        let takes_over = met.filter(|met| *met != removals_seen);
        let trial = edit.until_ms.map(|until_ms| {
            let fields = edit.set.keys().chain(&edit.unset);
            let before = fields.filter_map(|f| Some((f.clone(), document.lasting(f)?.clone())));
            Box::new(Trial {
                until_ms,
                before: before.collect::<BTreeMap<_, _>>().into_iter().collect(),
            })
        });
        let change = Change {
            datacenter: self.datacenter,
            dot,
            before,
            at,
            path: path.clone(),
            set: edit.set.into_iter().collect(),
            apart: SmallMap::default(),
            unset: edit.unset.into_iter().collect(),
            remove: edit.remove,
            based_on,
            removals_seen,
            takes_over,
            commit,
            trial,
            actor: actor.clone(),
        };
        SignedChange::unsigned(change)
    }

    /// The part of an edit that the document does not say already, checked against the bounds of a
    /// document.
    fn effective(&self, path: &Path, mut edit: Edit) -> Result<Edit, WriteError> {
        let empty = Document::default();
        let document = self.document(path).unwrap_or(&empty);
        if let Some(expected) = edit.if_tag.take() {
            let found = self.document(path).map_or(NOTHING.to_owned(), Document::tag);
            if found != expected && (expected != NOTHING || document.exists()) {
                return Err(WriteError::Changed { path: path.clone(), expected, found });
            }
        }
        let is_gone = !document.exists() && !document.has_conflicts();
        if edit.remove && is_gone && !document.keeps_ended() {
            return Err(WriteError::NoDocument(path.clone()));
        }
        if let Some(field) = edit.unset.iter().find(|f| document.says_already(f, None)) {
            return Err(match document.exists() {
                true => WriteError::NoField { path: path.clone(), field: field.clone() },
                false => WriteError::NoDocument(path.clone()),
            });
        }
        if edit.remove && edit.until_ms.is_some() {
            // A removal is final; a trial takes the fields away.
            edit.remove = false;
            edit.unset = document.fields().map(|(field, ..)| field.clone()).collect();
        }
        edit.set.retain(|field, value| !document.says_already(field, Some(value)));
        // Nothing takes a terminal field away.
        edit.unset.retain(|field| !is_terminal(path, field));
        let depth = edit.set.values().map(codec::json_depth).max().unwrap_or(0);
        let of = || path.to_string();
        bounded(of, "the nesting of a value", depth, codec::JSON_DEPTH_MAX)?;
        // Two sides of a partition can make a document larger together than one write may. So an edit
        // that does not add to its document is bounded by what it sets alone.
        // So is an edit of a member's record, or one that ends something: any member could fill that record up.
        let stands_alone =
            is_small_record(path) || edit.set.keys().any(|field| is_terminal(path, field));
        let document = if stands_alone { &empty } else { document };
        let count = match document.count_with(&edit.set, &edit.unset) {
            more if more > document.count() => more,
            _ => edit.set.len(),
        };
        bounded(of, "the number of its fields", count, FIELDS_MAX)?;
        let size = match document.size_with(edit.set.iter(), edit.unset.iter()) {
            more if more > document.size() => more,
            _ => empty.size_with(edit.set.iter(), [].iter()),
        };
        bounded(of, "its size in bytes", size, DOCUMENT_BYTES_MAX)?;
        Ok(edit)
    }
}

fn bounded(
    of: impl FnOnce() -> String,
    what: &'static str,
    size: usize,
    bound: usize,
) -> Result<(), WriteError> {
    if size > bound { Err(WriteError::Bound { of: of(), what, size, bound }) } else { Ok(()) }
}
