//! The format in which the writes to a replica are sent, and in which its logs store them.
//!
//! A frame has one byte for its kind, one for the index of its disk, and an offset and a length of 64 and 32
//! bits, big-endian. Only the kind `Data` has a payload.

use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;

use peerage_vm::backup::CLUSTER_BYTES;

/// Maximum length of a frame's payload.
pub(super) const DATA_BYTES_MAX: usize = 1 << 20;
const HEADER_BYTES: usize = 14;

/// The start of a cluster's BLAKE3 hash, or [`ZEROS_HASH`].
pub(super) type ClusterHash = [u8; 16];
pub(super) const ZEROS_HASH: ClusterHash = [0; 16];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Frame<'a> {
    Data {
        disk: u8,
        offset: u64,
        data: &'a [u8],
    },
    Zeros {
        disk: u8,
        offset: u64,
        length: u32,
    },
    /// The target answers with the hash of each cluster in the first `size` bytes of a disk.
    Compare {
        disk: u8,
        size: u64,
    },
    /// The target answers with one byte, once all earlier writes are durable.
    Sync,
    /// The last frame.
    End,
}

impl<'a> Frame<'a> {
    /// Returns the disk and the bytes that it writes, if it does.
    pub(super) fn written(&self) -> Option<(u8, Range<u64>)> {
        match *self {
            Self::Data { disk, offset, data } => {
                Some((disk, offset..offset.saturating_add(data.len() as u64)))
            }
            Self::Zeros { disk, offset, length } => {
                Some((disk, offset..offset.saturating_add(length.into())))
            }
            Self::Compare { .. } | Self::Sync | Self::End => None,
        }
    }

    pub(super) fn write_to(&self, output: &mut impl Write) -> io::Result<()> {
        let (kind, disk, offset, length) = match *self {
            Self::Data { disk, offset, data } => (1, disk, offset, data.len() as u32),
            Self::Zeros { disk, offset, length } => (2, disk, offset, length),
            Self::Compare { disk, size } => (3, disk, size, 0),
            Self::Sync => (4, 0, 0, 0),
            Self::End => (5, 0, 0, 0),
        };
        output.write_all(
            &[&[kind, disk][..], &offset.to_be_bytes(), &length.to_be_bytes()].concat(),
        )?;
        match self {
            Self::Data { data, .. } => output.write_all(data),
            _ => Ok(()),
        }
    }

    /// Reads a frame, whose payload goes to `buffer`. That has [`DATA_BYTES_MAX`] bytes.
    pub(super) fn read_from(input: &mut impl Read, buffer: &'a mut [u8]) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        input.read_exact(&mut header)?;
        let [kind, disk, offset @ .., a, b, c, d] = header;
        let offset = u64::from_be_bytes(offset);
        let length = u32::from_be_bytes([a, b, c, d]);

        match (kind, buffer.get_mut(..length as usize)) {
            (1, Some(data)) => input.read_exact(data).map(|()| Self::Data { disk, offset, data }),
            (2, _) => Ok(Self::Zeros { disk, offset, length }),
            (3, _) => Ok(Self::Compare { disk, size: offset }),
            (4, _) => Ok(Self::Sync),
            (5, _) => Ok(Self::End),
            _ => Err(ErrorKind::InvalidData.into()),
        }
    }
}

/// Returns the hash of a cluster that is not all zeros.
pub(super) fn hash_cluster(cluster: &[u8]) -> ClusterHash {
    let mut hash = ZEROS_HASH;
    blake3::Hasher::new().update(cluster).finalize_xof().fill(&mut hash);
    hash
}

/// Returns the offset of each cluster in a range that begins with one.
pub(super) fn clusters(range: Range<u64>) -> impl Iterator<Item = u64> {
    range.step_by(CLUSTER_BYTES)
}
