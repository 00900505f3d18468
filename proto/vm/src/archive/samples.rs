//! Writes archives for the tests, the fuzz targets and the benchmark. No distribution packages a
//! writer of VMA.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::ZlibEncoder;

use super::vma::{
    BLOBS_OFFSET, BLOBS_SIZE, BLOCK_BYTES, CHECKSUM, CLUSTER_ENTRY_BYTES, CONFIG_DATA,
    CONFIG_NAMES, DEVICE_ENTRY_BYTES, DEVICES, EXTENT_BLOCKS, EXTENT_CHECKSUM, EXTENT_HEADER_BYTES,
    EXTENT_MAGIC, HEADER_SIZE, MAGIC, VM_CONFIG, set_checksum,
};
use crate::backup::CLUSTER_BYTES;

const CLUSTERS_PER_EXTENT: usize = 59;

fn put(bytes: &mut [u8], offset: usize, value: &[u8]) {
    bytes[offset..][..value.len()].copy_from_slice(value);
}

/// Returns a VMA of devices such as `scsi0`. As in the backup of a running VM, some clusters precede
/// their turn.
pub fn vma(config: &str, devices: &[(&str, &[u8])]) -> Vec<u8> {
    let mut clusters = Vec::new();
    for (id, (_, data)) in (1_u8..).zip(devices) {
        let numbered = (0_u32..).zip(data.chunks(CLUSTER_BYTES));
        clusters.extend(numbered.map(|(number, data)| (id, number, data)));
    }
    // Move clusters 2, 99, 196 and so on to the front: `false` sorts first.
    clusters.sort_by_key(|(_, number, _)| number % 97 != 2);

    let mut archive = vma_header(config, devices);
    for group in clusters.chunks(CLUSTERS_PER_EXTENT) {
        let mut extent = vec![0; EXTENT_HEADER_BYTES];
        for (slot, (id, number, data)) in group.iter().enumerate() {
            let mut mask = 0_u16;
            for (index, block) in data.chunks(BLOCK_BYTES).enumerate() {
                let zeros = &[0; BLOCK_BYTES];
                if *block != zeros[..block.len()] {
                    mask |= 1 << index;
                    extent.extend_from_slice(block);
                    extent.extend_from_slice(&zeros[block.len()..]);
                }
            }
            let entry = [&mask.to_be_bytes()[..], &[0, *id], &number.to_be_bytes()].concat();
            put(&mut extent, EXTENT_CHECKSUM.end + slot * CLUSTER_ENTRY_BYTES, &entry);
        }
        let blocks = (extent.len() / BLOCK_BYTES) as u16;
        put(&mut extent, 0, EXTENT_MAGIC);
        put(&mut extent, EXTENT_BLOCKS.start, &blocks.to_be_bytes());
        archive.extend(extent);
    }
    repair_vma_checksums(&mut archive);
    archive
}

fn vma_header(config: &str, devices: &[(&str, &[u8])]) -> Vec<u8> {
    let mut header = vec![0; DEVICES.end + 1];
    add_blob(&mut header, CONFIG_NAMES.start, &format!("{VM_CONFIG}\0"));
    add_blob(&mut header, CONFIG_DATA.start, config);
    for (id, (key, data)) in (1..).zip(devices) {
        let entry = DEVICES.start + id * DEVICE_ENTRY_BYTES;
        add_blob(&mut header, entry, &format!("drive-{key}\0"));
        put(&mut header, entry + 8, &(data.len() as u64).to_be_bytes());
    }

    let blobs_size = (header.len() - DEVICES.end) as u32;
    let size = header.len().next_multiple_of(512);
    header.resize(size, 0);
    put(&mut header, 0, MAGIC);
    put(&mut header, BLOBS_OFFSET.start, &(DEVICES.end as u32).to_be_bytes());
    put(&mut header, BLOBS_SIZE.start, &blobs_size.to_be_bytes());
    put(&mut header, HEADER_SIZE.start, &(size as u32).to_be_bytes());
    header
}

/// Appends `text` to the blobs, and stores its offset among them in the field at byte `pointer`.
fn add_blob(header: &mut Vec<u8>, pointer: usize, text: &str) {
    let offset = (header.len() - DEVICES.end) as u32;
    put(header, pointer, &offset.to_be_bytes());
    header.extend((text.len() as u16).to_le_bytes());
    header.extend(text.as_bytes());
}

/// Makes the checksums of a changed VMA valid again, as far as its lengths lead to headers.
pub fn repair_vma_checksums(archive: &mut [u8]) {
    let Some(size) = archive.get(HEADER_SIZE) else { return };
    let mut offset = super::input::big_endian(size) as usize;
    let Some(header) = archive.get_mut(..offset.max(CHECKSUM.end)) else { return };
    set_checksum(header, CHECKSUM);
    while let Some(extent) = archive.get_mut(offset..offset + EXTENT_HEADER_BYTES) {
        set_checksum(extent, EXTENT_CHECKSUM);
        let blocks = super::input::big_endian(&extent[EXTENT_BLOCKS]) as usize;
        offset += EXTENT_HEADER_BYTES + blocks * BLOCK_BYTES;
    }
}

/// Returns a VMDK with markers and a footer, as VMware exports it, but without the tables.
pub fn vmdk(disk: &[u8]) -> Vec<u8> {
    let mut file = vec![0; 1024];
    put(&mut file, 0, b"KDMV\x03\0\0\0\x01\0\x03\0");
    // Byte offsets in the header, and their values. Sizes and positions are in sectors.
    let fields = [
        (12, disk.len() as u64 / 512), // capacity
        (20, 128),                     // grain size
        (28, 1),                       // descriptor offset
        (36, 1),                       // descriptor size
        (44, 512),                     // entries per table
        (56, u64::MAX),                // directory offset: at the end
        (64, 2),                       // first grain
    ];
    for (offset, value) in fields {
        put(&mut file, offset, &value.to_le_bytes());
    }
    put(&mut file, 512, b"parentCID=ffffffff\ncreateType=\"streamOptimized\"\n");

    for (sector, grain) in (0_u64..).step_by(128).zip(disk.chunks(CLUSTER_BYTES)) {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
        let data =
            encoder.write_all(grain).and_then(|()| encoder.finish()).expect("it writes to memory");
        file.extend(sector.to_le_bytes());
        file.extend((data.len() as u32).to_le_bytes());
        file.extend(data);
        file.resize(file.len().next_multiple_of(512), 0);
    }

    // Three sectors: the footer's marker, the footer (a copy of the header) and the end marker.
    let mut end = vec![0; 1536];
    put(&mut end, 0, b"\x01\0\0\0\0\0\0\0\0\0\0\0\x03");
    put(&mut end, 512, &file[..512]);
    [file, end].concat()
}

/// Returns a tar archive of files with these names and contents. A name is cut after 100 bytes.
pub fn tar(members: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, data) in members {
        let mut header = tar::Header::new_ustar();
        let field = &mut header.as_old_mut().name;
        let length = name.len().min(field.len());
        put(field, 0, &name[..length]);
        header.set_size(data.len() as u64);
        header.set_cksum();
        builder.append(&header, *data).expect("it writes to memory");
    }
    builder.into_inner().expect("it writes to memory")
}

/// A descriptor in VMware's style, with the disk `disk.vmdk` of 1 MiB and a card on `VM Network`.
pub const OVF: &str = include_str!("sample.ovf");
