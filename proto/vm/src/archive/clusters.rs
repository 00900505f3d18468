//! The *clusters* of a disk: its blocks of 64 KiB, which an archive can have in any order.

use std::io;

use crate::archive_error::{ArchiveError, require};
use crate::backup::CLUSTER_BYTES;

/// Maximum size of the disks that are decoded at once, in bytes. Their bitmaps take 2 MiB per TiB.
pub(super) const DISK_BYTES_MAX: u64 = 64 << 40;

/// Takes the data of disks. It gets each cluster at most once, and one that it never gets has zeros.
pub trait ClusterSink {
    /// Says how large a disk really is, before any of its data. Only the decoder of an OVA calls it.
    ///
    /// # Errors
    /// The decoder must stop.
    fn announce_size(&mut self, disk: usize, bytes: u64) -> io::Result<()>;

    /// Returns the buffer for a cluster of a disk, all of which the decoder overwrites. The last
    /// cluster can reach beyond the end of its disk.
    ///
    /// # Errors
    /// The decoder must stop.
    fn buffer(&mut self, disk: usize, cluster: u64) -> io::Result<&mut [u8]>;
}

/// The clusters of a disk that have been seen.
pub(super) struct ClusterSet {
    bits: Vec<u8>,
    total: u64,
    count: u64,
}

impl ClusterSet {
    pub(super) fn new(disk_bytes: u64) -> Self {
        let total = disk_bytes.div_ceil(CLUSTER_BYTES as u64);
        Self { bits: vec![0; total.div_ceil(8) as usize], total, count: 0 }
    }

    pub(super) fn insert(&mut self, cluster: u64) -> io::Result<()> {
        require(cluster < self.total, ArchiveError::Position)?;
        let byte = &mut self.bits[(cluster / 8) as usize];
        let bit = 1 << (cluster % 8);
        require(*byte & bit == 0, ArchiveError::Position)?;
        *byte |= bit;
        self.count += 1;
        Ok(())
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn is_full(&self) -> bool {
        self.count == self.total
    }
}
