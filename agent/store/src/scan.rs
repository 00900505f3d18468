//! Reads the records of a journal file in order, skipping over damage.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use super::header::HEADER_LEN;
use super::record::{HEAD_AND_KEY_MAX, RecordHeader, Value};
use super::replay::Replay;

/// Size of the read buffer, in bytes: large enough for sequential throughput, yet small relative to
/// the agent's memory.
const WINDOW_BYTES: usize = 256 * 1024;

/// The offset and length of a value in the file.
#[derive(Debug, Clone, Copy)]
pub(super) struct ValueLocation {
    pub(super) at: u64,
    pub(super) len: usize,
}

impl ValueLocation {
    pub(super) fn read_from(&self, file: &File) -> io::Result<Value> {
        let mut bytes = vec![0; self.len];
        file.read_exact_at(&mut bytes, self.at)?;
        Ok(bytes.into())
    }
}

#[derive(Debug)]
pub(super) struct JournalScan<V> {
    pub(super) replay: Replay<V>,
    pub(super) records: u64,
}

/// Replays the first `len` bytes of the journal file. `convert_value` converts each intact value
/// for storage.
pub(super) fn scan_journal<V>(
    file: &File,
    len: u64,
    convert_value: impl FnMut(&[u8], ValueLocation) -> V,
) -> io::Result<JournalScan<V>> {
    scan_records(file, HEADER_LEN as u64..len, RecordHeader::parse, convert_value)
}

/// Parses the record header at the start of some bytes, given their file offset.
type ParseHeader = fn(&[u8], u64) -> Option<RecordHeader>;

/// Like [`scan_journal`], for the records in a byte range, in the format that `parse` reads.
pub(super) fn scan_records<V>(
    file: &File,
    Range { start, end: scan_end }: Range<u64>,
    parse: ParseHeader,
    mut convert_value: impl FnMut(&[u8], ValueLocation) -> V,
) -> io::Result<JournalScan<V>> {
    let mut scanned = JournalScan { replay: Replay::new(start), records: 0 };
    let mut window = Window { file, scan_end, start, bytes: Vec::new() };
    let mut at = start;
    while at < scan_end {
        let Some(head) = parse(window.read_at(at, HEAD_AND_KEY_MAX)?, at) else {
            scanned.replay.on_gap();
            at = find_next_record_header(&mut window, parse, at + 1)?;
            continue;
        };
        let value_at = at + head.len as u64;
        let located = ValueLocation { at: value_at, len: head.value_len };
        let bytes = window.read_at(value_at, head.value_len)?;
        let value = head.matches_value_checksum(bytes).then(|| convert_value(bytes, located));
        let end = scan_end.min(value_at + head.value_len as u64);
        // The header checksum is valid, so the length is correct and the next record follows the
        // value, even a damaged one.
        scanned.records += 1;
        scanned.replay.on_record(at, end, head, value);
        at = end;
    }
    Ok(scanned)
}

/// Returns the offset of the next record header at or after `at`, or the end of the file.
fn find_next_record_header(
    window: &mut Window<'_>,
    parse: ParseHeader,
    mut at: u64,
) -> io::Result<u64> {
    while at < window.scan_end {
        if parse(window.read_at(at, HEAD_AND_KEY_MAX)?, at).is_some() {
            break;
        }
        at += 1;
    }
    Ok(at)
}

/// A buffered window of the file.
struct Window<'a> {
    file: &'a File,
    /// The offset at which the file is treated as ending.
    scan_end: u64,
    /// The file offset of `bytes`.
    start: u64,
    bytes: Vec<u8>,
}

impl Window<'_> {
    /// Returns `count` bytes from offset `at`, or fewer at the end of the file.
    fn read_at(&mut self, at: u64, count: usize) -> io::Result<&[u8]> {
        let left = usize::try_from(self.scan_end.saturating_sub(at)).unwrap_or(usize::MAX);
        let count = count.min(left);
        let end = self.start + self.bytes.len() as u64;
        if at < self.start || at + count as u64 > end {
            self.bytes.resize(count.max(WINDOW_BYTES).min(left), 0);
            self.start = at;
            self.file.read_exact_at(&mut self.bytes, at)?;
        }
        let from = usize::try_from(at - self.start).expect("the window holds it");
        Ok(&self.bytes[from..from + count])
    }
}
