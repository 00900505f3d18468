//! The production storage backend: an append-only log file, synced on each commit.
//!
//! A single commit costs one `pwrite` and one `fdatasync`. The file is compacted when it exceeds
//! both [`COMPACT_BYTES_MIN`] and twice the size of its live records, or on request. Compaction
//! copies the live records into a new file, syncs it and renames it over the old one, so a crash
//! leaves one of the two.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Seek as _, SeekFrom, Write as _};
use std::mem;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use peerage_base::atomic_file;
use peerage_crdt::GcWatermark;
use peerage_types::id::NodeId;

use super::files;
use super::folder::Folder;
use super::header::{HEADER_LEN, Header};
use super::live_bytes::LiveBytes;
use super::node_info::{self, Label, NodeInfoFile};
use super::record::{self, RecordPosition, RecordSubject, Value};
use super::replay::{JournalContents, Replay};
use super::scan::{ValueLocation, scan_journal};
use super::{Damage, Disk, Failure, RecoveredState, Report, StoreError, Write};

/// Minimum file size for automatic compaction, in bytes.
pub(super) const COMPACT_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// The file name in the data directory.
pub(super) const NAME: &str = "journal";

/// File name of the new journal while a rewrite is in progress.
pub(super) const TEMP_NAME: &str = "journal.new";
/// File name of the copy that is kept when a damaged journal is rewritten.
pub(super) const DAMAGED: &str = "journal.damaged";
/// File name of the bytes that were cut off after the last valid commit.
pub(super) const TORN: &str = "journal.torn";

/// The message for a journal whose records are all lost.
pub(super) const LOST_ALL: &str = "it is truncated at the start, so all its data is lost";

/// The journal of a data directory. It keeps the directory locked.
#[derive(Debug)]
pub struct Journal {
    folder: Arc<Folder>,
    path: PathBuf,
    file: File,
    /// The node that owns the journal; `None` if neither the header nor a record identifies it.
    owner: Option<NodeId>,
    /// The node's name and cluster, once they are known.
    label: Option<Label>,
    /// The offset of the next commit, right after the last valid one.
    end: u64,
    /// The number of the last commit.
    commit: u64,
    /// The size of the commit at `end` that is written, but not synced yet.
    unsynced_bytes: u64,
    /// The sizes of the live records.
    live: LiveBytes,
    /// File size above which the journal is compacted automatically, in bytes. It is raised after a
    /// failed compaction, so that a full disk does not cause a retry after every commit.
    rewrite_threshold: u64,
    /// Whether the last compaction failed. If so, the next one waits until the file exceeds
    /// `rewrite_threshold`.
    rewrite_failed: bool,
    /// Whether anything before `end` is unreadable.
    damaged: bool,
    /// Corrupt records that compaction has dropped from the file since the agent started. They are
    /// remembered so that a backup can report that it is incomplete.
    dropped_damage: Damage,
    /// The number of bytes after `end`: the remains of an unfinished commit, or of commits that the
    /// disk damaged.
    torn_tail_bytes: u64,
    /// Whether the file ends with a close marker.
    has_close_marker: bool,
    /// Whether the header is unreadable.
    is_header_damaged: bool,
    /// Whether the file is cut off within the records that were written when it was created.
    is_truncated: bool,
    /// The error that left the on-disk state unknown; all later commits fail with it. After a
    /// failed sync, the page cache can hold bytes that never reached the disk.
    fatal_error: Option<StoreError>,
}

impl Journal {
    /// Durably creates the journal in a data directory that has none.
    pub(super) fn create(folder: &Folder, owner: &NodeId) -> Result<(), StoreError> {
        let path = folder.path().join(NAME);
        let temp_path = folder.path().join(TEMP_NAME);
        files::remove_if_exists(&temp_path).map_err(StoreError::at("remove", &temp_path))?;
        write_journal_file(&temp_path, owner, 0, &JournalContents::default(), |value: &Value| {
            Ok(value.clone())
        })?;
        rename_durably(&temp_path, &path)
    }

    /// Opens the journal of a data directory and returns it with its contents. The file is not
    /// modified: a torn commit was never acknowledged, and the next commit truncates it.
    ///
    /// # Errors
    /// [`StoreError`] for an unsupported format, a file that is not a journal, or an I/O error.
    pub fn open(folder: Arc<Folder>) -> Result<(Self, RecoveredState), StoreError> {
        let path = folder.path().join(NAME);
        let file = files::open_regular_file(&path, OpenOptions::new().read(true).write(true))
            .map_err(StoreError::at("open", &path))?;
        let mut header = [0; HEADER_LEN];
        let read = read_file_start(&file, &mut header).map_err(StoreError::at("open", &path))?;
        let mut journal = Self {
            folder,
            path: path.clone(),
            file,
            owner: None,
            label: None,
            end: 0,
            commit: 0,
            unsynced_bytes: 0,
            live: LiveBytes::default(),
            rewrite_threshold: COMPACT_BYTES_MIN,
            rewrite_failed: false,
            damaged: false,
            dropped_damage: Damage::default(),
            torn_tail_bytes: 0,
            has_close_marker: false,
            is_truncated: false,
            is_header_damaged: false,
            fatal_error: None,
        };

        let header = Header::parse(&header[..read]);
        if let Header::Format(found) = header {
            return Err(StoreError::unsupported_format(journal.folder.path(), path, found));
        }
        let contents =
            journal.scan_and_recover(|value, _| Value::from(value), |value| value.len())?;
        journal.owner = match header {
            Header::Current(node) => Some(node),
            _ => contents.owner,
        };
        if journal.commit == 0 {
            return Err(match header {
                Header::Current(_) => journal.damaged_error(LOST_ALL),
                _ => journal.not_a_journal_error(read),
            });
        }
        // A new file ends with a marker and is synced before it is renamed, so a file without any
        // marker has been truncated.
        journal.is_truncated = !contents.has_marker && !journal.damaged;
        journal.is_header_damaged = header == Header::Damaged;
        journal.damaged |= journal.is_header_damaged || contents.owner != journal.owner;
        let image = journal.build_recovered_state(contents);
        Ok((journal, image))
    }

    /// Returns the error for a file with neither a header nor any record.
    fn not_a_journal_error(&self, bytes_read: usize) -> StoreError {
        match bytes_read {
            0 => self.damaged_error("it is empty, so all its data is lost"),
            _ => self.damaged_error("it does not have the header of a peerage journal"),
        }
    }

    pub(super) fn damaged_error(&self, what: &str) -> StoreError {
        let what = format!("{} is damaged: {what}", self.path.display());
        StoreError::inconsistent_data_dir(
            self.folder.path(),
            what,
            "Restore the file from a backup of this host",
        )
    }

    /// Scans the file and positions the journal after its last valid commit. `convert_value`
    /// converts each value for storage, and `size` returns the length of a converted value.
    fn scan_and_recover<V>(
        &mut self,
        convert_value: impl FnMut(&[u8], ValueLocation) -> V,
        size: impl Fn(&V) -> usize,
    ) -> Result<JournalContents<V>, StoreError> {
        let len = self.file.metadata().map_err(|e| self.io_error("read", &e))?.len();
        let scanned =
            scan_journal(&self.file, len, convert_value).map_err(|e| self.io_error("read", &e))?;
        let replay = scanned.replay;
        self.torn_tail_bytes = len.saturating_sub(replay.end);
        self.end = replay.end;
        self.commit = replay.commit;
        self.damaged = !replay.contents.damage().is_none();
        self.live = LiveBytes::from_contents(&replay.contents, size);
        self.has_close_marker = false;
        Ok(replay.contents)
    }

    /// Cuts off the incomplete commit at the end of the file, and saves its bytes to a separate
    /// file. They are saved because they could be an acknowledged commit that the disk corrupted.
    fn truncate_torn_tail(&mut self) -> Result<(), StoreError> {
        if self.torn_tail_bytes == 0 {
            return Ok(());
        }
        let saved_path = self.folder.path().join(TORN);
        if let Err(error) =
            self.copy_bytes_from(self.end, &saved_path).and_then(|copy| copy.sync_all())
        {
            // The torn tail is not needed, so failing to save it on a full disk must not block the
            // commit.
            tracing::warn!(%error, path = %saved_path.display(), "the torn end could not be kept");
        }
        self.file.set_len(self.end).map_err(|e| self.io_error("write", &e))?;
        self.file.sync_all().map_err(|e| self.io_error("write", &e))?;
        self.torn_tail_bytes = 0;
        Ok(())
    }

    /// Replaces the file at `path` with the journal's raw bytes from `offset` on. Does not sync it.
    fn copy_bytes_from(&self, offset: u64, path: &Path) -> io::Result<File> {
        files::remove_if_exists(path)?;
        let mut to = files::create_private(path)?;
        let mut from = files::open_for_reading(&self.path)?;
        from.seek(SeekFrom::Start(offset))?;
        io::copy(&mut from, &mut to)?;
        Ok(to)
    }

    /// Returns the node that owns the journal, if known.
    pub(super) fn owner(&self) -> Option<NodeId> {
        self.owner
    }

    /// Sets the owner of a journal whose owner record was lost.
    pub(super) fn set_owner(&mut self, node: NodeId) {
        self.owner = Some(node);
    }

    /// Returns the number of commits, including compacted ones.
    pub(super) fn commit_count(&self) -> u64 {
        self.commit
    }

    /// Returns whether the file is cut off within the records that were written when it was
    /// created. A power failure cannot cause this.
    pub(super) fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    /// Returns the number of bytes after the last valid commit.
    pub(super) fn torn_bytes(&self) -> u64 {
        self.torn_tail_bytes
    }

    /// Replaces the journal with a new file that holds only the live records. If the journal is
    /// damaged, a copy is kept for the operator.
    fn rewrite_live_records(&mut self) -> Result<(), StoreError> {
        self.truncate_torn_tail()?;
        let temp_path = self.folder.path().join(TEMP_NAME);
        files::remove_if_exists(&temp_path).map_err(StoreError::at("remove", &temp_path))?;
        let damage = self.copy_to(&temp_path).inspect_err(|_| {
            // The partial copy would waste space on a disk that may be full.
            let _ = files::remove_if_exists(&temp_path);
        })?;
        if self.damaged {
            let copy_path = self.folder.path().join(DAMAGED);
            self.copy_bytes_from(0, &copy_path).map_err(StoreError::at("write", &copy_path))?;
        }
        // After the rename the old file has no name. If the new file cannot be opened, the journal
        // must take no more commits.
        let swapped = rename_durably(&temp_path, &self.path).and_then(|()| {
            let file =
                files::open_regular_file(&self.path, OpenOptions::new().read(true).write(true));
            self.file = file.map_err(|e| self.io_error("open", &e))?;
            self.is_header_damaged = false;
            self.dropped_damage = damage;
            self.scan_and_recover(|value, _| value.len(), |size| *size).map(drop)
        });
        self.fatal_error = swapped.as_ref().err().cloned();
        swapped
    }

    fn build_recovered_state(&self, contents: JournalContents<Value>) -> RecoveredState {
        let mut image = into_recovered_state(contents);
        image.damage.header = self.is_header_damaged;
        image
    }

    /// Returns the damage found by a scan of the file.
    fn damage_from_replay<V>(&self, replay: &Replay<V>) -> Damage {
        let mut damage = replay.contents.damage();
        // Every commit before `self.end` was acknowledged. If the scan stops earlier, the rest is
        // corrupt and not just an interrupted write.
        damage.unnamed += usize::from(replay.end < self.end);
        damage
    }

    /// Writes `node.about` with the journal's owner and commit count.
    fn write_node_info_file(&self, commit: u64) -> Result<(), StoreError> {
        match (&self.label, self.owner) {
            (Some(label), Some(node)) => {
                let about = NodeInfoFile { node, commit, label: label.clone() };
                about.write(self.folder.path())
            }
            _ => Ok(()),
        }
    }

    /// Appends the encoded records of one commit.
    fn append_records(&mut self, out: &[u8]) -> Result<(), StoreError> {
        if let Err(error) = self.file.write_all_at(out, self.end) {
            let error = self.io_error("write", &error);
            // Running out of space is recoverable without a restart, provided that the partial
            // commit is truncated.
            let is_recoverable = matches!(
                error,
                StoreError::Failed { failure: Failure::Full | Failure::TooLarge, .. }
            );
            if !is_recoverable || self.file.set_len(self.end).is_err() {
                self.fatal_error = Some(error.clone());
            }
            return Err(error);
        }
        self.unsynced_bytes = out.len() as u64;
        Ok(())
    }

    fn io_error(&self, attempt: &'static str, error: &io::Error) -> StoreError {
        StoreError::from_io(attempt, &self.path, error)
    }

    /// Returns the data directory.
    pub fn folder(&self) -> &Arc<Folder> {
        &self.folder
    }
}

impl Disk for Journal {
    fn load(&mut self) -> Result<RecoveredState, StoreError> {
        let scanned = scan_journal(&self.file, self.end, |value, _| value.into())
            .map_err(|e| self.io_error("read", &e))?;
        Ok(self.build_recovered_state(scanned.replay.contents))
    }

    fn append(&mut self, writes: &[Write]) -> Result<(), StoreError> {
        if let Some(error) = &self.fatal_error {
            return Err(error.clone());
        }
        let Some(last) = writes.len().checked_sub(1) else { return Ok(()) };
        self.truncate_torn_tail()?;
        let size = writes.iter().map(|write| record::estimate_size(write).unwrap_or(0)).sum();
        let mut out = Vec::with_capacity(size);
        for (index, write) in writes.iter().enumerate() {
            let (subject, value) = record::subject_and_value(write)?;
            let position = RecordPosition {
                commit: self.commit + 1,
                index: u32::try_from(index).expect("a group is bounded by GROUP_BYTES_MAX"),
                last: index == last,
            };
            record::append_record(&mut out, self.end, position, &subject, &value);
        }
        self.has_close_marker = false;
        self.append_records(&out)?;

        for write in writes {
            self.live.record_write(write);
        }
        if writes.iter().any(|write| matches!(write, Write::Repaired | Write::ClearReplica)) {
            self.dropped_damage = Damage::default();
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        let bytes = mem::take(&mut self.unsynced_bytes);
        if bytes == 0 {
            return Ok(());
        }
        if let Err(error) = self.file.sync_data() {
            let error = self.io_error("sync", &error);
            self.fatal_error = Some(error.clone());
            return Err(error);
        }
        self.end += bytes;
        self.commit += 1;
        Ok(())
    }

    fn check(&mut self) -> Result<Report, StoreError> {
        let scanned =
            scan_journal(&self.file, self.end, |_, _| ()).map_err(|e| self.io_error("read", &e))?;
        let mut damage = self.damage_from_replay(&scanned.replay);
        let mut header = [0; HEADER_LEN];
        let read =
            read_file_start(&self.file, &mut header).map_err(|e| self.io_error("read", &e))?;
        damage.header = match Header::parse(&header[..read]) {
            Header::Current(node) => Some(node) != self.owner,
            _ => true,
        };
        Ok(Report { records: scanned.records, bytes: self.end, damage })
    }

    fn copy_to(&mut self, path: &Path) -> Result<Damage, StoreError> {
        let scanned = scan_journal(&self.file, self.end, |_, location| location)
            .map_err(|e| self.io_error("read", &e))?;
        let owner = self.owner.unwrap_or(NodeId([0; 32]));
        let contents = &scanned.replay.contents;
        write_journal_file(path, &owner, self.commit, contents, |value| {
            value.read_from(&self.file)
        })?;
        let damage = self.damage_from_replay(&scanned.replay);
        Ok(if damage.is_none() { self.dropped_damage.clone() } else { damage })
    }

    fn tidy(&mut self) -> Result<(), StoreError> {
        let has_grown = self.end > self.rewrite_threshold && self.end / 2 > self.live.bytes();
        let is_backing_off = self.rewrite_failed && self.end <= self.rewrite_threshold;
        let needs_rewrite = has_grown || self.damaged;
        if self.fatal_error.is_some() || is_backing_off || !needs_rewrite {
            return Ok(());
        }
        let rewritten = self.rewrite_live_records();
        self.rewrite_failed = rewritten.is_err();
        self.rewrite_threshold = match rewritten {
            Ok(()) => COMPACT_BYTES_MIN,
            Err(_) => self.end + COMPACT_BYTES_MIN,
        };
        rewritten
    }

    fn compact(&mut self) -> Result<(), StoreError> {
        match &self.fatal_error {
            Some(error) => Err(error.clone()),
            None => self.rewrite_live_records(),
        }
    }

    fn size_bytes(&self) -> u64 {
        self.end
    }

    fn label(&mut self, label: &Label) -> Result<(), StoreError> {
        self.label = Some(label.clone());
        self.write_node_info_file(self.commit)
    }

    fn rebind(&mut self, node: &NodeId) -> Result<(), StoreError> {
        let previous_owner = self.owner.replace(*node);
        let rebound = self.rewrite_live_records();
        // If the error is not fatal, the rewrite failed before the rename, so the old file remains.
        if rebound.is_err() && self.fatal_error.is_none() {
            self.owner = previous_owner;
        }
        // Drop the label and delete `node.about`, because both describe the previous owner.
        self.label = None;
        let about = self.folder.path().join(node_info::NAME);
        rebound.and_then(|()| {
            files::remove_if_exists(&about).map_err(StoreError::at("remove", &about))
        })
    }

    fn close(&mut self) -> Result<(), StoreError> {
        if self.fatal_error.is_none() && !self.has_close_marker {
            self.truncate_torn_tail()?;
            let before = self.commit;
            let mut out = Vec::new();
            let position = RecordPosition { commit: before + 1, index: 0, last: true };
            record::append_record(&mut out, self.end, position, &RecordSubject::Mark, &[]);
            self.append_records(&out)?;
            self.sync()?;
            self.has_close_marker = true;
            // `node.about` gets the commit count without the close marker. Otherwise a lost marker
            // would be reported as a lost commit.
            self.write_node_info_file(before)?;
        }
        Ok(())
    }
}

/// Reads the contents of a journal file that is no longer written to.
pub(super) fn read_journal_file(path: &Path) -> io::Result<RecoveredState> {
    let file = files::open_for_reading(path)?;
    let scanned = scan_journal(&file, file.metadata()?.len(), |value, _| value.into())?;
    Ok(into_recovered_state(scanned.replay.contents))
}

/// Durably writes a new journal file. Each record is its own commit, so that damage to one does not
/// affect the others. A final marker shows that the file is complete. Commit numbers continue from
/// `last_commit`, so they never decrease.
pub(super) fn write_journal_file<V>(
    path: &Path,
    owner: &NodeId,
    last_commit: u64,
    contents: &JournalContents<V>,
    fetch: impl FnMut(&V) -> io::Result<Value>,
) -> Result<(), StoreError> {
    write_records(path, owner, last_commit, contents, fetch).map_err(StoreError::at("create", path))
}

fn write_records<V>(
    path: &Path,
    owner: &NodeId,
    mut commit: u64,
    contents: &JournalContents<V>,
    mut fetch: impl FnMut(&V) -> io::Result<Value>,
) -> io::Result<()> {
    let file = files::create_private(path)?;
    let mut out = BufWriter::new(&file);
    out.write_all(&Header::encode(owner))?;

    let mut at = HEADER_LEN as u64;
    let mut put = |subject: RecordSubject, value: &[u8]| {
        let mut bytes = Vec::new();
        commit += 1;
        let position = RecordPosition { commit, index: 0, last: true };
        record::append_record(&mut bytes, at, position, &subject, value);
        at += bytes.len() as u64;
        out.write_all(&bytes)
    };
    put(RecordSubject::Owner(*owner), &[])?;
    for (name, value) in &contents.meta {
        put(RecordSubject::Meta(name.clone()), &fetch(value)?)?;
    }
    for (dot, value) in &contents.changes {
        put(RecordSubject::Put(*dot), &fetch(value)?)?;
    }
    let watermark = contents.watermark(&mut fetch)?;
    for (writer, seq) in contents.version_vector(&watermark) {
        put(RecordSubject::Seen(writer, seq), &[])?;
    }
    for (writer, tally) in contents.signed_heads(&watermark) {
        put(RecordSubject::Tally(*writer), &fetch(tally)?)?;
    }
    if watermark != GcWatermark::default() {
        put(RecordSubject::Floor, &watermark.encode())?;
    }
    for damage_record in contents.damage_records() {
        put(damage_record, &[])?;
    }
    put(RecordSubject::Mark, &[])?;

    out.flush()?;
    file.sync_all()?;
    atomic_file::sync_parent_dir(path)
}

pub(super) fn into_recovered_state(contents: JournalContents<Value>) -> RecoveredState {
    let floor = contents.watermark(|value| Ok(value.clone())).unwrap_or_default();
    RecoveredState {
        seen: contents.version_vector(&floor),
        tallies: contents.signed_heads(&floor).map(|(_, tally)| tally.clone()).collect(),
        floor,
        damage: contents.damage(),
        changes: contents.changes.into_values().collect(),
        meta: contents.meta.into_iter().map(|(name, value)| (name, value.to_vec())).collect(),
    }
}

/// Renames a file and syncs its directory.
pub(super) fn rename_durably(from: &Path, to: &Path) -> Result<(), StoreError> {
    atomic_file::rename_durably(from, to).map_err(StoreError::at("create", to))
}

/// Reads from the start of a file until `bytes` is full or the file ends.
fn read_file_start(file: &File, bytes: &mut [u8]) -> io::Result<usize> {
    let mut read = 0;
    loop {
        match file.read_at(&mut bytes[read..], read as u64)? {
            0 => return Ok(read),
            more => read += more,
        }
    }
}
