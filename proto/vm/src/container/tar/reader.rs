//! Reads an untrusted tar stream in one pass, in bounded memory.
//!
//! "GNU tar: an archiver tool", appendix "Tar Internals", describes the long names and the formats
//! of sparse files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::acl::{self, AccountKind};
use super::{
    ACL_ACCESS, ACL_DEFAULT, ATTRIBUTE_PREFIX, BLOCK_BYTES, EXTENTS_MAX, Entry, EntryKind, Extent,
    padding,
};
use crate::archive_error::{ArchiveError, require};

/// Maximum size of the extended headers of one entry, in bytes.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;
const UNKNOWN_NAMES_MAX: usize = 16;
const CHECKSUM_FIELD: std::ops::Range<usize> = 148..156;

/// The records of a pax header, by their keywords.
type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns the ID of a user or a group that an ACL names.
type LookUp = fn(AccountKind, &str) -> Option<u32>;

/// Yields the entries of an archive. Reading from it returns the data of the last one.
pub struct TarReader<R> {
    input: R,
    /// The unread data of the last entry, and the padding after it.
    data_bytes: u64,
    padding_bytes: u64,
    look_up: LookUp,
    /// Some of the names in ACLs that have no ID, and whose entries were left out.
    pub unknown_names: BTreeSet<String>,
}

impl<R: Read> TarReader<R> {
    /// Starts to read an archive. `look_up` returns the ID of a name in an ACL.
    pub fn new(input: R, look_up: LookUp) -> Self {
        Self { input, data_bytes: 0, padding_bytes: 0, look_up, unknown_names: BTreeSet::new() }
    }

    /// Returns the input, of which nothing after the end of the archive has been read.
    pub fn into_inner(self) -> R {
        self.input
    }

    /// Returns the next entry, or `None` at the block that ends the archive.
    ///
    /// # Errors
    /// The archive is damaged or incomplete.
    pub fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        let mut records = Records::new();
        let mut extension_bytes = 0_u64;
        loop {
            let Some(header) = self.next_header()? else { return Ok(None) };
            let entry_type = header.entry_type();
            // These are pax's local and global headers, and GNU's long name, long link and label.
            let is_extension = matches!(entry_type.as_byte(), b'x' | b'g' | b'L' | b'K' | b'V');
            if !is_extension {
                return self.read_entry(&header, &records).map(Some);
            }

            self.begin_data(header.entry_size()?);
            extension_bytes = extension_bytes.saturating_add(self.data_bytes);
            require(extension_bytes <= EXTENSION_BYTES_MAX, ArchiveError::TooLarge)?;
            let mut data = Vec::new();
            self.read_to_end(&mut data)?;
            let name = data.split(|byte| *byte == 0).next().unwrap_or_default().to_vec();
            match entry_type {
                EntryType::XHeader => {
                    parse_records(&data, &mut records).ok_or(ArchiveError::Header)?
                }
                EntryType::GNULongName => records.extend([(b"path".to_vec(), name)]),
                EntryType::GNULongLink => records.extend([(b"linkpath".to_vec(), name)]),
                _ => {}
            }
        }
    }

    fn next_header(&mut self) -> io::Result<Option<Header>> {
        // Skip the unread data of the last entry, and then its padding.
        io::copy(self, &mut io::sink())?;
        let mut block = [0; BLOCK_BYTES];
        self.input.read_exact(&mut block[..self.padding_bytes as usize])?;
        self.padding_bytes = 0;

        self.input.read_exact(&mut block)?;
        if block == [0; BLOCK_BYTES] {
            return Ok(None);
        }
        let header = Header::from_byte_slice(&block).clone();
        // The field of the checksum counts as spaces.
        block[CHECKSUM_FIELD].fill(b' ');
        let sum: u32 = block.iter().map(|byte| u32::from(*byte)).sum();
        require(header.cksum().ok() == Some(sum), ArchiveError::Checksum)?;
        Ok(Some(header))
    }

    fn begin_data(&mut self, length: u64) {
        self.data_bytes = length;
        self.padding_bytes = padding(length);
    }

    fn read_entry(&mut self, header: &Header, records: &Records) -> io::Result<Entry> {
        let path = record(records, "GNU.sparse.name").or(record(records, "path"));
        let path = path.unwrap_or_else(|| header.path_bytes().into_owned());
        let target = record(records, "linkpath");
        let target = target.unwrap_or_else(|| header.link_name_bytes().unwrap_or_default().into());
        // overlayfs marks a deleted file with a character device 0:0.
        let is_whiteout = [header.device_major(), header.device_minor()]
            .iter()
            .all(|number| matches!(number, Ok(Some(0))));
        let kind = match header.entry_type() {
            EntryType::Directory => EntryKind::Directory,
            // The oldest format marks a directory only by its slash.
            EntryType::Regular if path.ends_with(b"/") => EntryKind::Directory,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.begin_file(header, records)?
            }
            EntryType::Symlink => EntryKind::Symlink(target),
            EntryType::Link => EntryKind::HardLink(target),
            EntryType::Fifo => EntryKind::Fifo,
            EntryType::Char if is_whiteout => EntryKind::Whiteout,
            EntryType::Char | EntryType::Block => EntryKind::Device,
            _ => return Err(ArchiveError::Header.into()),
        };

        let (modified_s, modified_ns) = match record(records, "mtime") {
            Some(text) => parse_time(&String::from_utf8_lossy(&text)).unwrap_or_default(),
            None => (header.mtime().unwrap_or_default() as i64, 0),
        };
        Ok(Entry {
            path,
            kind,
            mode: header.mode()? & 0o7777,
            uid: owner_id(records, "uid", header.uid())?,
            gid: owner_id(records, "gid", header.gid())?,
            modified_s,
            modified_ns,
            attributes: self.attributes(records)?,
        })
    }

    /// Reads the map of a sparse file, after which its data follows.
    fn begin_file(&mut self, header: &Header, records: &Records) -> io::Result<EntryKind> {
        let stored_bytes = match record_number(records, "size")? {
            Some(bytes) => bytes,
            None => header.entry_size()?,
        };
        self.begin_data(stored_bytes);
        // The map alternates between the offset and the length of an extent.
        let (size, map) = if header.entry_type() == EntryType::GNUSparse {
            (header.size()?, self.read_old_map(header)?)
        } else if let Some(size) = record_number(records, "GNU.sparse.realsize")? {
            (size, self.read_map()?)
        } else if let Some(size) = record_number(records, "GNU.sparse.size")? {
            let list = records.get(&b"GNU.sparse.map"[..]).ok_or(ArchiveError::Header)?;
            (size, list.split(|byte| *byte == b',').map(parse_number).collect::<io::Result<_>>()?)
        } else {
            (stored_bytes, vec![0, stored_bytes])
        };

        let mut extents = Vec::new();
        let mut end = 0;
        let mut total = 0;
        for &[offset, length] in map.as_chunks().0 {
            require(
                (end..=size).contains(&offset) && length <= size - offset,
                ArchiveError::Position,
            )?;
            end = offset + length;
            total += length;
            if length > 0 {
                extents.push(Extent { offset, length });
            }
        }
        require(total == self.data_bytes, ArchiveError::Header)?;
        Ok(EntryKind::File { size, extents })
    }

    /// Reads a map of version 1.0: lines with the number of extents, and then with the offset and
    /// the length of each, in whole blocks at the start of the data.
    fn read_map(&mut self) -> io::Result<Vec<u64>> {
        const DIGITS_MAX: usize = 20;
        let mut numbers: Vec<u64> = Vec::new();
        let mut digits = Vec::new();
        loop {
            let mut block = [0; BLOCK_BYTES];
            self.read_exact(&mut block)?;
            for byte in block {
                if byte != b'\n' && digits.len() < DIGITS_MAX {
                    digits.push(byte);
                    continue;
                }
                numbers.push(parse_number(&digits)?);
                digits.clear();
                let extent_count = numbers[0];
                // The `+ 1` allows for an empty last extent, which marks a final hole.
                require(extent_count <= EXTENTS_MAX as u64 + 1, ArchiveError::TooLarge)?;
                if numbers.len() as u64 == 1 + 2 * extent_count {
                    return Ok(numbers.split_off(1));
                }
            }
        }
    }

    /// Reads the map of GNU's own format, which continues in blocks before the data.
    fn read_old_map(&mut self, header: &Header) -> io::Result<Vec<u64>> {
        let header = header.as_gnu().ok_or(ArchiveError::Header)?;
        let mut numbers = Vec::new();
        add_old_extents(&header.sparse, &mut numbers)?;
        let mut is_extended = header.is_extended();
        while is_extended {
            let mut block = GnuExtSparseHeader::new();
            self.input.read_exact(block.as_mut_bytes())?;
            add_old_extents(block.sparse(), &mut numbers)?;
            is_extended = block.is_extended();
        }
        Ok(numbers)
    }

    fn attributes(&mut self, records: &Records) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut attributes = BTreeMap::new();
        for (key, value) in records {
            if let Some(name) = key.strip_prefix(ATTRIBUTE_PREFIX) {
                attributes.insert(decode_name(name), value.clone());
            }
        }
        for (key, name) in [("SCHILY.acl.access", ACL_ACCESS), ("SCHILY.acl.default", ACL_DEFAULT)]
        {
            let Some(text) = records.get(key.as_bytes()) else { continue };
            // The attribute has IDs, while the text may have names.
            if text.is_empty() || attributes.contains_key(name) {
                continue;
            }
            let mut look_up = |kind, account: &str| {
                let id = (self.look_up)(kind, account);
                if id.is_none() && self.unknown_names.len() < UNKNOWN_NAMES_MAX {
                    self.unknown_names.insert(format!("{account:.32}"));
                }
                id
            };
            let value = acl::parse(&String::from_utf8_lossy(text), &mut look_up);
            attributes.insert(name.to_vec(), value.ok_or(ArchiveError::Header)?);
        }
        Ok(attributes.into_iter().collect())
    }
}

fn record(records: &Records, key: &str) -> Option<Vec<u8>> {
    records.get(key.as_bytes()).cloned()
}

fn owner_id(records: &Records, key: &str, fallback: io::Result<u64>) -> io::Result<u32> {
    let id = record_number(records, key)?.unwrap_or(fallback.unwrap_or_default());
    // chown(2) takes the largest number for "unchanged".
    u32::try_from(id).ok().filter(|id| *id != u32::MAX).ok_or(ArchiveError::Header.into())
}

impl<R: Read> Read for TarReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = self.data_bytes.min(buffer.len() as u64) as usize;
        if wanted == 0 {
            return Ok(0);
        }
        let length = self.input.read(&mut buffer[..wanted])?;
        require(length > 0, ArchiveError::Truncated)?;
        self.data_bytes -= length as u64;
        Ok(length)
    }
}

fn add_old_extents(extents: &[GnuSparseHeader], numbers: &mut Vec<u64>) -> io::Result<()> {
    for extent in extents.iter().filter(|extent| !extent.is_empty()) {
        numbers.extend([extent.offset()?, extent.length()?]);
    }
    require(numbers.len() <= 2 * (EXTENTS_MAX + 1), ArchiveError::TooLarge)
}

/// Parses records of the form `LENGTH KEYWORD=VALUE\n`, whose length includes itself.
fn parse_records(mut data: &[u8], records: &mut Records) -> Option<()> {
    while !data.is_empty() {
        let space = data.iter().position(|byte| *byte == b' ')?;
        let length = usize::try_from(parse_number(&data[..space]).ok()?).ok()?;
        let record = data.get(space + 1..length)?.strip_suffix(b"\n")?;
        let equals = record.iter().position(|byte| *byte == b'=')?;
        records.insert(record[..equals].to_vec(), record[equals + 1..].to_vec());
        data = &data[length..];
    }
    Some(())
}

fn record_number(records: &Records, key: &str) -> io::Result<Option<u64>> {
    records.get(key.as_bytes()).map(|text| parse_number(text)).transpose()
}

fn parse_number(digits: &[u8]) -> io::Result<u64> {
    let number = str::from_utf8(digits).ok().and_then(|text| text.parse().ok());
    Ok(number.ok_or(ArchiveError::Header)?)
}

/// Parses seconds with an optional fraction, which is padded or cut to nine digits of nanoseconds.
fn parse_time(text: &str) -> Option<(i64, u32)> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    Some((seconds.parse().ok()?, format!("{fraction:0<9.9}").parse().ok()?))
}

/// GNU tar escapes `=` and `%` in the name of an attribute.
fn decode_name(mut name: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::new();
    loop {
        let (byte, rest) = match name {
            [b'%', b'3', b'D', rest @ ..] => (b'=', rest),
            [b'%', b'2', b'5', rest @ ..] => (b'%', rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return decoded,
        };
        decoded.push(byte);
        name = rest;
    }
}
