//! The header of a journal file: its magic bytes, its format and the node that it belongs to.
//!
//! ```text
//! offset  0  14 B  "peerage-store\0"
//!        14  u16   format
//!        16  32 B  the node whose journal this is
//!        48  8 B   zero
//!        56  8 B   checksum of bytes 0 to 55
//! ```
//! Every newer format keeps this layout of 64 bytes, so that an older version of peerage can name
//! the format that it found.

use peerage_types::id::NodeId;
use sha2::{Digest, Sha256};

/// The journal format version that this release writes.
pub(super) const FORMAT: u16 = 1;

/// Length of the header, in bytes. Records follow it.
pub(super) const HEADER_LEN: usize = 64;

const MAGIC: &[u8; 14] = b"peerage-store\0";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Header {
    /// A journal in the current format, with its owner.
    Current(NodeId),
    /// A journal of a format that this version does not read.
    Format(u16),
    /// The header is missing or damaged.
    Damaged,
}

impl Header {
    pub(super) fn parse(bytes: &[u8]) -> Self {
        let Some(header) = bytes.first_chunk::<HEADER_LEN>() else { return Self::Damaged };
        let format = u16::from_be_bytes([header[14], header[15]]);
        match header[..14] == MAGIC[..] && checksum(&header[..56]) == header[56..] {
            true if format == FORMAT => {
                let node = header[16..48].try_into().expect("32 bytes were sliced");
                Self::Current(NodeId(node))
            }
            true => Self::Format(format),
            false => Self::Damaged,
        }
    }

    /// Returns whether `bytes` start with the journal magic, regardless of the format version.
    pub(super) fn has_magic(bytes: &[u8]) -> bool {
        bytes.get(..14) == Some(MAGIC)
    }

    pub(super) fn encode(node: &NodeId) -> [u8; HEADER_LEN] {
        let mut header = [0; HEADER_LEN];
        header[..14].copy_from_slice(MAGIC);
        header[14..16].copy_from_slice(&FORMAT.to_be_bytes());
        header[16..48].copy_from_slice(node.as_bytes());
        let sum = checksum(&header[..56]);
        header[56..].copy_from_slice(&sum);
        header
    }
}

#[cfg(test)]
impl Header {
    /// Returns a copy of `file` whose header has this format version.
    pub(super) fn with_format(format: u16, file: &[u8]) -> Vec<u8> {
        let mut file = file.to_vec();
        file[14..16].copy_from_slice(&format.to_be_bytes());
        let sum = checksum(&file[..56]);
        file[56..HEADER_LEN].copy_from_slice(&sum);
        file
    }
}

fn checksum(bytes: &[u8]) -> [u8; 8] {
    *Sha256::digest(bytes).first_chunk().expect("a SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_round_trips_and_detects_bit_flips() {
        let node = NodeId([7; 32]);
        let header = Header::encode(&node);
        assert_eq!(Header::parse(&header), Header::Current(node));
        for bit in 0..HEADER_LEN * 8 {
            let mut bytes = header;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Header::parse(&bytes), Header::Damaged, "bit {bit}");
        }
        assert_eq!(Header::parse(&header[..63]), Header::Damaged);
    }

    #[test]
    fn newer_format_version_is_reported() {
        let header = Header::with_format(FORMAT + 1, &Header::encode(&NodeId([7; 32])));
        assert_eq!(Header::parse(&header), Header::Format(FORMAT + 1));
    }
}
