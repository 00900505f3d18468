//! Reads sparse files in POSIX tar archives, as bsdtar and `tar --sparse --format=posix` write them.
//!
//! This is version 1.0 under "Storing Sparse Files" in the manual of GNU tar. The tar parser does not
//! know it, and returns the member as it is stored: the number of extents, and the offset and the
//! length of each, as decimal lines that are padded to a block. The data of the extents follows.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::Range;

use tar::Entry;

/// The size of a block of a tar archive, in bytes.
const BLOCK_BYTES: usize = 512;

/// Maximum number of extents of one file. Their list then takes 16 MiB of memory.
const EXTENTS_MAX: u64 = 1 << 20;

/// Maximum number of digits of a number in the map.
const DIGITS_MAX: usize = 20;

/// How a member of a tar archive is stored.
pub(super) enum Layout {
    /// The parser returns the file's data.
    Plain,
    /// The member needs a [`SparseReader`]. Its header has neither the real name nor the real size.
    Sparse { name: String, size: u64 },
    /// The member is a sparse file of another version.
    Unsupported,
}

impl Layout {
    /// Reads the layout from the pax records of a member.
    pub(super) fn of<R: Read>(member: &mut Entry<'_, R>) -> io::Result<Self> {
        let Some(records) = member.pax_extensions()? else { return Ok(Self::Plain) };
        let mut is_sparse = false;
        let mut major = None;
        let mut minor = None;
        let mut name = None;
        let mut size = None;
        // The parser rejects records with a line break, such as binary extended attributes.
        for record in records.flatten() {
            let Some(key) = record.key_bytes().strip_prefix(b"GNU.sparse.") else { continue };
            let value = String::from_utf8_lossy(record.value_bytes());
            is_sparse = true;
            match key {
                b"major" => major = value.parse::<u32>().ok(),
                b"minor" => minor = value.parse::<u32>().ok(),
                b"name" => name = Some(value.into_owned()),
                b"realsize" => size = value.parse::<u64>().ok(),
                _ => {}
            }
        }

        Ok(match (major, minor, name, size) {
            (Some(1), Some(0), Some(name), Some(size)) => Self::Sparse { name, size },
            _ if is_sparse => Self::Unsupported,
            _ => Self::Plain,
        })
    }
}

/// A reader that returns the whole of a sparse file, with zeros for its holes.
pub(super) struct SparseReader<'a> {
    data: &'a mut dyn Read,
    /// The extents that are not yet read to their end, in ascending order. None is empty.
    extents: VecDeque<Range<u64>>,
    position: u64,
    size: u64,
}

impl<'a> SparseReader<'a> {
    /// Reads the map at the start of `data`. `size` is that of the whole file, in bytes.
    pub(super) fn new(data: &'a mut dyn Read, size: u64) -> io::Result<Self> {
        let mut map = MapReader { data, block: [0; BLOCK_BYTES], offset: BLOCK_BYTES };
        let count = map.read_number()?;
        if count > EXTENTS_MAX {
            return Err(invalid_map_error());
        }

        let mut extents = VecDeque::new();
        let mut previous_end = 0;
        for _ in 0..count {
            let start = map.read_number()?;
            let end = start.checked_add(map.read_number()?).ok_or_else(invalid_map_error)?;
            if start < previous_end || end > size {
                return Err(invalid_map_error());
            }
            if start < end {
                extents.push_back(start..end);
            }
            previous_end = end;
        }
        Ok(Self { data: map.data, extents, position: 0, size })
    }
}

impl Read for SparseReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // After the last extent, an empty one at the end of the file marks where the last hole ends.
        let extent = self.extents.front().cloned().unwrap_or(self.size..self.size);
        let is_in_extent = extent.contains(&self.position);
        let boundary = if is_in_extent { extent.end } else { extent.start };
        let length = (boundary - self.position).min(buffer.len() as u64) as usize;

        if is_in_extent {
            self.data.read_exact(&mut buffer[..length])?;
        } else {
            buffer[..length].fill(0);
        }
        self.position += length as u64;
        if self.position == extent.end {
            self.extents.pop_front();
        }
        Ok(length)
    }
}

/// Reads the numbers of a map in whole blocks, which also consumes its padding.
struct MapReader<'a> {
    data: &'a mut dyn Read,
    block: [u8; BLOCK_BYTES],
    /// The index of the next byte in `block`.
    offset: usize,
}

impl MapReader<'_> {
    fn read_number(&mut self) -> io::Result<u64> {
        let mut digits = String::new();
        while digits.len() <= DIGITS_MAX {
            if self.offset == BLOCK_BYTES {
                self.data.read_exact(&mut self.block)?;
                self.offset = 0;
            }
            let byte = self.block[self.offset];
            self.offset += 1;
            if byte == b'\n' {
                return digits.parse().map_err(|_| invalid_map_error());
            }
            digits.push(char::from(byte));
        }
        Err(invalid_map_error())
    }
}

fn invalid_map_error() -> io::Error {
    io::Error::other("the map of a sparse file is invalid or too large")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(map: &str, data: &str, size: u64) -> io::Result<String> {
        let mut stored = map.as_bytes().to_vec();
        stored.resize(map.len().next_multiple_of(BLOCK_BYTES), 0);
        stored.extend_from_slice(data.as_bytes());

        let mut input = stored.as_slice();
        let mut file = String::new();
        SparseReader::new(&mut input, size)?.read_to_string(&mut file)?;
        Ok(file.replace('\0', "."))
    }

    #[test]
    fn holes_are_read_as_zeros() {
        assert_eq!(expand("3\n1\n2\n5\n1\n8\n0\n", "abc", 8).unwrap(), ".ab..c..");
        assert_eq!(expand("2\n0\n1\n1\n2\n", "abc", 3).unwrap(), "abc");
        assert_eq!(expand("0\n", "", 2).unwrap(), "..");

        let two_blocks = format!("201\n{}1\n1\n", "0\n0\n".repeat(200));
        assert_eq!(expand(&two_blocks, "a", 3).unwrap(), ".a.");
    }

    #[test]
    fn invalid_map_or_missing_data_is_an_error() {
        for map in [
            "2\n0\n2\n1\n1\n",
            "1\n7\n2\n",
            "1\n18446744073709551615\n2\n",
            "99999999999\n",
            "2\n0\n1\n",
            "x\n",
            "1\n0\n4\n",
        ] {
            assert!(expand(map, "abc", 8).is_err(), "{map:?}");
        }
    }
}
