//! Writes images across the boundaries of their tables, and reads them back.
//!
//! The reader shares nothing with the writer. It follows QEMU's qcow2 specification in
//! `docs/interop`: "Header", "Header extensions", "Host cluster management" and "Cluster mapping".

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::Range;

use super::Qcow2Builder;

const CLUSTER: u64 = 65536;
const TABLE_ENTRIES: u64 = 8192;
const REFCOUNT_BLOCK_ENTRIES: u64 = 32768;
const BACKING: Option<&str> = Some("../base/disk0.qcow2");

/// A data cluster starts with a label: this mark, and the number of the guest's cluster.
const DATA_MARK: &[u8] = b"data";
const LABEL_BYTES: usize = 12;

#[derive(Debug, PartialEq)]
enum Content {
    Zeros,
    /// With the number in its label.
    Data(u64),
}

/// Consecutive clusters of the guest's disk.
enum Run {
    Zeros(Range<u64>),
    Data(Range<u64>),
}

/// The clusters of a file. Only the label of a data cluster is kept, so gigabytes are cheap.
struct Image(Vec<Vec<u8>>);

impl Image {
    fn write(size: u64, backing: Option<&str>, runs: &[Run]) -> Self {
        let mut clusters = Vec::new();
        let mut append = |bytes: &[u8]| {
            for cluster in bytes.chunks(CLUSTER as usize) {
                assert_eq!(cluster.len() as u64, CLUSTER);
                let is_data = cluster.starts_with(DATA_MARK);
                clusters.push(if is_data { &cluster[..LABEL_BYTES] } else { cluster }.to_vec());
            }
            Ok::<(), Infallible>(())
        };

        let mut builder = Qcow2Builder::new(size, backing.map(str::to_owned));
        for run in runs {
            match run {
                Run::Zeros(range) => {
                    let length = (range.end - range.start) * CLUSTER;
                    builder.add_zeros(range.start * CLUSTER, length, &mut append).unwrap();
                }
                Run::Data(range) => add_labelled_data(&mut builder, range, &mut append),
            }
        }
        let header = builder.finish(&mut append).unwrap();
        assert_eq!(header.len() as u64, CLUSTER);
        clusters.insert(0, header);
        Self(clusters)
    }

    fn bytes(&self, offset: u64, length: u64) -> &[u8] {
        &self.0[(offset / CLUSTER) as usize][(offset % CLUSTER) as usize..][..length as usize]
    }

    fn u32_at(&self, offset: u64) -> u64 {
        u32::from_be_bytes(self.bytes(offset, 4).try_into().unwrap()).into()
    }

    fn u64_at(&self, offset: u64) -> u64 {
        u64::from_be_bytes(self.bytes(offset, 8).try_into().unwrap())
    }

    /// Returns the nonzero entries of a table by index, and adds the table's clusters to `used`.
    fn table(&self, offset: u64, entries: u64, used: &mut Vec<u64>) -> BTreeMap<u64, u64> {
        used.extend((offset..offset + entries * 8).step_by(CLUSTER as usize));
        let entries = (0..entries).map(|index| (index, self.u64_at(offset + index * 8)));
        entries.filter(|(_, entry)| *entry != 0).collect()
    }

    fn check_header(&self, size: u64, backing: Option<&str>) {
        assert_eq!(self.bytes(0, 4), b"QFI\xfb");
        assert_eq!(self.u32_at(4), 3, "version");
        assert_eq!(1 << self.u32_at(20), CLUSTER, "cluster_bits");
        assert_eq!(self.u64_at(24), size, "size");
        assert_eq!(self.u32_at(32), 0, "crypt_method");
        assert!(self.u32_at(36) * TABLE_ENTRIES * CLUSTER >= size, "l1_size");
        assert_eq!(self.bytes(60, 36), [0; 36], "snapshots and features");
        assert_eq!(self.u32_at(96), 4, "refcount_order");

        let mut extension_at = self.u32_at(100);
        assert!(extension_at >= 104 && extension_at.is_multiple_of(8), "header_length");
        let mut extensions = Vec::new();
        while self.u32_at(extension_at) != 0 {
            let length = self.u32_at(extension_at + 4);
            extensions.push((self.u32_at(extension_at), self.bytes(extension_at + 8, length)));
            extension_at += 8 + length.next_multiple_of(8);
        }

        let name_at = self.u64_at(8);
        if let Some(name) = backing {
            assert_eq!(extensions, [(0xe279_2aca, &b"qcow2"[..])]);
            assert!(name_at >= extension_at + 8, "the name follows the extensions");
            assert_eq!(self.bytes(name_at, self.u32_at(16)), name.as_bytes());
        } else {
            assert_eq!(extensions.len(), 0);
            assert_eq!(name_at, 0);
        }
    }

    /// Returns the guest's clusters that do not come from the backing file. Also checks refcounts.
    fn read(&self) -> BTreeMap<u64, Content> {
        let l1_size = self.u32_at(36);
        let l1_table_offset = self.u64_at(40);
        // The offsets of the file's clusters that are in use. The first is the header's.
        let mut used = vec![0];
        let mut contents = BTreeMap::new();
        for (l1_index, l1_entry) in self.table(l1_table_offset, l1_size, &mut used) {
            for (l2_index, entry) in self.table(host_offset(l1_entry), TABLE_ENTRIES, &mut used) {
                let content = if entry == 1 {
                    Content::Zeros
                } else {
                    let offset = host_offset(entry);
                    used.push(offset);
                    assert_eq!(self.bytes(offset, 4), DATA_MARK);
                    Content::Data(self.u64_at(offset + 4))
                };
                contents.insert(l1_index * TABLE_ENTRIES + l2_index, content);
            }
        }
        self.check_refcounts(used);
        contents
    }

    /// Checks that each cluster of the file is used once, and that the refcounts say so.
    fn check_refcounts(&self, mut used: Vec<u64>) {
        let table_offset = self.u64_at(48);
        let table_entries = self.u32_at(56) * TABLE_ENTRIES;
        let mut counted = Vec::new();
        for (block, block_at) in self.table(table_offset, table_entries, &mut used) {
            used.push(block_at);
            for index in 0..REFCOUNT_BLOCK_ENTRIES {
                match self.bytes(block_at + index * 2, 2) {
                    [0, 0] => {}
                    [0, 1] => counted.push((block * REFCOUNT_BLOCK_ENTRIES + index) * CLUSTER),
                    refcount => panic!("a cluster has the refcount {refcount:?}"),
                }
            }
        }

        used.sort_unstable();
        let all: Vec<u64> = (0..self.0.len() as u64).map(|index| index * CLUSTER).collect();
        assert!(used == all, "a cluster is leaked, unaligned or used twice");
        assert!(counted == all, "{} of {} clusters are counted", counted.len(), all.len());
    }
}

/// Returns the offset in an L1 or L2 entry, whose only flag must be that for a refcount of 1.
fn host_offset(entry: u64) -> u64 {
    let offset = entry & 0x00ff_ffff_ffff_fe00;
    assert_eq!(entry - offset, 1 << 63);
    offset
}

fn add_labelled_data(
    builder: &mut Qcow2Builder,
    range: &Range<u64>,
    append: &mut impl FnMut(&[u8]) -> Result<(), Infallible>,
) {
    // This does not divide the size of a table, so some batches straddle two tables.
    const BATCH_CLUSTERS: u64 = 7;
    let mut buffer = vec![0; (BATCH_CLUSTERS * CLUSTER) as usize];
    for first in range.clone().step_by(BATCH_CLUSTERS as usize) {
        let batch = &mut buffer[..(BATCH_CLUSTERS.min(range.end - first) * CLUSTER) as usize];
        for (cluster, number) in batch.chunks_mut(CLUSTER as usize).zip(first..) {
            cluster[..DATA_MARK.len()].copy_from_slice(DATA_MARK);
            cluster[DATA_MARK.len()..LABEL_BYTES].copy_from_slice(&number.to_be_bytes());
        }
        builder.add_data(first * CLUSTER, batch, append).unwrap();
    }
}

/// Writes an image, and checks that it is consistent and contains exactly the runs.
#[track_caller]
fn assert_round_trip(size: u64, backing: Option<&str>, runs: &[Run]) -> Image {
    let mut expected = BTreeMap::new();
    for run in runs {
        match run {
            Run::Zeros(range) => {
                expected.extend(range.clone().map(|number| (number, Content::Zeros)))
            }
            Run::Data(range) => {
                expected.extend(range.clone().map(|number| (number, Content::Data(number))));
            }
        }
    }
    let image = Image::write(size, backing, runs);
    image.check_header(size, backing);
    assert!(image.read() == expected, "the image has other contents");
    image
}

#[test]
fn image_without_data_is_valid() {
    assert_round_trip(0, None, &[]);
    assert_round_trip(1 << 30, BACKING, &[]);
}

#[test]
fn zeros_take_no_space_without_a_backing_file() {
    let image = Image::write(4 * CLUSTER, None, &[Run::Zeros(0..4)]);
    assert_eq!(image.read(), BTreeMap::new());
}

#[test]
fn runs_can_meet_on_either_side_of_the_end_of_an_l2_table() {
    let size = 2 * TABLE_ENTRIES * CLUSTER;
    for middle in TABLE_ENTRIES - 1..=TABLE_ENTRIES + 1 {
        let before = middle - 3..middle;
        let after = middle..middle + 3;
        assert_round_trip(size, BACKING, &[Run::Data(before.clone()), Run::Zeros(after.clone())]);
        assert_round_trip(size, BACKING, &[Run::Zeros(before), Run::Data(after)]);
    }
}

#[test]
fn last_sector_can_need_another_l2_table_or_l1_cluster() {
    for boundary in [TABLE_ENTRIES * CLUSTER, TABLE_ENTRIES * TABLE_ENTRIES * CLUSTER] {
        for size in [boundary, boundary + 512] {
            let end = size.div_ceil(CLUSTER);
            assert_round_trip(size, None, &[Run::Data(0..1), Run::Data(end - 1..end)]);
        }
    }
}

#[test]
fn refcount_blocks_count_themselves_and_their_table() {
    // The header, four L2 tables, the L1 table, one refcount block and the refcount table.
    let data_clusters = REFCOUNT_BLOCK_ENTRIES - 8;
    let full = assert_round_trip(2 << 30, None, &[Run::Data(0..data_clusters)]);
    assert_eq!(full.0.len() as u64, REFCOUNT_BLOCK_ENTRIES);

    let with_second_block = assert_round_trip(2 << 30, None, &[Run::Data(0..data_clusters + 1)]);
    assert_eq!(with_second_block.0.len() as u64, REFCOUNT_BLOCK_ENTRIES + 2);
}

#[test]
fn each_failed_append_fails_the_image() {
    let write = |failing_call: usize| {
        let mut calls = 0;
        let mut append = |_: &[u8]| {
            calls += 1;
            if calls == failing_call { Err(calls) } else { Ok(()) }
        };
        let mut builder = Qcow2Builder::new(2 << 30, BACKING.map(str::to_owned));
        let data = vec![1; 2 * CLUSTER as usize];
        builder.add_data((TABLE_ENTRIES - 1) * CLUSTER, &data, &mut append)?;
        builder.add_zeros(2 * TABLE_ENTRIES * CLUSTER, CLUSTER, &mut append)?;
        builder.finish(&mut append)?;
        Ok(calls)
    };
    for call in 1..=write(usize::MAX).unwrap() {
        assert_eq!(write(call), Err(call));
    }
}
