//! Decodes VMA, the format of Proxmox VE's vzdump (`vma_spec.txt` in pve-qemu).
//!
//! A header with the configuration is followed by *extents* of up to 59 clusters. Every cluster of
//! every device is listed once, even if it has only zeros, and that is the only sign that an archive
//! is complete. The checksums cover the headers, but not the data.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::Range;

use peerage_types::text::decode_text;

use super::clusters::{ClusterSet, ClusterSink, DISK_BYTES_MAX};
use super::input::{big_endian, little_endian, read_next};
use crate::archive_error::{ArchiveError, require};

/// The first bytes of an archive, with its version.
pub const MAGIC: &[u8] = b"VMA\0\0\0\0\x01";
/// The name of the VM's configuration in [`VmaHeader::configs`].
pub const VM_CONFIG: &str = "qemu-server.conf";
/// The name of its firewall rules.
pub const FIREWALL_CONFIG: &str = "qemu-server.fw";

// The fields of the header. An extent has the UUID in the same place.
const UUID: Range<usize> = 8..24;
pub(super) const CHECKSUM: Range<usize> = 32..48;
pub(super) const BLOBS_OFFSET: Range<usize> = 48..52;
pub(super) const BLOBS_SIZE: Range<usize> = 52..56;
pub(super) const HEADER_SIZE: Range<usize> = 56..60;
pub(super) const CONFIG_NAMES: Range<usize> = 2044..3068;
pub(super) const CONFIG_DATA: Range<usize> = 3068..4092;
pub(super) const DEVICES: Range<usize> = 4096..12288;
pub(super) const DEVICE_ENTRY_BYTES: usize = 32;
/// vzdump writes two configurations, of at most 64 KiB each.
const HEADER_BYTES_MAX: usize = 512 << 10;

pub(super) const EXTENT_MAGIC: &[u8] = b"VMAE\0\0";
pub(super) const EXTENT_BLOCKS: Range<usize> = 6..8;
pub(super) const EXTENT_CHECKSUM: Range<usize> = 24..40;
pub(super) const EXTENT_HEADER_BYTES: usize = 512;
pub(super) const CLUSTER_ENTRY_BYTES: usize = 8;
/// A writer flushes an extent at its end even if that is empty. All others use up clusters.
const EMPTY_EXTENTS_MAX: usize = 256;
/// A cluster has 16 blocks, of which those with only zeros are not stored.
pub(super) const BLOCK_BYTES: usize = 4096;

/// The contents of each configuration file, by its name.
type Configs<'a> = BTreeMap<&'a str, &'a [u8]>;

/// The header of an archive.
#[derive(Debug, Clone)]
pub struct VmaHeader {
    uuid: Vec<u8>,
    /// The VM's configuration.
    pub config: String,
    /// Its firewall rules, or an empty text.
    pub firewall: String,
    /// The devices. A [`ClusterSink`] knows each by its position here.
    pub devices: Vec<VmaDevice>,
}

/// A disk, the UEFI variables or the TPM's state.
#[derive(Debug, Clone)]
pub struct VmaDevice {
    id: u8,
    /// Its key in the VM's configuration, such as `scsi0`.
    pub key: String,
    /// Its size in bytes.
    pub size: u64,
}

impl VmaHeader {
    /// Reads the header.
    ///
    /// # Errors
    /// It is damaged or incomplete.
    pub fn read(input: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = vec![0; DEVICES.end];
        input.read_exact(&mut bytes)?;
        let length = big_endian(&bytes[HEADER_SIZE]) as usize;
        let has_valid_length = (DEVICES.end..=HEADER_BYTES_MAX).contains(&length);
        require(bytes.starts_with(MAGIC) && has_valid_length, ArchiveError::Header)?;

        bytes.resize(length, 0);
        input.read_exact(&mut bytes[DEVICES.end..])?;
        verify_checksum(&mut bytes, CHECKSUM)?;

        let (configs, devices) = Self::parse(&bytes).ok_or(ArchiveError::Header)?;
        let config = configs.get(VM_CONFIG).copied().unwrap_or_default();
        let header = Self {
            uuid: bytes[UUID].to_vec(),
            config: decode_text(config).map_err(ArchiveError::Text)?,
            firewall: String::from_utf8_lossy(
                configs.get(FIREWALL_CONFIG).copied().unwrap_or_default(),
            )
            .into_owned(),
            devices,
        };
        let total = header.devices.iter().map(|device| device.size).fold(0, u64::saturating_add);
        require(total <= DISK_BYTES_MAX, ArchiveError::TooLarge)?;
        Ok(header)
    }

    fn parse(bytes: &[u8]) -> Option<(Configs<'_>, Vec<VmaDevice>)> {
        let blobs = bytes.get(big_endian(&bytes[BLOBS_OFFSET]) as usize..)?;
        let blobs = blobs.get(..big_endian(&bytes[BLOBS_SIZE]) as usize)?;

        let mut configs = BTreeMap::new();
        for (name, data) in bytes[CONFIG_NAMES].chunks(4).zip(bytes[CONFIG_DATA].chunks(4)) {
            if big_endian(name) != 0 {
                configs.insert(read_name(blobs, name)?, read_blob(blobs, data)?);
            }
        }

        let mut devices: Vec<VmaDevice> = Vec::new();
        // ID 0 stands for no device.
        for (id, entry) in (0..=u8::MAX).zip(bytes[DEVICES].chunks(DEVICE_ENTRY_BYTES)).skip(1) {
            let size = big_endian(&entry[8..16]);
            if size == 0 {
                continue;
            }
            // The names are those of QEMU's drives, such as `drive-tpmstate0-backup`.
            let name = read_name(blobs, &entry[..4])?;
            let key =
                format!("{:.40}", name.trim_start_matches("drive-").trim_end_matches("-backup"));
            if devices.iter().any(|device| device.key == key) {
                return None;
            }
            devices.push(VmaDevice { id, key, size });
        }
        Some((configs, devices))
    }

    /// Reads all that follows the header.
    ///
    /// # Errors
    /// The archive is damaged or incomplete, or the sink has failed.
    pub fn read_data(&self, input: &mut dyn Read, sink: &mut dyn ClusterSink) -> io::Result<()> {
        let mut decoded: Vec<_> =
            self.devices.iter().map(|device| ClusterSet::new(device.size)).collect();
        let mut empty_extents = 0;
        while let Some(mut extent) = read_next::<EXTENT_HEADER_BYTES>(input)? {
            verify_checksum(&mut extent, EXTENT_CHECKSUM)?;
            let is_of_archive = extent.starts_with(EXTENT_MAGIC) && extent[UUID] == self.uuid;
            require(is_of_archive, ArchiveError::Header)?;

            let mut blocks = 0;
            let mut is_empty = true;
            for entry in extent[EXTENT_CHECKSUM.end..].chunks(CLUSTER_ENTRY_BYTES) {
                // The mask has a bit for each block that is stored. An unused entry has no device.
                let mask = big_endian(&entry[..2]) as u16;
                let id = entry[3];
                let cluster = big_endian(&entry[4..]);
                if id == 0 {
                    continue;
                }
                let position = self.devices.iter().position(|device| device.id == id);
                let position = position.ok_or(ArchiveError::Position)?;
                decoded[position].insert(cluster)?;
                if mask != 0 {
                    read_cluster(input, mask, sink.buffer(position, cluster)?)?;
                }
                blocks += u64::from(mask.count_ones());
                is_empty = false;
            }
            empty_extents += usize::from(is_empty);
            require(empty_extents <= EMPTY_EXTENTS_MAX, ArchiveError::TooLarge)?;
            require(blocks == big_endian(&extent[EXTENT_BLOCKS]), ArchiveError::Header)?;
        }
        require(decoded.iter().all(ClusterSet::is_full), ArchiveError::Truncated)
    }
}

fn read_cluster(input: &mut dyn Read, mask: u16, buffer: &mut [u8]) -> io::Result<()> {
    if mask == u16::MAX {
        return input.read_exact(buffer);
    }
    for (index, block) in buffer.chunks_mut(BLOCK_BYTES).enumerate() {
        if mask & (1 << index) == 0 {
            block.fill(0);
        } else {
            input.read_exact(block)?;
        }
    }
    Ok(())
}

/// Returns the blob at the big-endian `offset`, up to its first NUL. Contrary to the specification,
/// the length of a blob is little-endian (`vma-reader.c`).
fn read_blob<'a>(blobs: &'a [u8], offset: &[u8]) -> Option<&'a [u8]> {
    let (length, rest) = blobs.get(big_endian(offset) as usize..)?.split_at_checked(2)?;
    rest.get(..little_endian(length) as usize)?.split(|byte| *byte == 0).next()
}

fn read_name<'a>(blobs: &'a [u8], offset: &[u8]) -> Option<&'a str> {
    str::from_utf8(read_blob(blobs, offset)?).ok()
}

/// Writes the checksum of a header into its `field`.
pub(super) fn set_checksum(header: &mut [u8], field: Range<usize>) {
    header[field.clone()].fill(0);
    let checksum = md5::compute(&*header);
    header[field].copy_from_slice(&checksum.0);
}

fn verify_checksum(header: &mut [u8], field: Range<usize>) -> io::Result<()> {
    let stored = header[field.clone()].to_vec();
    set_checksum(header, field.clone());
    require(header[field] == stored, ArchiveError::Checksum)
}
