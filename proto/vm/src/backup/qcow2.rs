//! Lays out a qcow2 image that is written in one sequential pass (QEMU's `docs/interop/qcow2.rst`).
//!
//! qemu-img can neither copy just the clusters of a dirty bitmap, nor produce a checksum as it
//! writes. Here each L2 table follows its data, the other tables come last, and only the header is
//! written out of order.
//!
//! A *cluster* is the unit of allocation. The L1 table points to L2 tables, whose entries map the
//! clusters of the disk to those of the file. Refcounts mark the clusters of the file as used.
//!
//! ```text
//! header | data | L2 | data | L2 | ... | L1 | refcount blocks | refcount table
//! ```

use crate::image::header::field;

/// The size of a cluster, which is also the granularity of QEMU's dirty bitmaps.
pub const CLUSTER_BYTES: usize = 1 << 16;
/// The same size, for arithmetic on offsets.
const CLUSTER: u64 = CLUSTER_BYTES as u64;

/// The entries in one cluster of a table.
const TABLE_ENTRIES: u64 = CLUSTER / 8;
/// The 16-bit refcounts in a refcount block, which is one cluster.
const REFCOUNTS_PER_BLOCK: u64 = CLUSTER / 2;

/// The flag of an entry whose cluster has a refcount of 1.
const COPIED: u64 = 1 << 63;
/// The flag of an entry whose cluster reads as zeros.
const ZERO: u64 = 1;

const MAGIC_AND_VERSION_3: &[u8] = b"QFI\xfb\0\0\0\x03";
const HEADER_LENGTH: u32 = 104;
/// The header extension that gives the backing file's format: its type, length and value.
const BACKING_FORMAT_EXTENSION: &[u8] = b"\xe2\x79\x2a\xca\0\0\0\x05qcow2";
const BACKING_NAME_AT: usize = 128;

/// Builds an image without doing any I/O. Each method passes the next bytes of the file to its
/// `append` callback. The caller leaves the first cluster of the file free, and at the end writes
/// the header there that [`Self::finish`] returns.
#[derive(Debug)]
pub struct Qcow2Builder {
    size: u64,
    backing: Option<String>,
    l1: Vec<u64>,
    /// The L2 table that is being filled.
    open_l2: Option<L2Table>,
    /// The length of the file so far.
    file_length: u64,
}

#[derive(Debug)]
struct L2Table {
    l1_index: usize,
    entries: Vec<u64>,
}

impl Qcow2Builder {
    /// Begins an image of `size` bytes, over the qcow2 image `backing`.
    pub fn new(size: u64, backing: Option<String>) -> Self {
        let l1 = vec![0; size.div_ceil(CLUSTER * TABLE_ENTRIES).max(1) as usize];
        Self { size, backing, l1, open_l2: None, file_length: CLUSTER }
    }

    /// Adds whole clusters at the guest's `offset`, which must be beyond all that were added.
    pub fn add_data<E>(
        &mut self,
        mut offset: u64,
        mut data: &[u8],
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        while !data.is_empty() {
            // Each L2 table follows its data in the file, so take only what one table can map.
            let free_entries = TABLE_ENTRIES as usize - l2_index(offset);
            let part_length = data.len().min(free_entries * CLUSTER_BYTES);
            let (part, rest) = data.split_at(part_length);

            for _ in 0..part.len() / CLUSTER_BYTES {
                self.flush_l2_table_if_passed(offset, append)?;
                self.set_l2_entry(offset, self.file_length | COPIED);
                offset += CLUSTER;
                self.file_length += CLUSTER;
            }
            append(part)?;
            data = rest;
        }
        Ok(())
    }

    /// Adds whole clusters in any order, each only once. `write_at` gets an offset in the file, whose
    /// holes read as zeros. An image uses either this method, or the two for sequential data.
    pub fn write_data<E>(
        &mut self,
        mut offset: u64,
        mut data: &[u8],
        write_at: &mut impl FnMut(u64, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        while !data.is_empty() {
            let free_entries = TABLE_ENTRIES as usize - l2_index(offset);
            let (part, rest) = data.split_at(data.len().min(free_entries * CLUSTER_BYTES));
            let l1_entry = &mut self.l1[l1_index(offset)];
            if *l1_entry == 0 {
                // Allocate a cluster for the L2 table.
                *l1_entry = self.file_length | COPIED;
                self.file_length += CLUSTER;
            }

            let end = self.file_length + part.len() as u64;
            let clusters = (self.file_length..end).step_by(CLUSTER_BYTES);
            let entries: Vec<u8> = clusters.flat_map(|at| (at | COPIED).to_be_bytes()).collect();
            let l2_table_at = *l1_entry & !COPIED;
            write_at(self.file_length, part)?;
            write_at(l2_table_at + 8 * l2_index(offset) as u64, &entries)?;
            self.file_length = end;
            offset += part.len() as u64;
            data = rest;
        }
        Ok(())
    }

    /// Returns the length of the file so far, in bytes.
    pub fn file_length(&self) -> u64 {
        self.file_length
    }

    /// Adds clusters that read as zeros, whatever the backing file has there.
    pub fn add_zeros<E>(
        &mut self,
        offset: u64,
        length: u64,
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        // Without a backing file, a cluster that has no entry already reads as zeros.
        if self.backing.is_none() {
            return Ok(());
        }
        for cluster_offset in (offset..offset + length).step_by(CLUSTER_BYTES) {
            self.flush_l2_table_if_passed(cluster_offset, append)?;
            self.set_l2_entry(cluster_offset, ZERO);
        }
        Ok(())
    }

    /// Appends the remaining tables, and returns the header, which is one cluster long.
    pub fn finish<E>(
        mut self,
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<Vec<u8>, E> {
        self.flush_l2_table(append)?;
        let l1 = std::mem::take(&mut self.l1);
        let l1_at = self.append_table(&l1, append)?;
        let refcount_table = self.append_refcount_blocks(append)?;
        let refcount_table_at = self.append_table(&refcount_table, append)?;
        let refcount_table_clusters = (refcount_table.len() as u64).div_ceil(TABLE_ENTRIES);

        let mut header = vec![0; CLUSTER_BYTES];
        let mut put = |at: usize, bytes: &[u8]| header[at..][..bytes.len()].copy_from_slice(bytes);
        put(0, MAGIC_AND_VERSION_3);
        put(field::CLUSTER_BITS.start, &CLUSTER.ilog2().to_be_bytes());
        put(field::SIZE.start, &self.size.to_be_bytes());
        put(field::L1_SIZE.start, &(l1.len() as u32).to_be_bytes());
        put(field::L1_TABLE_OFFSET.start, &l1_at.to_be_bytes());
        put(field::REFCOUNT_TABLE_OFFSET.start, &refcount_table_at.to_be_bytes());
        put(field::REFCOUNT_TABLE_CLUSTERS.start, &(refcount_table_clusters as u32).to_be_bytes());
        put(field::REFCOUNT_ORDER.start, &u16::BITS.ilog2().to_be_bytes());
        put(field::HEADER_LENGTH.start, &HEADER_LENGTH.to_be_bytes());
        if let Some(name) = &self.backing {
            put(field::BACKING_FILE_OFFSET.start, &(BACKING_NAME_AT as u64).to_be_bytes());
            put(field::BACKING_FILE_SIZE.start, &(name.len() as u32).to_be_bytes());
            put(HEADER_LENGTH as usize, BACKING_FORMAT_EXTENSION);
            put(BACKING_NAME_AT, name.as_bytes());
        }
        Ok(header)
    }

    /// Appends the refcount blocks, which give each cluster of the finished file a refcount of 1.
    /// Returns their offsets, which are the entries of the refcount table.
    fn append_refcount_blocks<E>(
        &mut self,
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<Vec<u64>, E> {
        let blocks_at = self.file_length;
        let written_clusters = blocks_at / CLUSTER;
        let blocks = refcount_blocks_needed(written_clusters);
        let total_clusters = written_clusters + refcount_clusters(blocks);

        for block in 0..blocks {
            let remaining_clusters = total_clusters - block * REFCOUNTS_PER_BLOCK;
            let used_entries = REFCOUNTS_PER_BLOCK.min(remaining_clusters) as usize;
            let mut refcounts = 1_u16.to_be_bytes().repeat(used_entries);
            refcounts.resize(CLUSTER_BYTES, 0);
            append(&refcounts)?;
        }
        self.file_length += blocks * CLUSTER;
        Ok((0..blocks).map(|block| blocks_at + block * CLUSTER).collect())
    }

    /// Sets the entry for the guest's `offset` in the open L2 table. Opens a table if none is open.
    fn set_l2_entry(&mut self, offset: u64, entry: u64) {
        let table = self.open_l2.get_or_insert_with(|| L2Table {
            l1_index: l1_index(offset),
            entries: vec![0; TABLE_ENTRIES as usize],
        });
        table.entries[l2_index(offset)] = entry;
    }

    /// Appends the open L2 table if the guest's `offset` belongs to a later table.
    fn flush_l2_table_if_passed<E>(
        &mut self,
        offset: u64,
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.open_l2.as_ref().is_some_and(|table| table.l1_index != l1_index(offset)) {
            self.flush_l2_table(append)?;
        }
        Ok(())
    }

    /// Appends the open L2 table, and enters it in the L1 table.
    fn flush_l2_table<E>(
        &mut self,
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        if let Some(table) = self.open_l2.take() {
            let table_at = self.append_table(&table.entries, append)?;
            self.l1[table.l1_index] = table_at | COPIED;
        }
        Ok(())
    }

    /// Appends a table, padded to whole clusters, and returns its offset in the file.
    fn append_table<E>(
        &mut self,
        entries: &[u64],
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<u64, E> {
        let mut bytes: Vec<u8> = entries.iter().flat_map(|entry| entry.to_be_bytes()).collect();
        bytes.resize(bytes.len().next_multiple_of(CLUSTER_BYTES), 0);
        let table_at = self.file_length;
        self.file_length += bytes.len() as u64;
        append(&bytes)?;
        Ok(table_at)
    }
}

/// Returns the smallest number of refcount blocks that covers the `written_clusters`, the blocks
/// themselves and the refcount table.
fn refcount_blocks_needed(written_clusters: u64) -> u64 {
    let mut blocks = 1;
    while blocks * REFCOUNTS_PER_BLOCK < written_clusters + refcount_clusters(blocks) {
        blocks += 1;
    }
    blocks
}

/// Returns how many clusters this many refcount blocks take, together with their table.
fn refcount_clusters(blocks: u64) -> u64 {
    blocks + blocks.div_ceil(TABLE_ENTRIES)
}

/// Returns which entry of the L1 table points to the L2 table for the guest's `offset`.
fn l1_index(offset: u64) -> usize {
    (offset / CLUSTER / TABLE_ENTRIES) as usize
}

/// Returns the position of the entry for the guest's `offset` within its L2 table.
fn l2_index(offset: u64) -> usize {
    (offset / CLUSTER % TABLE_ENTRIES) as usize
}

#[cfg(test)]
mod tests;
