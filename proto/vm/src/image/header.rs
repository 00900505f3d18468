//! Inspects the first bytes of an image, before any other program opens it.
//!
//! A qcow2 header can name other files, which QEMU would open: a backing file, and an external data
//! file (QEMU's `docs/interop/qcow2.rst`).

use std::ops::Range;

use peerage_guest::vm::{ImageFormat, ImageName};

use super::packing::{Packing, SQUASHFS_MAGIC};

/// How many bytes are inspected.
pub const HEADER_BYTES: usize = 64 * 1024;

pub(crate) const QCOW2_MAGIC: &[u8] = b"QFI\xfb";

/// The byte ranges of the fields of a qcow2 header, named as in the specification.
pub(crate) mod field {
    use std::ops::Range;

    pub(crate) const VERSION: Range<usize> = 4..8;
    pub(crate) const BACKING_FILE_OFFSET: Range<usize> = 8..16;
    pub(crate) const BACKING_FILE_SIZE: Range<usize> = 16..20;
    pub(crate) const CLUSTER_BITS: Range<usize> = 20..24;
    pub(crate) const SIZE: Range<usize> = 24..32;
    pub(crate) const CRYPT_METHOD: Range<usize> = 32..36;
    pub(crate) const L1_SIZE: Range<usize> = 36..40;
    pub(crate) const L1_TABLE_OFFSET: Range<usize> = 40..48;
    pub(crate) const REFCOUNT_TABLE_OFFSET: Range<usize> = 48..56;
    pub(crate) const REFCOUNT_TABLE_CLUSTERS: Range<usize> = 56..60;
    pub(crate) const INCOMPATIBLE_FEATURES: Range<usize> = 72..80;
    pub(crate) const REFCOUNT_ORDER: Range<usize> = 96..100;
    pub(crate) const HEADER_LENGTH: Range<usize> = 100..104;
}

const L1_ENTRY_BYTES: u64 = 8;

// The bits of `incompatible_features`.
const DIRTY: u64 = 1;
const CORRUPT: u64 = 1 << 1;
const DATA_FILE: u64 = 1 << 2;
const COMPRESSION_TYPE: u64 = 1 << 3;
const EXTENDED_L2: u64 = 1 << 4;
const HARMLESS: u64 = DIRTY | COMPRESSION_TYPE | EXTENDED_L2;

/// The bytes by which a file format is recognized.
struct Signature {
    offset: usize,
    magic: &'static [u8],
    name: &'static str,
}

const ARCHIVES: &[Signature] = &[
    Signature { offset: 0, magic: b"\x1f\x8b\x08", name: "gzip" },
    Signature { offset: 0, magic: b"\xfd7zXZ\0", name: "xz" },
    Signature { offset: 0, magic: b"\x28\xb5\x2f\xfd", name: "zstd" },
    Signature { offset: 0, magic: b"BZh", name: "bzip2" },
    Signature { offset: 0, magic: b"PK\x03\x04", name: "zip" },
    Signature { offset: 0, magic: b"7z\xbc\xaf", name: "7z" },
    Signature { offset: 257, magic: b"ustar", name: "tar" },
];
const OTHER_FORMATS: &[Signature] = &[
    Signature { offset: 0, magic: b"KDMV", name: "VMDK" },
    Signature { offset: 0, magic: b"vhdxfile", name: "VHDX" },
    Signature { offset: 0, magic: b"conectix", name: "VHD" },
    Signature { offset: 0, magic: b"QED\0", name: "QED" },
    Signature { offset: 64, magic: b"\x7f\x10\xda\xbe", name: "VDI" },
];
const DISCS: &[Signature] = &[
    Signature { offset: 0x8001, magic: b"CD001", name: "ISO9660" },
    Signature { offset: 0x8001, magic: b"BEA01", name: "UDF" },
];

/// Why a file cannot be an image or a disk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum HeaderError {
    #[error("it is empty")]
    Empty,
    #[error("it is neither a tarball nor a SquashFS")]
    NotRootfs,
    #[error("it is a web page or another text: check the URL or the file")]
    Text,
    #[error("it is a {0} archive: unpack it first")]
    Archive(&'static str),
    #[error("it has the format {0}: convert it with `qemu-img convert -O qcow2`")]
    OtherFormat(&'static str),
    #[error("it is not a CD image, although its name ends in .iso")]
    NotIso,
    #[error("it has no valid qcow2 header")]
    NotQcow2,
    #[error("it is a qcow2 image: give it a name that ends in .qcow2")]
    NotRaw,
    #[error(
        "it names a backing file that peerage did not set: flatten it with `qemu-img convert -O \
         qcow2`"
    )]
    BackingFile,
    #[error(
        "it no longer names its backing file: if you have flattened it, run `peerage guest adopt`"
    )]
    NoBackingFile,
    #[error("it names an external data file: flatten it with `qemu-img convert -O qcow2`")]
    DataFile,
    #[error("it is encrypted, or uses an unknown feature of qcow2")]
    Unsupported,
    #[error("it is marked as corrupt: check it with `qemu-img check`")]
    Corrupt,
}

/// Returns the backing file that a qcow2 header names.
///
/// # Errors
/// The bytes are not a qcow2 header, or the name lies beyond them.
pub fn backing_name(header: &[u8]) -> Result<Option<&[u8]>, HeaderError> {
    if !header.starts_with(QCOW2_MAGIC) {
        return Err(HeaderError::NotQcow2);
    }
    let offset = read_field(header, field::BACKING_FILE_OFFSET)?;
    let length = read_field(header, field::BACKING_FILE_SIZE)?;
    if offset == 0 {
        return Ok(None);
    }

    let offset = usize::try_from(offset).map_err(|_| HeaderError::BackingFile)?;
    let tail = header.get(offset..).ok_or(HeaderError::BackingFile)?;
    let name = tail.get(..length as usize).ok_or(HeaderError::BackingFile)?;
    Ok(Some(name))
}

/// Returns the format that a qcow2 header states for its backing file, if that is raw or qcow2.
pub fn backing_format(header: &[u8]) -> Option<ImageFormat> {
    const VERSION_2_HEADER_BYTES: usize = 72;
    const BACKING_FORMAT_EXTENSION: u64 = 0xe279_2aca;

    let start = match read_field(header, field::VERSION).ok()? {
        2 => VERSION_2_HEADER_BYTES,
        _ => read_field(header, field::HEADER_LENGTH).ok()? as usize,
    };
    // Each extension has a type, a length, and data that is padded to eight bytes.
    let mut rest = header.get(start..)?;
    loop {
        let kind = read_field(rest, 0..4).ok().filter(|kind| *kind != 0)?;
        let length = read_field(rest, 4..8).ok()? as usize;
        if kind == BACKING_FORMAT_EXTENSION {
            return match rest[8..].get(..length)? {
                b"raw" => Some(ImageFormat::Raw),
                b"qcow2" => Some(ImageFormat::Qcow2),
                _ => None,
            };
        }
        rest = rest[8..].get(length.next_multiple_of(8)..)?;
    }
}

/// Checks that a qcow2 header names no file but `backing`, and returns the virtual size.
///
/// # Errors
/// The header names another file or lacks `backing`, or QEMU could not use the image.
pub fn check_qcow2(header: &[u8], backing: Option<&str>) -> Result<u64, HeaderError> {
    let actual_backing = backing_name(header)?;
    if actual_backing != backing.map(str::as_bytes) {
        return Err(match actual_backing {
            Some(_) => HeaderError::BackingFile,
            None => HeaderError::NoBackingFile,
        });
    }

    let features = match read_field(header, field::VERSION)? {
        // A header of version 2 has no feature bits.
        2 => 0,
        3 => read_field(header, field::INCOMPATIBLE_FEATURES)?,
        _ => return Err(HeaderError::NotQcow2),
    };
    let harmful_features = features & !HARMLESS;
    if harmful_features & DATA_FILE != 0 {
        return Err(HeaderError::DataFile);
    }
    if harmful_features == CORRUPT {
        return Err(HeaderError::Corrupt);
    }
    if harmful_features != 0 || read_field(header, field::CRYPT_METHOD)? != 0 {
        return Err(HeaderError::Unsupported);
    }
    read_field(header, field::SIZE)
}

/// Returns the format and the virtual size of a self-contained image of `length` bytes. A name that
/// ends in .img can have either disk format, as Ubuntu's cloud images are qcow2.
///
/// # Errors
/// The image is not what its name says.
pub fn inspect(
    name: &ImageName,
    header: &[u8],
    length: u64,
) -> Result<(ImageFormat, u64), HeaderError> {
    if header.is_empty() {
        return Err(HeaderError::Empty);
    }
    if name.is_rootfs() {
        let is_packed = Packing::of(header).is_some_and(|packing| packing != Packing::Zip);
        if is_packed || header.starts_with(SQUASHFS_MAGIC) {
            return Ok((ImageFormat::Rootfs, length));
        }
        let is_text = looks_like_text(header);
        return Err(if is_text { HeaderError::Text } else { HeaderError::NotRootfs });
    }

    if let Some(archive) = find_signature(header, ARCHIVES) {
        return Err(HeaderError::Archive(archive));
    }
    if let Some(format) = find_signature(header, OTHER_FORMATS) {
        return Err(HeaderError::OtherFormat(format));
    }
    if looks_like_text(header) {
        return Err(HeaderError::Text);
    }

    let extension = name.as_str().rsplit('.').next().unwrap_or_default().to_ascii_lowercase();
    let is_qcow2 = header.starts_with(QCOW2_MAGIC);
    if extension == "qcow2" || (extension == "img" && is_qcow2) {
        return Ok((ImageFormat::Qcow2, check_qcow2(header, None)?));
    }
    if is_qcow2 {
        return Err(HeaderError::NotRaw);
    }
    if extension == "iso" {
        if !is_disc(header) {
            return Err(HeaderError::NotIso);
        }
        return Ok((ImageFormat::Iso, length));
    }
    Ok((ImageFormat::Raw, length))
}

/// Returns whether the bytes are those of a CD or DVD.
pub(crate) fn is_disc(header: &[u8]) -> bool {
    find_signature(header, DISCS).is_some()
}

/// Returns the name of the first signature that the header has.
fn find_signature(header: &[u8], signatures: &[Signature]) -> Option<&'static str> {
    for &Signature { offset, magic, name } in signatures {
        if header.get(offset..).is_some_and(|bytes| bytes.starts_with(magic)) {
            return Some(name);
        }
    }
    None
}

/// Returns whether the bytes have no NUL, and start like HTML, JSON, a comment or a UTF-8 BOM.
pub(crate) fn looks_like_text(header: &[u8]) -> bool {
    !header.contains(&0) && matches!(header.trim_ascii_start(), [b'<' | b'{' | b'#' | 0xef, ..])
}

/// Returns the offset and the length of the active L1 table of a qcow2 image, in bytes.
pub fn l1_table(header: &[u8]) -> Option<(u64, u64)> {
    let offset = read_field(header, field::L1_TABLE_OFFSET).ok()?;
    let entries = read_field(header, field::L1_SIZE).ok()?;
    Some((offset, entries * L1_ENTRY_BYTES))
}

/// Reads a big-endian number.
fn read_field(header: &[u8], range: Range<usize>) -> Result<u64, HeaderError> {
    let bytes = header.get(range).ok_or(HeaderError::NotQcow2)?;
    Ok(bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}
