//! Recognizes a file that is added as an image by its content: its compression, its disk format, and
//! whether it is complete and self-contained.
//!
//! These checks are stricter than those of [`image_header`](super::header), which also apply to
//! the images that a storage already has. The offsets are those of QEMU's `block/{vmdk,vdi,vpc}.c`,
//! of ECMA-119 and of the UEFI specification.

use peerage_guest::vm::ImageFormat;

use super::header::{
    HEADER_BYTES, HeaderError, QCOW2_MAGIC, check_qcow2, is_disc, looks_like_text,
};
pub use super::packing::{Packing, SQUASHFS_MAGIC};

/// The size of a sector, and of the footer of a VHD, in bytes.
pub const SECTOR_BYTES: usize = 512;

const SECTOR: u64 = SECTOR_BYTES as u64;
const VHD_MAGIC: &[u8] = b"conectix";
const VHD_FIXED: &[u8] = &[0, 0, 0, 2];
const VHD_DYNAMIC: &[u8] = &[0, 0, 0, 3];
const VHD_TYPE_OFFSET: usize = 60;
/// Where the header of a sparse VMDK has the disk's size in sectors.
const VMDK_CAPACITY_OFFSET: usize = 12;

/// The magic bytes and the names of formats that are recognized only to be named in an error.
const UNSUPPORTED: &[(&[u8], &str)] = &[
    (b"7z\xbc\xaf", "7z"),
    (b"Rar!\x1a\x07", "RAR"),
    (b"\x04\x22\x4d\x18", "LZ4"),
    (b"\x89LZO", "LZO"),
    (b"LZIP", "lzip"),
    (b"QED\0", "QED"),
    (b"COWD", "ESXi sparse"),
    (b"VMA\0", "VMA"),
];

/// The disk format of another hypervisor, which is converted to qcow2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are the names of the formats")]
pub enum ForeignFormat {
    Vmdk,
    Vhd,
    Vhdx,
    Vdi,
}

impl ForeignFormat {
    /// Returns the usual name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Vmdk => "VMDK",
            Self::Vhd => "VHD",
            Self::Vhdx => "VHDX",
            Self::Vdi => "VDI",
        }
    }

    /// Returns the name of QEMU's driver.
    pub const fn driver(self) -> &'static str {
        match self {
            Self::Vmdk => "vmdk",
            Self::Vhd => "vpc",
            Self::Vhdx => "vhdx",
            Self::Vdi => "vdi",
        }
    }
}

/// What an unpacked file is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// An image that can be stored as it is. A fixed VHD counts as raw: see [`is_fixed_vhd`].
    Native(ImageFormat),
    /// A disk that must be converted.
    Foreign(ForeignFormat),
}

/// Why a file cannot become an image.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ContentError {
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error(
        "it is the descriptor of a VMDK whose data is in other files: add its -flat.vmdk file if \
         it has one, or else convert it with `qemu-img convert -O qcow2`"
    )]
    VmdkDescriptor,
    #[error(
        "it is a snapshot or a part of a disk, and depends on other files: convert it with \
         `qemu-img convert -O qcow2` where those are"
    )]
    Dependent,
    #[error("it has the format {0}, which peerage cannot read: extract or convert its disk first")]
    Unsupported(&'static str),
    #[error(
        "it is neither a disk nor a CD of a known format: if it is a raw disk, give it a name that \
         ends in .raw with --name"
    )]
    Unknown,
}

/// Recognizes an unpacked file by its first bytes. `extension` is that of its name: a raw disk without
/// a partition table has no signature, and a file that is not the CD that it claims to be is damaged.
///
/// # Errors
/// The file is no image, or names other files.
pub fn identify(header: &[u8], extension: Option<&str>) -> Result<Content, ContentError> {
    if header.is_empty() {
        return Err(HeaderError::Empty.into());
    }
    if header.starts_with(b"# Disk DescriptorFile") {
        return Err(ContentError::VmdkDescriptor);
    }
    if is_text(header) {
        return Err(HeaderError::Text.into());
    }
    if let Some((_, name)) = UNSUPPORTED.iter().find(|(magic, _)| header.starts_with(magic)) {
        return Err(ContentError::Unsupported(name));
    }
    if extension == Some("iso") && !is_disc(header) {
        return Err(HeaderError::NotIso.into());
    }

    if header.starts_with(QCOW2_MAGIC) {
        check_qcow2(header, None)?;
        return Ok(Content::Native(ImageFormat::Qcow2));
    }
    if let Some((format, is_self_contained)) = identify_foreign(header) {
        if !is_self_contained {
            return Err(ContentError::Dependent);
        }
        return Ok(Content::Foreign(format));
    }
    let format = match extension {
        _ if header.len() < SECTOR_BYTES => return Err(ContentError::Unknown),
        Some("raw" | "img" | "vhd") => ImageFormat::Raw,
        _ if is_disc(header) => ImageFormat::Iso,
        _ if has_boot_sector(header) => ImageFormat::Raw,
        Some("qcow2") => return Err(HeaderError::NotQcow2.into()),
        _ => return Err(ContentError::Unknown),
    };
    Ok(Content::Native(format))
}

/// Returns whether a member of an archive is meant as a disk or a CD, even if it cannot be used.
/// `header` has its first [`HEADER_BYTES`], or all of a shorter member.
pub fn is_disk(header: &[u8], extension: Option<&str>) -> bool {
    // A Linux kernel has the signature of a boot sector, and an initrd is often called initrd.img.
    let is_kernel = has_bytes(header, 0x202, b"HdrS");
    let is_cpio = header.starts_with(b"07070");
    if is_kernel || is_cpio {
        return false;
    }
    let fills_header = header.len() >= HEADER_BYTES;
    match identify(header, extension) {
        // A root file system has small files that look like a disk, such as GRUB's boot.img.
        Ok(Content::Native(ImageFormat::Raw)) => fills_header,
        Ok(_) => true,
        Err(ContentError::VmdkDescriptor) => false,
        // A later extent of a split flat VMDK starts with arbitrary data. Skipping it would lose a
        // part of the disk.
        Err(ContentError::Unknown) => extension.is_some() && header.len() >= SECTOR_BYTES,
        Err(ContentError::Header(HeaderError::Text)) if extension == Some("vmdk") => fills_header,
        Err(ContentError::Header(HeaderError::Empty | HeaderError::Text)) => false,
        Err(_) => extension.is_some(),
    }
}

/// Returns whether the last sector of a file is the footer of a fixed VHD, which is otherwise raw.
pub fn is_fixed_vhd(last_sector: &[u8]) -> bool {
    last_sector.starts_with(VHD_MAGIC) && has_bytes(last_sector, VHD_TYPE_OFFSET, VHD_FIXED)
}

/// Returns the least length in bytes that a complete file has, or 0 if its header does not say.
/// `length` is the actual one.
pub fn declared_length(content: Content, header: &[u8], length: u64) -> u64 {
    match content {
        // Only an ISO 9660 image has this primary volume descriptor.
        Content::Native(ImageFormat::Iso) if has_bytes(header, 0x8000, b"\x01CD001") => {
            let block_count = little_endian(header, 0x8050, 4);
            let block_bytes = little_endian(header, 0x8080, 2);
            block_count * block_bytes
        }
        Content::Native(ImageFormat::Raw) => last_partition_end(header).saturating_mul(SECTOR),
        Content::Foreign(ForeignFormat::Vdi) => {
            let data_start = little_endian(header, 0x158, 4);
            let allocated_blocks = little_endian(header, 0x184, 4);
            let block_bytes = little_endian(header, 0x178, 4);
            data_start + allocated_blocks * block_bytes
        }
        Content::Foreign(ForeignFormat::Vmdk) => end_of_last_grain(header, length).unwrap_or(0),
        _ => 0,
    }
}

/// Returns where the last grain of an uncompressed VMDK ends. `qemu-img check` notices only a grain
/// that is missing altogether.
fn end_of_last_grain(header: &[u8], length: u64) -> Option<u64> {
    const COMPRESSED: u64 = 1 << 16;

    let flags = little_endian(header, 8, 4);
    let capacity_sectors = little_endian(header, VMDK_CAPACITY_OFFSET, 8);
    let grain_sectors = little_endian(header, 20, 8);
    if flags & COMPRESSED != 0 || capacity_sectors.checked_rem(grain_sectors)? != 0 {
        return None;
    }
    let data_start = little_endian(header, 64, 8).checked_mul(SECTOR)?;
    let data_bytes = length.checked_sub(data_start)?;
    let grain_bytes = grain_sectors.checked_mul(SECTOR)?;
    data_start.checked_add(data_bytes.checked_next_multiple_of(grain_bytes)?)
}

/// Returns the format of another hypervisor's disk, and whether all its data is in this file.
fn identify_foreign(header: &[u8]) -> Option<(ForeignFormat, bool)> {
    if header.starts_with(b"KDMV") {
        Some((ForeignFormat::Vmdk, is_single_vmdk(header)))
    } else if header.starts_with(VHD_MAGIC) {
        // QEMU would read a differencing disk as if its parent had only zeros.
        Some((ForeignFormat::Vhd, has_bytes(header, VHD_TYPE_OFFSET, VHD_DYNAMIC)))
    } else if header.starts_with(b"vhdxfile") {
        // QEMU refuses a VHDX with a parent.
        Some((ForeignFormat::Vhdx, true))
    } else if has_bytes(header, 0x40, b"\x7f\x10\xda\xbe") {
        let is_dynamic_or_fixed = matches!(little_endian(header, 0x4c, 4), 1 | 2);
        Some((ForeignFormat::Vdi, is_dynamic_or_fixed))
    } else {
        None
    }
}

/// Returns whether a sparse VMDK is a whole disk without a parent. If its capacity is zero, QEMU opens
/// the extents that its embedded descriptor names, which can be any files (CVE-2022-47951).
fn is_single_vmdk(header: &[u8]) -> bool {
    let capacity = little_endian(header, VMDK_CAPACITY_OFFSET, 8);
    let descriptor_sector = little_endian(header, 28, 8);
    let rest = bytes_from_sector(header, descriptor_sector);
    let bytes = rest.split(|byte| *byte == 0).next().unwrap_or_default();
    let descriptor = String::from_utf8_lossy(bytes).to_ascii_lowercase().replace(' ', "");

    let is_single = descriptor.contains("createtype=\"monolithicsparse\"")
        || descriptor.contains("createtype=\"streamoptimized\"");
    capacity != 0 && is_single && !descriptor.contains("parentfilenamehint")
}

/// Returns the rest of the header from a sector on, which is empty beyond its end.
fn bytes_from_sector(header: &[u8], sector: u64) -> &[u8] {
    let start = usize::try_from(sector.saturating_mul(SECTOR)).unwrap_or(usize::MAX);
    header.get(start..).unwrap_or_default()
}

/// Returns the sector after the last partition of a GPT or an MBR, or 0 without a valid table.
fn last_partition_end(header: &[u8]) -> u64 {
    if has_bytes(header, SECTOR_BYTES, b"EFI PART") { gpt_end(header) } else { mbr_end(header) }
}

/// An entry has its type in the first 16 bytes, and its last sector at byte 40.
fn gpt_end(header: &[u8]) -> u64 {
    const ENTRY_BYTES: usize = 128;

    let table = bytes_from_sector(header, little_endian(header, SECTOR_BYTES + 72, 8));
    let count = little_endian(header, SECTOR_BYTES + 80, 4) as usize;
    let entries = table.as_chunks::<ENTRY_BYTES>().0.iter().take(count);
    let used = entries.filter(|entry| entry[..16] != [0; 16]);
    used.map(|entry| little_endian(entry, 40, 8).saturating_add(1)).max().unwrap_or(0)
}

/// An entry has its boot flag at byte 0, its type at 4, its first sector at 8 and its length at 12.
fn mbr_end(header: &[u8]) -> u64 {
    const BOOTABLE: u8 = 0x80;
    const GPT_PROTECTIVE: u8 = 0xee;

    if !has_boot_sector(header) {
        return 0;
    }

    let entries = header[446..510].as_chunks::<16>().0.iter();
    // A file system's boot sector has code in place of the table.
    if entries.clone().any(|entry| ![0, BOOTABLE].contains(&entry[0])) {
        return 0;
    }
    let used = entries.filter(|entry| ![0, GPT_PROTECTIVE].contains(&entry[4]));
    used.map(|entry| little_endian(entry, 8, 4) + little_endian(entry, 12, 4)).max().unwrap_or(0)
}

fn has_boot_sector(header: &[u8]) -> bool {
    has_bytes(header, 510, b"\x55\xaa")
}

/// Returns whether the bytes are markup, or UTF-8 without control characters.
fn is_text(header: &[u8]) -> bool {
    let is_utf8 = match str::from_utf8(header) {
        Ok(_) => true,
        // The header can end within a character.
        Err(error) => error.error_len().is_none(),
    };
    let has_control =
        header.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
    looks_like_text(header) || (is_utf8 && !has_control)
}

fn has_bytes(header: &[u8], offset: usize, bytes: &[u8]) -> bool {
    header.get(offset..).is_some_and(|rest| rest.starts_with(bytes))
}

/// Reads a number of up to 8 bytes, or 0 if it lies beyond the header.
fn little_endian(header: &[u8], offset: usize, bytes: usize) -> u64 {
    let field = header.get(offset..offset + bytes).unwrap_or_default();
    field.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
