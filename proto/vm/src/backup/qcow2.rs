//! Lays out a qcow2 image that is written in one sequential pass (QEMU's `docs/interop/qcow2.rst`).
//!
//! qemu-img can neither copy just the clusters of a dirty bitmap, nor produce a checksum as it
//! writes. Here each L2 table follows its data, the other tables come last, and only the header is
//! written out of order.

/// The size of a cluster, which is also the granularity of QEMU's dirty bitmaps.
pub const CLUSTER_BYTES: usize = 1 << 16;
const CLUSTER: u64 = CLUSTER_BYTES as u64;

/// The entries in one cluster of a table, and in one of 16-bit refcounts.
const TABLE_ENTRIES: u64 = CLUSTER / 8;
const REFCOUNTS: u64 = CLUSTER / 2;

/// The flags of an entry whose cluster has a refcount of 1, and of one that reads as zeros.
const COPIED: u64 = 1 << 63;
const ZERO: u64 = 1;

const HEADER_LENGTH: u32 = 104;
const BACKING_FORMAT_EXTENSION: &[u8] = b"\xe2\x79\x2a\xca\0\0\0\x05qcow2";
const BACKING_NAME_AT: usize = 128;

/// The tables of an image whose first cluster is left for the header. Each method passes what to
/// append to the file to `append`.
#[derive(Debug)]
pub struct Qcow2Builder {
    size: u64,
    backing: Option<String>,
    l1: Vec<u64>,
    /// The L2 table that is being filled, with its index.
    l2: Option<(usize, Vec<u64>)>,
    /// The length of the file so far.
    end: u64,
}

impl Qcow2Builder {
    /// Begins an image of `size` bytes, over the qcow2 image `backing`.
    pub fn new(size: u64, backing: Option<String>) -> Self {
        let l1 = vec![0; size.div_ceil(CLUSTER * TABLE_ENTRIES).max(1) as usize];
        Self { size, backing, l1, l2: None, end: CLUSTER }
    }

    /// Adds whole clusters at the guest's `offset`, which must be beyond all that were added.
    pub fn add_data<E>(
        &mut self,
        mut offset: u64,
        mut data: &[u8],
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        while !data.is_empty() {
            let room = (TABLE_ENTRIES - offset / CLUSTER % TABLE_ENTRIES) as usize;
            let (part, rest) = data.split_at(data.len().min(room * CLUSTER_BYTES));
            for _ in 0..part.len() / CLUSTER_BYTES {
                self.set_entry(offset, |end| end | COPIED, append)?;
                (offset, self.end) = (offset + CLUSTER, self.end + CLUSTER);
            }
            append(part)?;
            data = rest;
        }
        Ok(())
    }

    /// Adds clusters that read as zeros, whatever the backing file has there.
    pub fn add_zeros<E>(
        &mut self,
        offset: u64,
        length: u64,
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.backing.is_none() {
            return Ok(());
        }
        (offset..offset + length)
            .step_by(CLUSTER_BYTES)
            .try_for_each(|it| self.set_entry(it, |_| ZERO, append))
    }

    /// Appends the remaining tables, and returns the first cluster.
    pub fn finish<E>(
        mut self,
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<Vec<u8>, E> {
        self.end_l2(append)?;
        let l1 = std::mem::take(&mut self.l1);
        let l1_at = self.append_table(&l1, append)?;
        // The refcounts also count their own clusters.
        let mut blocks = 1;
        let blocks_at = self.end;
        let total = |blocks: u64| blocks_at / CLUSTER + blocks + blocks.div_ceil(TABLE_ENTRIES);
        while blocks * REFCOUNTS < total(blocks) {
            blocks += 1;
        }
        for block in 0..blocks {
            let mut counts =
                [0, 1].repeat(REFCOUNTS.min(total(blocks) - block * REFCOUNTS) as usize);
            counts.resize(CLUSTER_BYTES, 0);
            append(&counts)?;
        }
        self.end += blocks * CLUSTER;
        let refcounts_at = self.append_table(
            &Vec::from_iter((0..blocks).map(|it| blocks_at + it * CLUSTER)),
            append,
        )?;

        let mut header = vec![0; CLUSTER_BYTES];
        let mut put = |at: usize, bytes: &[u8]| header[at..][..bytes.len()].copy_from_slice(bytes);
        put(0, b"QFI\xfb\0\0\0\x03");
        put(20, &CLUSTER.ilog2().to_be_bytes());
        put(24, &self.size.to_be_bytes());
        put(36, &(l1.len() as u32).to_be_bytes());
        put(40, &l1_at.to_be_bytes());
        put(48, &refcounts_at.to_be_bytes());
        put(56, &(blocks.div_ceil(TABLE_ENTRIES) as u32).to_be_bytes());
        put(96, &u16::BITS.ilog2().to_be_bytes());
        put(100, &HEADER_LENGTH.to_be_bytes());
        if let Some(name) = &self.backing {
            put(8, &(BACKING_NAME_AT as u64).to_be_bytes());
            put(16, &(name.len() as u32).to_be_bytes());
            put(HEADER_LENGTH as usize, BACKING_FORMAT_EXTENSION);
            put(BACKING_NAME_AT, name.as_bytes());
        }
        Ok(header)
    }

    /// Sets the entry for the guest's `offset`, given the length of the file.
    fn set_entry<E>(
        &mut self,
        offset: u64,
        entry: impl Fn(u64) -> u64,
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let index = (offset / CLUSTER / TABLE_ENTRIES) as usize;
        if self.l2.as_ref().is_some_and(|it| it.0 != index) {
            self.end_l2(append)?;
        }
        let (_, table) = self.l2.get_or_insert_with(|| (index, vec![0; TABLE_ENTRIES as usize]));
        table[(offset / CLUSTER % TABLE_ENTRIES) as usize] = entry(self.end);
        Ok(())
    }

    fn end_l2<E>(&mut self, append: &mut impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        if let Some((index, table)) = self.l2.take() {
            self.l1[index] = self.append_table(&table, append)? | COPIED;
        }
        Ok(())
    }

    /// Returns the table's offset in the file.
    fn append_table<E>(
        &mut self,
        entries: &[u64],
        append: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<u64, E> {
        let mut bytes = Vec::from_iter(entries.iter().flat_map(|it| it.to_be_bytes()));
        let at = self.end;
        bytes.resize(bytes.len().next_multiple_of(CLUSTER_BYTES), 0);
        self.end += bytes.len() as u64;
        append(&bytes).map(|()| at)
    }
}
