//! Locates the records in a journal file, for tests that damage them.

use crate::header::HEADER_LEN;
use crate::record::{HEAD_LEN, RecordHeader};

/// The location and subject of a record in a journal file.
#[derive(Debug)]
pub struct RecordLayout {
    /// The offsets of the header, the key, the value, and the end of the value.
    pub at: [usize; 4],
    /// The subject of the record, in its `Debug` form.
    pub about: String,
}

/// Lists the records of an undamaged journal.
pub fn record_layouts(bytes: &[u8]) -> Vec<RecordLayout> {
    let mut at = HEADER_LEN;
    let mut records = Vec::new();
    while at < bytes.len() {
        let head = RecordHeader::parse(&bytes[at..], at as u64).expect("the journal is intact");
        let value = at + head.len;
        let end = value + head.value_len;
        let about = format!("{:?}", head.subject);
        records.push(RecordLayout { at: [at, at + HEAD_LEN, value, end], about });
        at = end;
    }
    records
}
