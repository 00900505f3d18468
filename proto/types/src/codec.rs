//! The binary encoding of everything that is signed, stored and sent: MessagePack maps with named
//! fields.
//!
//! Named fields allow mixed versions: a reader skips unknown names and fills missing fields with
//! `#[serde(default)]`. Data that must preserve unknown fields, such as a change that an older node
//! forwards, is kept as the received bytes. An unknown enum variant, such as a new message type, is
//! reported as [`DecodeError::Unknown`] to distinguish it from corruption.
//!
//! This module limits the nesting depth, and the caller limits the length. A collection is never
//! allocated larger than the input could fill.

#[cfg(any(test, feature = "test-util"))]
pub mod golden;

use std::io;

use serde::{Deserialize, Serialize};

/// Maximum nesting depth of decoded maps and arrays: [`JSON_DEPTH_MAX`] for a document's JSON
/// value, plus the structures around it.
const DEPTH_MAX: usize = JSON_DEPTH_MAX + 16;

/// Maximum nesting depth of a JSON value in a document.
pub const JSON_DEPTH_MAX: usize = 32;

/// Maximum number of characters of an unknown variant's name in an error.
const UNKNOWN_CHARS_MAX: usize = 40;

/// Initial buffer capacity. Most values, including the body of a change, fit without reallocation.
const USUAL_BYTES: usize = 512;

/// The reason that bytes cannot be decoded. The sender or the disk is at fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input exceeds the length limit.
    #[error("{found} bytes exceed the limit of {bound}")]
    TooLong {
        /// The length of the input in bytes.
        found: usize,
        /// The limit in bytes.
        bound: usize,
    },
    /// Bytes are left over after the value.
    #[error("there is trailing data after the value")]
    LeftOver,
    /// The value contains a variant that this version does not know. The sender is newer, not
    /// faulty.
    #[error("it contains {0:?}, which only a newer version supports: upgrade this node")]
    Unknown(String),
    /// The bytes are not a valid encoding of the type.
    #[error("not well-formed: {0}")]
    Malformed(String),
}

/// Encodes a value. It cannot fail for the types of this crate: each has a binary form.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(USUAL_BYTES);
    append(&mut bytes, value);
    bytes
}

/// Like [`encode`], but appends to `bytes`.
pub fn append<T: Serialize>(bytes: &mut Vec<u8>, value: &T) {
    rmp_serde::encode::write_named(bytes, value)
        .expect("the types of this crate all have a binary form");
}

/// Returns whether the encoded value fits in the buffer, which is overwritten.
pub fn fits<T: Serialize>(value: &T, mut buffer: &mut [u8]) -> bool {
    rmp_serde::encode::write_named(&mut buffer, value).is_ok()
}

/// Returns whether `bytes` equals the [`encode`] output for `value`, without allocating.
pub fn encodes_to<T: Serialize>(value: &T, bytes: &[u8]) -> bool {
    /// A writer that compares its input with the remaining expected bytes.
    struct ComparingWriter<'b>(&'b [u8]);

    impl io::Write for ComparingWriter<'_> {
        fn write(&mut self, next: &[u8]) -> io::Result<usize> {
            self.0 = self.0.strip_prefix(next).ok_or(io::ErrorKind::InvalidData)?;
            Ok(next.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let mut expected = ComparingWriter(bytes);
    rmp_serde::encode::write_named(&mut expected, value).is_ok() && expected.0.is_empty()
}

/// Decodes a value that spans all of `bytes`. `bound` is the maximum input length in bytes. No input
/// causes a panic.
pub fn decode<'b, T: Deserialize<'b>>(bytes: &'b [u8], bound: usize) -> Result<T, DecodeError> {
    if bytes.len() > bound {
        return Err(DecodeError::TooLong { found: bytes.len(), bound });
    }
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    deserializer.set_max_depth(DEPTH_MAX);
    let value = T::deserialize(&mut deserializer).map_err(|error| classify_error(&error))?;
    // Check for trailing bytes by trying to read one more value, because the zero-copy deserializer
    // does not expose its position.
    match bool::deserialize(&mut deserializer) {
        Err(rmp_serde::decode::Error::InvalidMarkerRead(_)) => Ok(value),
        _ => Err(DecodeError::LeftOver),
    }
}

/// Converts an `rmp_serde` error into a [`DecodeError`]. It detects an unknown enum variant from
/// the message text, because serde offers no other way; a test guards that wording.
fn classify_error(error: &rmp_serde::decode::Error) -> DecodeError {
    let message = error.to_string();
    match message
        .strip_prefix("unknown variant `")
        .and_then(|rest| rest.rsplit_once("`, expected "))
    {
        Some((variant, _)) => {
            DecodeError::Unknown(variant.chars().take(UNKNOWN_CHARS_MAX).collect())
        }
        None => DecodeError::Malformed(message),
    }
}

/// Returns the length of a value's JSON encoding.
pub fn json_bytes(value: &serde_json::Value) -> usize {
    match value.as_str() {
        Some(text) if !needs_escapes(text) => text.len() + 2,
        _ => serde_json::to_vec(value).expect("a value has a form in JSON").len(),
    }
}

/// Returns whether JSON would escape any byte of `text`. Checks eight bytes at a time, which the
/// compiler does not do when optimizing for size.
fn needs_escapes(text: &str) -> bool {
    let (words, rest) = text.as_bytes().as_chunks();
    let words = words.iter().map(|word| u64::from_ne_bytes(*word));
    words.chain(rest.iter().map(|byte| repeated(*byte))).any(|word| {
        let controls = below(word, b' ');
        // XOR turns each matching byte into zero, the only value below 1.
        let quotes = below(word ^ repeated(b'"'), 1);
        let backslashes = below(word ^ repeated(b'\\'), 1);
        (controls | quotes | backslashes) != 0
    })
}

/// Returns a non-zero value if any byte of `word` is below `bound`: the subtraction borrows and
/// sets that byte's top bit.
fn below(word: u64, bound: u8) -> u64 {
    word.wrapping_sub(repeated(bound)) & !word & repeated(0x80)
}

fn repeated(byte: u8) -> u64 {
    u64::from_ne_bytes([byte; 8])
}

/// Returns the nesting depth of a JSON value; a scalar has depth 0.
pub fn json_depth(value: &serde_json::Value) -> usize {
    match value {
        serde_json::Value::Array(items) => 1 + items.iter().map(json_depth).max().unwrap_or(0),
        serde_json::Value::Object(map) => 1 + map.values().map(json_depth).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn oversized_input_is_rejected_before_decoding() {
        let error = decode::<Value>(&[0xc0; 9], 8).unwrap_err();
        assert_eq!(error, DecodeError::TooLong { found: 9, bound: 8 });
    }

    #[test]
    fn trailing_bytes_are_rejected() {
        for byte in 0..=u8::MAX {
            assert_eq!(decode::<u8>(&[1, byte], 8), Err(DecodeError::LeftOver), "{byte}");
        }
    }

    #[test]
    fn nesting_is_bounded() {
        let deep = [0x91; 100_000];
        assert!(decode::<Value>(&deep, deep.len()).is_err());
    }

    #[test]
    fn forged_length_does_not_allocate() {
        // An array and a string that claim 4 GiB of content.
        assert!(decode::<Vec<u64>>(&[0xdd, 0xff, 0xff, 0xff, 0xff], 16).is_err());
        assert!(decode::<String>(&[0xdb, 0xff, 0xff, 0xff, 0xff], 16).is_err());
    }

    #[test]
    fn unknown_variant_is_distinguished_from_corruption() {
        #[derive(Debug, Serialize, serde::Deserialize)]
        enum Newer {
            Bare,
            Wrapping(u8),
            Named { inner: Box<Newer> },
            Known(Box<Newer>),
        }
        #[derive(Debug, PartialEq, serde::Deserialize)]
        enum Older {
            Known(Box<Older>),
            Other,
        }
        let unknown = |newer: Newer| decode::<Older>(&encode(&newer), 1024).unwrap_err();
        let named = Newer::Named { inner: Box::new(Newer::Bare) };
        for (newer, name) in [
            (Newer::Bare, "Bare"),
            (Newer::Wrapping(1), "Wrapping"),
            (named, "Named"),
            (Newer::Known(Box::new(Newer::Wrapping(1))), "Wrapping"),
        ] {
            assert_eq!(unknown(newer), DecodeError::Unknown(name.into()));
        }
        let long = encode(&"`, expected ".repeat(99));
        let error = decode::<Older>(&long, long.len()).unwrap_err();
        assert!(matches!(error, DecodeError::Unknown(name) if name.len() == UNKNOWN_CHARS_MAX));
        assert!(matches!(decode::<Older>(&[0xc1], 1024), Err(DecodeError::Malformed(_))));
    }

    proptest! {
        #[test]
        fn size_and_encoding_checks_match_real_encoding(text in "[a-zé]{0,9}[\\x00-\\x7f]{0,3}[a-zé]{0,9}") {
            let value = Value::from(text);
            prop_assert_eq!(json_bytes(&value), value.to_string().len());
            let bytes = encode(&value);
            prop_assert!(encodes_to(&value, &bytes) && !encodes_to(&value, &bytes[1..]));
            prop_assert!(!encodes_to(&value, &[&bytes[..], &[0]].concat()));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..4096)) {
            let _ = decode::<Value>(&bytes, 4096);
        }
    }

    #[test]
    fn json_value_round_trips() {
        let value = json!({"a": [1, -1, 1.5, null, true], "b": {"c": "d"}, "big": u64::MAX});
        assert_eq!(decode::<Value>(&encode(&value), 1024).unwrap(), value);
        assert_eq!(json_depth(&value), 2);
    }
}
