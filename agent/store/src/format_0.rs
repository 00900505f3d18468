//! Reads the data directories of format 0, which release a154ff7 wrote. Nothing writes this format.
//!
//! Its journal has a header of 16 bytes, which calls itself format 1 and names no node. Records
//! differ from format 1 only in that their checksum does not cover a format number.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use peerage_crdt::SignedChange;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;

use super::record::{HEAD_AND_KEY_MAX, RecordHeader, Value};
use super::scan::scan_records;
use super::{RecoveredState, files, journal, key};

const HEADER: &[u8; 16] = b"peerage-store\0\0\x01";

/// Returns the node of the key file at `path`, if it has format 0: one line of 64 hex digits.
pub(super) fn read_node(path: &Path) -> Option<NodeId> {
    let bytes = files::read_small_file(path).ok()??;
    let seed = HEXLOWER.decode(bytes.trim_ascii()).ok()?.try_into().ok()?;
    Some(Keypair::from_seed(seed).node_id())
}

fn parse_record_header(bytes: &[u8], at: u64) -> Option<RecordHeader> {
    RecordHeader::parse_with_salt(bytes, at, &[])
}

/// Returns whether a file starts with the header and a record of format 0.
pub(super) fn is_journal(file: &File) -> bool {
    let mut start = [0; HEADER.len() + HEAD_AND_KEY_MAX];
    let len = file.read_at(&mut start, 0).unwrap_or(0);
    let record = start[..len].strip_prefix(HEADER);
    record.and_then(|record| parse_record_header(record, HEADER.len() as u64)).is_some()
}

/// Returns the path of the key file or journal in `folder` that has format 0, if one does.
pub(super) fn find_file(folder: &Path) -> Option<PathBuf> {
    let key = folder.join(key::NAME);
    let journal = folder.join(journal::NAME);
    if read_node(&key).is_some() {
        return Some(key);
    }
    let file = files::open_for_reading(&journal).ok()?;
    is_journal(&file).then_some(journal)
}

/// Reads a journal of `len` bytes. Returns its state, with the changes converted by
/// [`SignedChange::convert_format_0`], and a description of any damage. As at the start of an agent,
/// an unfinished last commit is no damage.
pub(super) fn read_journal(file: &File, len: u64) -> io::Result<(RecoveredState, Option<String>)> {
    let records = HEADER.len() as u64..len;
    let scanned = scan_records(file, records, parse_record_header, |v, _| Value::from(v))?;
    let mut image = journal::into_recovered_state(scanned.replay.contents);
    let converted = SignedChange::convert_format_0(&image.changes);
    let converted = Vec::from_iter(converted.filter_map(|change| Some(change.ok()?.bytes())));
    let invalid = image.changes.len() - converted.len();
    let damage = if !image.damage.is_none() {
        Some(image.damage.to_string())
    } else if invalid > 0 {
        Some(format!("{invalid} changes have invalid signatures"))
    } else {
        None
    };
    image.changes = converted;
    Ok((image, damage))
}
