//! Golden files: samples of the wire format as the first version encoded it.
//!
//! A sample must not change while nodes of that version are still supported. A field added later is
//! omitted when it has its default value, so that existing samples stay the same, and gets a sample
//! of its own.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write};

use data_encoding::HEXLOWER;

/// Number of bytes per line in a golden file.
const LINE_BYTES: usize = 48;

/// Asserts that bytes decode to the expected value.
type DecodeCheck = dyn Fn(&[u8]);

/// A named value with its encoding.
pub struct Sample {
    name: &'static str,
    bytes: Vec<u8>,
    check_decoding: Box<DecodeCheck>,
}

impl Sample {
    /// Creates a sample from a value and its codec.
    pub fn of<T: Debug + PartialEq + 'static, E: Debug + 'static>(
        name: &'static str,
        value: T,
        encode: fn(&T) -> Vec<u8>,
        decode: fn(&[u8]) -> Result<T, E>,
    ) -> Self {
        let bytes = encode(&value);
        let reads = Box::new(move |bytes: &[u8]| assert_eq!(decode(bytes).unwrap(), value));
        Self { name, bytes, check_decoding: reads }
    }
}

/// Asserts that a golden file contains exactly these samples, that each decodes to its value, and
/// that each value still encodes to the same bytes. On failure, prints the file as it would be now.
#[track_caller]
pub fn assert_golden(file: &str, samples: &[Sample]) {
    let mut golden: BTreeMap<&str, String> = BTreeMap::new();
    let mut name = "";
    for line in file.lines() {
        match line.strip_prefix("  ") {
            Some(hex) => golden.entry(name).or_default().push_str(hex),
            None => name = line,
        }
    }
    let mut now = String::new();
    let mut is_same = golden.len() == samples.len();
    for Sample { name, bytes, check_decoding: reads } in samples {
        let stored = golden.get(name).map(|hex| HEXLOWER.decode(hex.as_bytes()).unwrap());
        is_same &= stored.as_ref() == Some(bytes);
        stored.iter().for_each(|stored| reads(stored));
        writeln!(now, "{name}").unwrap();
        bytes
            .chunks(LINE_BYTES)
            .for_each(|line| writeln!(now, "  {}", HEXLOWER.encode(line)).unwrap());
    }
    assert!(is_same, "the file would be now:\n{now}");
}
