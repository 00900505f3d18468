//! Decodes a VMDK that is one sparse file (VMware's "Virtual Disk Format 5.0").
//!
//! A *grain* is a cluster. In the kind `streamOptimized`, which exports have, each grain is
//! compressed and follows a marker with its position. In `monolithicSparse`, the tables that map the
//! grains precede them. Both can be read in one pass, which qemu-img cannot do. The embedded
//! descriptor can name other files, and is only checked for that.

use std::io::{self, Read};
use std::ops::Range;

use flate2::{Decompress, FlushDecompress, Status};

use super::clusters::{ClusterSet, ClusterSink, DISK_BYTES_MAX};
use super::input::{little_endian, read_array, read_next};
use crate::archive_error::{ArchiveError, require};
use crate::backup::CLUSTER_BYTES;

const MAGIC: &[u8] = b"KDMV";
const SECTOR_BYTES: usize = 512;
const GRAIN_SECTORS: u64 = (CLUSTER_BYTES / SECTOR_BYTES) as u64;
const TABLE_ENTRIES: u64 = 512;
/// The size of an entry in the directory or in a table.
const ENTRY_BYTES: usize = 4;
const COMPRESSED_FLAG: u64 = 1 << 16;
/// The position of a directory that follows the data. A footer then repeats the header.
const DIRECTORY_AT_END: u64 = u64::MAX;
const DESCRIPTOR_SECTORS_MAX: u64 = 2048;
/// Maximum number of grains of a file without markers. Their map takes 32 MiB for 256 GiB of data.
const MAPPED_GRAINS_MAX: usize = 4 << 20;

// The fields of the header.
const FLAGS: Range<usize> = 8..12;
const CAPACITY: Range<usize> = 12..20;
const GRAIN_SIZE: Range<usize> = 20..28;
const DESCRIPTOR_OFFSET: Range<usize> = 28..36;
const DESCRIPTOR_SIZE: Range<usize> = 36..44;
const ENTRIES_PER_TABLE: Range<usize> = 44..48;
const DIRECTORY_OFFSET: Range<usize> = 56..64;
const OVERHEAD: Range<usize> = 64..72;

// The fields of a marker.
const MARKER_SECTORS: Range<usize> = 0..8;
const MARKER_DATA_BYTES: Range<usize> = 8..12;
const MARKER_TYPE: Range<usize> = 12..16;

const HAS_ZLIB_HEADER: bool = true;

// The types of the markers that precede no grain.
const END_MARKER: u64 = 0;
const TABLE_MARKER: u64 = 1;
const FOOTER_MARKER: u64 = 3;
/// The bytes of a grain's marker: its first sector in the disk, and the length of its data.
const GRAIN_MARKER_BYTES: usize = 12;

/// A VMDK whose header has been read. All positions are in sectors.
pub struct VmdkReader<'a> {
    input: &'a mut dyn Read,
    position: u64,
    capacity: u64,
    directory: u64,
    first_grain: u64,
    is_compressed: bool,
}

impl<'a> VmdkReader<'a> {
    /// Reads the header. Returns `None` for another format, or a VMDK that needs other files.
    ///
    /// # Errors
    /// The header is damaged or incomplete.
    pub fn open(input: &'a mut dyn Read) -> io::Result<Option<Self>> {
        let mut header = Vec::new();
        (&mut *input).take(SECTOR_BYTES as u64).read_to_end(&mut header)?;
        let is_supported = header.len() == SECTOR_BYTES
            && header.starts_with(MAGIC)
            && little_endian(&header[GRAIN_SIZE]) == GRAIN_SECTORS
            && little_endian(&header[ENTRIES_PER_TABLE]) == TABLE_ENTRIES;
        if !is_supported {
            return Ok(None);
        }
        let mut reader = Self {
            input,
            position: 1,
            capacity: little_endian(&header[CAPACITY]),
            directory: little_endian(&header[DIRECTORY_OFFSET]),
            first_grain: little_endian(&header[OVERHEAD]),
            is_compressed: little_endian(&header[FLAGS]) & COMPRESSED_FLAG != 0,
        };
        require(reader.capacity <= DISK_BYTES_MAX / SECTOR_BYTES as u64, ArchiveError::TooLarge)?;

        let descriptor_at = little_endian(&header[DESCRIPTOR_OFFSET]);
        let descriptor_sectors =
            little_endian(&header[DESCRIPTOR_SIZE]).min(DESCRIPTOR_SECTORS_MAX);
        if descriptor_at == 0 || reader.capacity == 0 {
            return Ok(None);
        }
        let descriptor = reader.read_sectors(descriptor_at, descriptor_sectors)?;
        Ok(is_self_contained(&String::from_utf8_lossy(&descriptor)).then_some(reader))
    }

    /// Returns the size of the disk, in bytes.
    pub fn size(&self) -> u64 {
        self.capacity * SECTOR_BYTES as u64
    }

    /// Gives all grains to `sink`, as the clusters of `disk`.
    ///
    /// # Errors
    /// The file is damaged or incomplete, or the sink has failed.
    pub fn read_data(mut self, disk: usize, sink: &mut dyn ClusterSink) -> io::Result<()> {
        if self.is_compressed { self.read_marked(disk, sink) } else { self.read_mapped(disk, sink) }
    }

    fn read_marked(&mut self, disk: usize, sink: &mut dyn ClusterSink) -> io::Result<()> {
        // QEMU writes the tables first, and no end marker. Only they show that all grains are there.
        let has_tables_first = self.directory < self.first_grain;
        let mut listed_grains = 0;
        if has_tables_first {
            self.read_tables(|_, _| {
                listed_grains += 1;
                Ok(())
            })?;
            if listed_grains == 0 {
                return Ok(());
            }
        }
        self.skip_to(self.first_grain)?;

        let mut decoded = ClusterSet::new(self.size());
        let mut inflater = Decompress::new(HAS_ZLIB_HEADER);
        let mut has_footer = false;
        while let Some(marker) = read_next::<SECTOR_BYTES>(self.input)? {
            self.position += 1;
            // This is the position of a grain in the disk, or the length of what follows another marker.
            let sectors = little_endian(&marker[MARKER_SECTORS]);
            let is_grain = little_endian(&marker[MARKER_DATA_BYTES]) > 0;
            if is_grain {
                require(sectors.is_multiple_of(GRAIN_SECTORS), ArchiveError::Position)?;
                let cluster = sectors / GRAIN_SECTORS;
                decoded.insert(cluster)?;
                self.read_grain(&marker, &mut inflater, sink.buffer(disk, cluster)?)?;
                continue;
            }
            let kind = little_endian(&marker[MARKER_TYPE]);
            let is_unsized = kind == END_MARKER || (kind == TABLE_MARKER && sectors == 0);
            if is_unsized && self.directory == DIRECTORY_AT_END && !has_footer {
                return self.read_unsized_tables(marker, &decoded);
            }
            if kind == END_MARKER {
                break;
            }
            has_footer |= kind == FOOTER_MARKER;
            self.skip_to(self.position.saturating_add(sectors))?;
        }

        let is_complete = match self.directory {
            DIRECTORY_AT_END => has_footer,
            _ if has_tables_first => decoded.count() == listed_grains,
            directory => self.position > directory,
        };
        require(is_complete, ArchiveError::Truncated)
    }

    /// Reads the end of a file from Xen Orchestra (its `vmdk-generate.js`), from the sector `marker` on:
    /// optional zeros, one marker with the length 0 for all tables, and later the footer. The zeros could
    /// also be a hole in a download, so the tables must list as many grains as were `decoded`.
    fn read_unsized_tables(
        &mut self,
        mut marker: [u8; SECTOR_BYTES],
        decoded: &ClusterSet,
    ) -> io::Result<()> {
        while marker == [0; SECTOR_BYTES] {
            marker = self.next_sector()?;
        }
        let is_unsized_table = little_endian(&marker[MARKER_SECTORS]) == 0
            && little_endian(&marker[MARKER_DATA_BYTES]) == 0
            && little_endian(&marker[MARKER_TYPE]) == TABLE_MARKER;
        require(is_unsized_table, ArchiveError::Truncated)?;

        let entries = self.capacity.div_ceil(GRAIN_SECTORS).next_multiple_of(TABLE_ENTRIES);
        let mut listed_grains = 0;
        for _ in 0..entries / (SECTOR_BYTES / ENTRY_BYTES) as u64 {
            for entry in self.next_sector()?.chunks(ENTRY_BYTES) {
                if little_endian(entry) > 1 {
                    listed_grains += 1;
                }
            }
        }
        require(decoded.count() == listed_grains, ArchiveError::Truncated)?;

        while !self.next_sector()?.starts_with(MAGIC) {}
        Ok(())
    }

    fn next_sector(&mut self) -> io::Result<[u8; SECTOR_BYTES]> {
        self.position += 1;
        Ok(read_next(self.input)?.ok_or(ArchiveError::Truncated)?)
    }

    /// Decompresses the grain that starts in the sector of its marker.
    fn read_grain(
        &mut self,
        marker: &[u8],
        inflater: &mut Decompress,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        let length = little_endian(&marker[MARKER_DATA_BYTES]) as usize;
        require(length <= 2 * CLUSTER_BYTES, ArchiveError::Header)?;
        let end = GRAIN_MARKER_BYTES + length;
        let mut stored = marker.to_vec();
        stored.resize(end.next_multiple_of(SECTOR_BYTES), 0);
        self.input.read_exact(&mut stored[SECTOR_BYTES..])?;
        self.position += (stored.len() / SECTOR_BYTES - 1) as u64;

        inflater.reset(HAS_ZLIB_HEADER);
        let status =
            inflater.decompress(&stored[GRAIN_MARKER_BYTES..end], buffer, FlushDecompress::Finish);
        require(matches!(status, Ok(Status::StreamEnd)), ArchiveError::Compression)?;
        // The last grain of a disk can be shorter.
        buffer[inflater.total_out() as usize..].fill(0);
        Ok(())
    }

    fn read_mapped(&mut self, disk: usize, sink: &mut dyn ClusterSink) -> io::Result<()> {
        let mut grains = Vec::new();
        self.read_tables(|sector, cluster| {
            require(grains.len() < MAPPED_GRAINS_MAX, ArchiveError::TooLarge)?;
            grains.push((sector, cluster));
            Ok(())
        })?;
        grains.sort_unstable();

        let mut decoded = ClusterSet::new(self.size());
        for (sector, cluster) in grains {
            decoded.insert(cluster.into())?;
            self.skip_to(sector.into())?;
            self.input.read_exact(sink.buffer(disk, cluster.into())?)?;
            self.position += GRAIN_SECTORS;
        }
        Ok(())
    }

    /// Calls `visit` with the position in the file and the number of each grain that has data.
    fn read_tables(&mut self, mut visit: impl FnMut(u32, u32) -> io::Result<()>) -> io::Result<()> {
        const TABLE_BYTES: usize = ENTRY_BYTES * TABLE_ENTRIES as usize;
        let tables = self.capacity.div_ceil(GRAIN_SECTORS * TABLE_ENTRIES);
        let directory = self.read_sectors(
            self.directory,
            (ENTRY_BYTES as u64 * tables).div_ceil(SECTOR_BYTES as u64),
        )?;
        for (index, table_at) in (0..tables).zip(directory.chunks(ENTRY_BYTES).map(little_endian)) {
            if table_at == 0 {
                continue;
            }
            self.skip_to(table_at)?;
            let table = read_array::<TABLE_BYTES>(self.input)?;
            self.position += (TABLE_BYTES / SECTOR_BYTES) as u64;
            let sectors = table.chunks(ENTRY_BYTES).map(little_endian);
            for (cluster, sector) in (index * TABLE_ENTRIES..).zip(sectors) {
                // 0 is a missing grain, and 1 a grain of zeros.
                if sector > 1 {
                    visit(sector as u32, cluster as u32)?;
                }
            }
        }
        Ok(())
    }

    fn read_sectors(&mut self, first: u64, count: u64) -> io::Result<Vec<u8>> {
        self.skip_to(first)?;
        let mut bytes = vec![0; count as usize * SECTOR_BYTES];
        self.input.read_exact(&mut bytes)?;
        self.position += count;
        Ok(bytes)
    }

    fn skip_to(&mut self, sector: u64) -> io::Result<()> {
        let sectors = sector.checked_sub(self.position).ok_or(ArchiveError::Header)?;
        let bytes = sectors.saturating_mul(SECTOR_BYTES as u64);
        let skipped = io::copy(&mut (&mut *self.input).take(bytes), &mut io::sink())?;
        self.position = sector;
        require(skipped == bytes, ArchiveError::Truncated)
    }
}

/// Returns whether a descriptor has no parent, and is of a kind that has only one file.
fn is_self_contained(descriptor: &str) -> bool {
    let create_type = descriptor_value(descriptor, "createType");
    matches!(create_type.as_deref(), Some("streamoptimized" | "monolithicsparse"))
        && descriptor_value(descriptor, "parentCID").is_none_or(|id| id == "ffffffff")
}

fn descriptor_value(descriptor: &str, wanted: &str) -> Option<String> {
    let mut entries = descriptor.lines().filter_map(|line| line.split_once('='));
    let (_, value) = entries.find(|(key, _)| key.trim() == wanted)?;
    Some(value.trim().trim_matches('"').to_ascii_lowercase())
}
