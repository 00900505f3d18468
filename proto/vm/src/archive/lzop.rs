//! Decodes the container of lzop(1), which was vzdump's default until Proxmox VE 6.2.
//!
//! A header is followed by blocks of LZO1X, each with its lengths and checksums (`p_lzo.c` in lzop).

use std::io::{self, Cursor, Read};

use super::input::{big_endian, read_array};
use crate::archive_error::{ArchiveError, require};

/// The first bytes of a file.
pub const MAGIC: &[u8] = b"\x89LZO\0\r\n\x1a\n";

/// lzop writes blocks of this size, and reads no larger ones.
const BLOCK_BYTES_MAX: usize = 256 << 10;
/// The header up to the length of the file's name, as lzop has written it since 1998.
const FIXED_HEADER_BYTES: usize = 34;

// The flags for the checksums of the original and of the compressed data.
const ADLER: u64 = 0x1;
const COMPRESSED_ADLER: u64 = 0x2;
const CRC: u64 = 0x100;
const COMPRESSED_CRC: u64 = 0x200;
/// An extra field, and a filter.
const UNSUPPORTED_FLAGS: u64 = 0x40 | 0x800;

/// A reader of the original data.
pub struct LzopDecoder<R> {
    input: R,
    flags: u64,
    compressed: Vec<u8>,
    block: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl<R: Read> LzopDecoder<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// It is invalid or incomplete.
    pub fn new(mut input: R) -> io::Result<Self> {
        let header = read_array::<FIXED_HEADER_BYTES>(&mut input)?;
        let method = header[15];
        let is_lzo1x = (1..=3).contains(&method);
        let flags = big_endian(&header[17..21]);
        let is_supported = is_lzo1x && flags & UNSUPPORTED_FLAGS == 0;
        require(header.starts_with(MAGIC) && is_supported, ArchiveError::Header)?;

        // Skip the file's name and the header's checksum.
        let name_bytes = usize::from(header[FIXED_HEADER_BYTES - 1]);
        input.read_exact(&mut vec![0; name_bytes + size_of::<u32>()])?;
        Ok(Self {
            input,
            flags,
            compressed: Vec::new(),
            block: Cursor::default(),
            has_ended: false,
        })
    }

    fn read_block(&mut self) -> io::Result<()> {
        let length = self.read_number()? as usize;
        if length == 0 {
            self.has_ended = true;
            return Ok(());
        }
        let stored_length = self.read_number()? as usize;
        require(length <= BLOCK_BYTES_MAX && stored_length <= length, ArchiveError::Header)?;
        let adler = self.read_checksum(ADLER)?;
        let crc = self.read_checksum(CRC)?;

        let mut block = std::mem::take(&mut self.block).into_inner();
        block.resize(length, 0);
        if stored_length == length {
            self.input.read_exact(&mut block)?;
        } else {
            // These are only skipped. The checksums of the original data are verified below.
            self.read_checksum(COMPRESSED_ADLER)?;
            self.read_checksum(COMPRESSED_CRC)?;
            self.compressed.resize(stored_length, 0);
            self.input.read_exact(&mut self.compressed)?;
            let decoded = lzokay::decompress::decompress(&self.compressed, &mut block);
            require(decoded.is_ok_and(|decoded| decoded == length), ArchiveError::Compression)?;
        }

        let is_intact = adler.is_none_or(|sum| sum == simd_adler32::adler32(&block.as_slice()))
            && crc.is_none_or(|sum| sum == crc32(&block));
        require(is_intact, ArchiveError::Checksum)?;
        self.block = Cursor::new(block);
        Ok(())
    }

    fn read_checksum(&mut self, flag: u64) -> io::Result<Option<u32>> {
        if self.flags & flag == 0 { Ok(None) } else { self.read_number().map(Some) }
    }

    fn read_number(&mut self) -> io::Result<u32> {
        read_array(&mut self.input).map(u32::from_be_bytes)
    }
}

impl<R: Read> Read for LzopDecoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let is_used_up = self.block.position() == self.block.get_ref().len() as u64;
        if is_used_up && !self.has_ended {
            self.read_block()?;
        }
        self.block.read(buffer)
    }
}

fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}
