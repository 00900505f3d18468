//! Replays journal records into state, distinguishing torn writes from damage.
//!
//! A commit is valid when all its records are present. A power failure may tear the last commit of
//! a file; that commit was never acknowledged and is dropped entirely. An incomplete earlier commit
//! is damage, since the later commit proves that it was acknowledged: its readable records are
//! applied, and the rest are reported. Damage to the very last commit is indistinguishable from a
//! torn write, so the node then starts from a state that is one commit older.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use peerage_crdt::{Dot, GcCertificate, GcWatermark, Writer};
use peerage_types::id::NodeId;

use super::Damage;
use super::record::{RecordHeader, RecordSubject, Value};

/// The replayed state, with changes and metadata values represented as `V`.
#[derive(Debug, Clone)]
pub(super) struct JournalContents<V> {
    pub(super) changes: BTreeMap<Dot, V>,
    pub(super) meta: BTreeMap<String, V>,
    /// The node that owns the journal.
    pub(super) owner: Option<NodeId>,
    /// Whether a marker record was read. Every new journal ends with one, so a file without any has
    /// been truncated.
    pub(super) has_marker: bool,
    /// The version vector as recorded, which may still cover lost changes.
    seen: BTreeMap<Writer, u64>,
    /// For each writer whose latest change was discarded: the signed id and hash of that change.
    heads_by_writer: BTreeMap<Writer, V>,
    /// The last full GC watermark record.
    watermark_record: Option<V>,
    /// The garbage-collection rounds recorded after the last full watermark record.
    gc_rounds: Vec<V>,
    is_watermark_lost: bool,
    lost_changes: BTreeSet<Dot>,
    lost_meta: BTreeSet<String>,
    unidentified_regions: usize,
}

impl<V> Default for JournalContents<V> {
    fn default() -> Self {
        Self {
            changes: BTreeMap::new(),
            meta: BTreeMap::new(),
            owner: None,
            has_marker: false,
            seen: BTreeMap::new(),
            heads_by_writer: BTreeMap::new(),
            watermark_record: None,
            gc_rounds: Vec::new(),
            is_watermark_lost: false,
            lost_changes: BTreeSet::new(),
            lost_meta: BTreeSet::new(),
            unidentified_regions: 0,
        }
    }
}

impl<V> JournalContents<V> {
    /// Applies one record. `value` is `None` if its checksum is wrong.
    pub(super) fn apply_record(&mut self, subject: RecordSubject, value: Option<V>) {
        match (subject, value) {
            (RecordSubject::Put(dot), Some(value)) => {
                self.lost_changes.remove(&dot);
                self.changes.insert(dot, value);
            }
            (RecordSubject::Put(dot), None) => {
                self.changes.remove(&dot);
                self.lost_changes.insert(dot);
            }
            (RecordSubject::Forget(dot), _) => {
                self.changes.remove(&dot);
                self.lost_changes.remove(&dot);
            }
            (RecordSubject::Seen(writer, seq), _) => {
                self.seen.insert(writer, seq);
            }
            (RecordSubject::Meta(name), Some(value)) => {
                self.lost_meta.remove(&name);
                self.meta.insert(name, value);
            }
            (RecordSubject::Meta(name), None) | (RecordSubject::Lost(name), _) => {
                self.meta.remove(&name);
                self.lost_meta.insert(name);
            }
            (RecordSubject::MetaDelete(name), _) => {
                self.meta.remove(&name);
                self.lost_meta.remove(&name);
            }
            (RecordSubject::ClearReplica, _) => {
                self.changes.clear();
                self.seen.clear();
                self.heads_by_writer.clear();
                self.lost_changes.clear();
                self.clear_watermark();
            }
            (RecordSubject::Floor, Some(value)) => {
                self.clear_watermark();
                self.watermark_record = Some(value);
            }
            (RecordSubject::Cut, Some(value)) => self.gc_rounds.push(value),
            (RecordSubject::Floor | RecordSubject::Cut, None) => self.is_watermark_lost = true,
            // A corrupt record of this kind is dropped without reporting damage. It only proves to
            // peers that this node received a writer's latest change.
            (RecordSubject::Tally(writer), Some(value)) => {
                drop(self.heads_by_writer.insert(writer, value))
            }
            (RecordSubject::Tally(writer), None) => drop(self.heads_by_writer.remove(&writer)),
            (RecordSubject::Mark, _) => self.has_marker = true,
            (RecordSubject::Owner(node), _) => self.owner = Some(node),
            (RecordSubject::Gap, _) => self.unidentified_regions += 1,
            (RecordSubject::Repaired, _) => {
                self.seen = self.version_vector_before_damage().into_iter().collect();
                if !self.is_watermark_valid() {
                    self.clear_watermark();
                }
                self.lost_changes.clear();
                self.lost_meta.clear();
                self.unidentified_regions = 0;
                self.has_marker = true;
            }
        }
    }

    /// Returns the records that a rewritten journal needs in order to keep reporting lost metadata
    /// and unreadable regions. Lost changes need no record, because the version vector already
    /// excludes them.
    pub(super) fn damage_records(&self) -> impl Iterator<Item = RecordSubject> {
        let lost = self.lost_meta.iter().cloned().map(RecordSubject::Lost);
        lost.chain((self.unidentified_regions > 0).then_some(RecordSubject::Gap))
    }

    fn clear_watermark(&mut self) {
        self.watermark_record = None;
        self.is_watermark_lost = false;
        self.gc_rounds.clear();
    }

    /// Returns whether the GC watermark is valid, meaning that neither it nor any change is lost.
    fn is_watermark_valid(&self) -> bool {
        !self.is_watermark_lost && self.lost_changes.is_empty() && self.unidentified_regions == 0
    }

    /// Returns the last full GC watermark record.
    pub(super) fn watermark_record(&self) -> Option<&V> {
        self.watermark_record.as_ref()
    }

    /// Returns the garbage-collection watermark. If a change was lost, it returns an empty one,
    /// because the watermark would falsely claim that this node has all changes below it.
    pub(super) fn watermark(
        &self,
        mut fetch: impl FnMut(&V) -> io::Result<Value>,
    ) -> io::Result<GcWatermark> {
        let mut watermark = GcWatermark::default();
        if !self.is_watermark_valid() {
            return Ok(watermark);
        }
        let unreadable = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        if let Some(record) = &self.watermark_record {
            watermark = GcWatermark::decode(&fetch(record)?).map_err(unreadable)?;
        }
        for round in &self.gc_rounds {
            watermark.add(&GcCertificate::decode(&fetch(round)?).map_err(unreadable)?);
        }
        Ok(watermark)
    }

    /// Returns the version vector, without the writers that the watermark has retired. Each entry
    /// stops before the writer's first lost change. The vector is empty if a damaged record could
    /// not be identified.
    pub(super) fn version_vector(&self, watermark: &GcWatermark) -> Vec<(Writer, u64)> {
        let mut seen = self.version_vector_before_damage();
        seen.retain(|(writer, _)| !watermark.has_closed(writer));
        seen
    }

    /// Returns the signed id and hash of each writer's discarded latest change. Writers that the
    /// watermark has retired are skipped.
    pub(super) fn signed_heads(
        &self,
        watermark: &GcWatermark,
    ) -> impl Iterator<Item = (&Writer, &V)> {
        self.heads_by_writer.iter().filter(|(writer, _)| !watermark.has_closed(writer))
    }

    fn version_vector_before_damage(&self) -> Vec<(Writer, u64)> {
        if self.unidentified_regions > 0 {
            return Vec::new();
        }
        let mut seen = self.seen.clone();
        for dot in &self.lost_changes {
            if let Some(seq) = seen.get_mut(&dot.writer) {
                *seq = (*seq).min(dot.seq.saturating_sub(1));
            }
        }
        seen.into_iter().collect()
    }

    pub(super) fn damage(&self) -> Damage {
        Damage {
            changes: self.lost_changes.iter().copied().collect(),
            meta: self.lost_meta.iter().cloned().collect(),
            unnamed: self.unidentified_regions,
            floor: self.is_watermark_lost,
            header: false,
        }
    }
}

/// Consumes a file's records in order, and separates valid commits from a torn tail.
#[derive(Debug)]
pub(super) struct Replay<V> {
    pub(super) contents: JournalContents<V>,
    /// The end offset of the valid commits. Anything after it is a torn commit.
    pub(super) end: u64,
    /// The number of the last valid commit.
    pub(super) commit: u64,
    /// The commit whose records are being read. An incomplete commit stays here until a later
    /// commit shows that it had been acknowledged.
    open: Option<OpenCommit<V>>,
    /// Whether there are unreadable bytes between the last complete commit and the next record.
    has_pending_gap: bool,
}

#[derive(Debug)]
struct OpenCommit<V> {
    commit: u64,
    records: Vec<(RecordSubject, Option<V>)>,
    is_intact: bool,
    has_last_record: bool,
    gaps: usize,
    end: u64,
}

impl<V> Replay<V> {
    /// Starts a replay at offset `start`, after the file header.
    pub(super) fn new(start: u64) -> Self {
        Self {
            contents: JournalContents::default(),
            end: start,
            commit: 0,
            open: None,
            has_pending_gap: false,
        }
    }

    /// Handles the next record, which spans the offsets `at` to `end`.
    pub(super) fn on_record(&mut self, at: u64, end: u64, head: RecordHeader, value: Option<V>) {
        let position = head.position;
        if self.open.as_ref().is_some_and(|open| open.commit != position.commit) {
            self.apply_open_commit();
        }
        let open = self.open.get_or_insert_with(|| {
            let starts_commit = position.index == 0;
            if starts_commit {
                // Unreadable bytes before the first record of a commit count as damage, because
                // they belonged to an earlier, acknowledged commit.
                self.contents.unidentified_regions += usize::from(self.has_pending_gap);
                self.end = at;
            }
            let gaps = usize::from(self.has_pending_gap && !starts_commit);
            self.has_pending_gap = false;
            OpenCommit {
                commit: position.commit,
                records: Vec::new(),
                is_intact: starts_commit,
                has_last_record: false,
                gaps,
                end,
            }
        });
        open.is_intact &= value.is_some() && position.index as usize == open.records.len();
        open.has_last_record = position.last;
        open.end = end;
        open.records.push((head.subject, value));
        if open.is_intact && open.has_last_record {
            self.apply_open_commit();
        }
    }

    /// Handles a region that contains no valid record.
    pub(super) fn on_gap(&mut self) {
        match &mut self.open {
            Some(open) => {
                open.is_intact = false;
                open.gaps += 1;
            }
            None => self.has_pending_gap = true,
        }
    }

    /// Applies the readable records of the commit that is being read, and counts its missing
    /// records as damage.
    fn apply_open_commit(&mut self) {
        let Some(open) = self.open.take() else { return };
        for (subject, value) in open.records {
            self.contents.apply_record(subject, value);
        }
        // A missing end counts as one region, unless a gap already accounts for it.
        let missing_end = usize::from(!open.has_last_record && open.gaps == 0);
        self.contents.unidentified_regions += open.gaps + missing_end;
        self.end = open.end;
        self.commit = open.commit;
    }
}
