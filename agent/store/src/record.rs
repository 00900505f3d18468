//! The on-disk format of one journal record, with its checksums.
//!
//! ```text
//! offset  0  u32  length of the value
//!         4  u8   kind
//!         5  u8   1 in the last record of a commit, else 0
//!         6  u16  length of the key
//!         8  u64  number of the commit, from 1
//!        16  u32  index of the record in its commit, from 0
//!        20  8 B  checksum of the value
//!        28  8 B  checksum of the format, the file offset, bytes 0 to 27, and the key
//!        36       key, then value
//! ```
//!
//! Numbers are big-endian, and a checksum is the first 8 bytes of a SHA-256. The value has its own
//! checksum, so that a record with a damaged value can still be identified. The header checksum
//! covers the file offset, so that misplaced bytes do not parse as a record. Increment
//! [`super::header::FORMAT`] if any of this changes.

use std::borrow::Cow;
use std::sync::Arc;

use peerage_crdt::{Dot, StoreOp, Writer};
use peerage_types::hash::sha256;
use peerage_types::id::NodeId;

use super::header::FORMAT;
use super::{StoreError, Write};

/// Maximum size of a record's value, in bytes. Exceeds the largest change.
pub const VALUE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Maximum length of a metadata name, in bytes.
pub const META_NAME_BYTES_MAX: usize = 64;

pub(super) const HEAD_LEN: usize = 36;
/// Size of a record header with the longest key, in bytes.
pub(super) const HEAD_AND_KEY_MAX: usize = HEAD_LEN + META_NAME_BYTES_MAX;
const WRITER_LEN: usize = 40;
const DOT_LEN: usize = WRITER_LEN + 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Put = 1,
    Forget = 2,
    Seen = 3,
    Meta = 4,
    MetaDelete = 5,
    ClearReplica = 6,
    /// An empty marker which confirms that all earlier records were committed.
    Mark = 7,
    /// The node that owns the journal.
    Owner = 8,
    /// Records that a metadata value was corrupt and has not been set again.
    Lost = 9,
    /// Records that an unreadable region was dropped when the journal was rewritten.
    Gap = 10,
    /// All earlier damage has been repaired.
    Repaired = 11,
    /// The full GC watermark.
    Floor = 12,
    /// One completed garbage-collection round, which advances the watermark.
    Cut = 13,
    /// The signed id and hash of a writer's latest change. It is kept as proof of that change after
    /// the change itself is discarded.
    Tally = 14,
}

/// A record's commit number and position within that commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordPosition {
    pub(super) commit: u64,
    pub(super) index: u32,
    pub(super) last: bool,
}

/// A record's kind and key, without its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RecordSubject {
    Put(Dot),
    Forget(Dot),
    Seen(Writer, u64),
    Meta(String),
    MetaDelete(String),
    ClearReplica,
    Mark,
    Owner(NodeId),
    Lost(String),
    Gap,
    Repaired,
    Floor,
    Cut,
    Tally(Writer),
}

/// A record header with a valid checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) position: RecordPosition,
    pub(super) subject: RecordSubject,
    /// The length of the header and key, in bytes.
    pub(super) len: usize,
    pub(super) value_len: usize,
    value_sum: [u8; 8],
}

impl RecordHeader {
    /// Parses the record header at the start of `bytes`, whose file offset is `at`. Returns `None`
    /// if it is not intact.
    pub(super) fn parse(bytes: &[u8], at: u64) -> Option<Self> {
        Self::parse_with_salt(bytes, at, &FORMAT.to_be_bytes())
    }

    /// Like [`parse`](Self::parse), for a header checksum that covers `format`.
    pub(super) fn parse_with_salt(bytes: &[u8], at: u64, format: &[u8]) -> Option<Self> {
        let fixed = bytes.get(..HEAD_LEN)?;
        let kind = Kind::parse(fixed[4])?;
        let last = fixed[5];
        let key_len = usize::from(u16::from_be_bytes([fixed[6], fixed[7]]));
        let value_len = u32::from_be_bytes(to_byte_array(&fixed[..4])) as usize;
        // The cheap checks come before the checksum, because a scan calls this at every byte offset
        // of a damaged region.
        if last > 1 || value_len > VALUE_BYTES_MAX || !kind.is_valid_key_len(key_len) {
            return None;
        }
        let key = bytes.get(HEAD_LEN..HEAD_LEN + key_len)?;
        if header_checksum(format, at, &fixed[..28], key) != fixed[28..] {
            return None;
        }
        Some(Self {
            position: RecordPosition {
                commit: u64::from_be_bytes(to_byte_array(&fixed[8..16])),
                index: u32::from_be_bytes(to_byte_array(&fixed[16..20])),
                last: last == 1,
            },
            subject: RecordSubject::parse(kind, key)?,
            len: HEAD_LEN + key_len,
            value_len,
            value_sum: to_byte_array(&fixed[20..28]),
        })
    }

    pub(super) fn matches_value_checksum(&self, value: &[u8]) -> bool {
        value_checksum(value) == self.value_sum
    }
}

impl Kind {
    fn parse(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Put,
            2 => Self::Forget,
            3 => Self::Seen,
            4 => Self::Meta,
            5 => Self::MetaDelete,
            6 => Self::ClearReplica,
            7 => Self::Mark,
            8 => Self::Owner,
            9 => Self::Lost,
            10 => Self::Gap,
            11 => Self::Repaired,
            12 => Self::Floor,
            13 => Self::Cut,
            14 => Self::Tally,
            _ => return None,
        })
    }

    fn is_valid_key_len(self, key_len: usize) -> bool {
        match self {
            Self::Put | Self::Forget | Self::Seen => key_len == DOT_LEN,
            Self::Meta | Self::MetaDelete | Self::Lost => key_len <= META_NAME_BYTES_MAX,
            Self::Owner => key_len == NodeId::LEN,
            Self::ClearReplica | Self::Mark | Self::Gap | Self::Repaired => key_len == 0,
            Self::Floor | Self::Cut => key_len == 0,
            Self::Tally => key_len == WRITER_LEN,
        }
    }
}

impl RecordSubject {
    fn parse(kind: Kind, key: &[u8]) -> Option<Self> {
        Some(match kind {
            Kind::Put => Self::Put(parse_dot(key)),
            Kind::Forget => Self::Forget(parse_dot(key)),
            Kind::Seen => {
                let Dot { writer, seq } = parse_dot(key);
                Self::Seen(writer, seq)
            }
            Kind::Meta => Self::Meta(String::from_utf8(key.to_vec()).ok()?),
            Kind::MetaDelete => Self::MetaDelete(String::from_utf8(key.to_vec()).ok()?),
            Kind::ClearReplica => Self::ClearReplica,
            Kind::Mark => Self::Mark,
            Kind::Owner => Self::Owner(NodeId(to_byte_array(key))),
            Kind::Lost => Self::Lost(String::from_utf8(key.to_vec()).ok()?),
            Kind::Gap => Self::Gap,
            Kind::Repaired => Self::Repaired,
            Kind::Floor => Self::Floor,
            Kind::Cut => Self::Cut,
            Kind::Tally => Self::Tally(parse_writer(key)),
        })
    }

    fn kind_and_key(&self) -> (Kind, Vec<u8>) {
        match self {
            Self::Put(dot) => (Kind::Put, encode_dot_key(dot.writer, dot.seq)),
            Self::Forget(dot) => (Kind::Forget, encode_dot_key(dot.writer, dot.seq)),
            Self::Seen(writer, seq) => (Kind::Seen, encode_dot_key(*writer, *seq)),
            Self::Meta(name) => (Kind::Meta, name.as_bytes().to_vec()),
            Self::MetaDelete(name) => (Kind::MetaDelete, name.as_bytes().to_vec()),
            Self::ClearReplica => (Kind::ClearReplica, Vec::new()),
            Self::Mark => (Kind::Mark, Vec::new()),
            Self::Owner(node) => (Kind::Owner, node.0.to_vec()),
            Self::Lost(name) => (Kind::Lost, name.as_bytes().to_vec()),
            Self::Gap => (Kind::Gap, Vec::new()),
            Self::Repaired => (Kind::Repaired, Vec::new()),
            Self::Floor => (Kind::Floor, Vec::new()),
            Self::Cut => (Kind::Cut, Vec::new()),
            Self::Tally(writer) => (Kind::Tally, encode_writer_key(*writer)),
        }
    }
}

/// Converts a write into a record's subject and value.
pub(super) fn subject_and_value(
    write: &Write,
) -> Result<(RecordSubject, Cow<'_, [u8]>), StoreError> {
    let no_value: &[u8] = &[];
    let (subject, value): (_, Cow<'_, [u8]>) = match write {
        Write::Replica(StoreOp::Put(change)) => {
            (RecordSubject::Put(change.dot), change.encoded().into())
        }
        Write::Replica(StoreOp::Forget(dot)) => (RecordSubject::Forget(*dot), no_value.into()),
        Write::Replica(StoreOp::Seen(writer, seq)) => {
            (RecordSubject::Seen(*writer, *seq), no_value.into())
        }
        Write::Replica(StoreOp::Tally(tally)) => {
            (RecordSubject::Tally(tally.dot.writer), tally.encode().into())
        }
        Write::Replica(StoreOp::Floor(floor)) => (RecordSubject::Floor, floor.encode().into()),
        Write::Replica(StoreOp::Cut(cut)) => (RecordSubject::Cut, cut.encode().into()),
        Write::Meta { name, value } => (RecordSubject::Meta((*name).to_owned()), value.into()),
        Write::MetaDelete { name } => {
            (RecordSubject::MetaDelete((*name).to_owned()), no_value.into())
        }
        Write::ClearReplica => (RecordSubject::ClearReplica, no_value.into()),
        Write::Repaired => (RecordSubject::Repaired, no_value.into()),
    };
    check_size("a value", value.len(), VALUE_BYTES_MAX)?;
    if let RecordSubject::Meta(name) | RecordSubject::MetaDelete(name) = &subject {
        check_size("a name", name.len(), META_NAME_BYTES_MAX)?;
    }
    Ok((subject, value))
}

fn check_size(what: &'static str, found: usize, bound: usize) -> Result<(), StoreError> {
    if found > bound { Err(StoreError::TooLarge { what, found, bound }) } else { Ok(()) }
}

/// Maximum number of bytes that a batch signature adds to an encoded change.
const SIGNED_TOGETHER_BYTES_MAX: usize = 192;

/// Estimates the size of a write in the journal, without encoding changes.
///
/// # Errors
/// [`StoreError`] if the write exceeds a record's limits.
pub(super) fn estimate_size(write: &Write) -> Result<usize, StoreError> {
    let value = match write {
        // A change needs no size check, because it is always smaller than `VALUE_BYTES_MAX`.
        Write::Replica(StoreOp::Put(change)) => change.size_bytes() + SIGNED_TOGETHER_BYTES_MAX,
        _ => subject_and_value(write)?.1.len(),
    };
    Ok(HEAD_AND_KEY_MAX + value)
}

/// Appends a record to `out`, whose first byte will be at file offset `base`.
pub(super) fn append_record(
    out: &mut Vec<u8>,
    base: u64,
    position: RecordPosition,
    subject: &RecordSubject,
    value: &[u8],
) {
    let at = base + out.len() as u64;
    let (kind, key) = subject.kind_and_key();
    let start = out.len();
    let value_len = u32::try_from(value.len()).expect("a value is bounded by VALUE_BYTES_MAX");
    let key_len = u16::try_from(key.len()).expect("a key is bounded by META_NAME_BYTES_MAX");
    out.extend_from_slice(&value_len.to_be_bytes());
    out.push(kind as u8);
    out.push(u8::from(position.last));
    out.extend_from_slice(&key_len.to_be_bytes());
    out.extend_from_slice(&position.commit.to_be_bytes());
    out.extend_from_slice(&position.index.to_be_bytes());
    out.extend_from_slice(&value_checksum(value));
    let head = header_checksum(&FORMAT.to_be_bytes(), at, &out[start..], &key);
    out.extend_from_slice(&head);
    out.extend_from_slice(&key);
    out.extend_from_slice(value);
}

/// The owned bytes of a change or metadata value.
pub(super) type Value = Arc<[u8]>;

fn header_checksum(format: &[u8], at: u64, fixed: &[u8], key: &[u8]) -> [u8; 8] {
    // Covering the format version keeps a record of one format from parsing as another.
    to_byte_array(&sha256(&[format, &at.to_be_bytes(), fixed, key])[..8])
}

fn value_checksum(bytes: &[u8]) -> [u8; 8] {
    to_byte_array(&sha256(&[bytes])[..8])
}

fn encode_writer_key(writer: Writer) -> Vec<u8> {
    [&writer.node.0[..], &writer.incarnation.to_be_bytes()].concat()
}

fn parse_writer(key: &[u8]) -> Writer {
    let incarnation = u64::from_be_bytes(to_byte_array(&key[32..WRITER_LEN]));
    Writer { node: NodeId(to_byte_array(&key[..32])), incarnation }
}

fn encode_dot_key(writer: Writer, seq: u64) -> Vec<u8> {
    [&encode_writer_key(writer)[..], &seq.to_be_bytes()].concat()
}

fn parse_dot(key: &[u8]) -> Dot {
    Dot {
        writer: parse_writer(key),
        seq: u64::from_be_bytes(to_byte_array(&key[WRITER_LEN..DOT_LEN])),
    }
}

fn to_byte_array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.try_into().expect("the caller sliced as many bytes as it asks for")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn record_parses_only_at_its_own_offset() {
        let position = RecordPosition { commit: 3, index: 1, last: true };
        let mut out = Vec::new();
        append_record(&mut out, 100, position, &RecordSubject::Meta("boot".into()), b"7");
        let head = RecordHeader::parse(&out, 100).unwrap();
        assert_eq!((head.position, &head.subject), (position, &RecordSubject::Meta("boot".into())));
        assert!(
            head.matches_value_checksum(&out[head.len..]) && !head.matches_value_checksum(b"8")
        );
        assert_eq!(RecordHeader::parse(&out, 101), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_parse_as_header(bytes in prop::collection::vec(any::<u8>(), 0..256)) {
            prop_assert_eq!(RecordHeader::parse(&bytes, 0), None);
        }
    }
}
