//! Locates the records in a journal file, for tests that damage them.

use crate::header::HEADER_LEN;
use crate::record::{HEAD_LEN, Head};

/// Where a record lies in a journal's file, and what it is about.
#[derive(Debug)]
pub struct Placed {
    /// The offsets of the head, of the key and of the value, and the end of the value.
    pub at: [usize; 4],
    /// The subject of the record, in its `Debug` form.
    pub about: String,
}

/// The records of a sound journal.
pub fn records(bytes: &[u8]) -> Vec<Placed> {
    let (mut at, mut records) = (HEADER_LEN, Vec::new());
    while at < bytes.len() {
        let head = Head::parse(&bytes[at..], at as u64).expect("the journal is sound");
        let value = at + head.len;
        let end = value + head.value_len;
        let about = format!("{:?}", head.subject);
        records.push(Placed { at: [at, at + HEAD_LEN, value, end], about });
        at = end;
    }
    records
}
