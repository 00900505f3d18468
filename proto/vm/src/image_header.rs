//! Inspects the first bytes of an image, before any other program opens it.
//!
//! A qcow2 header can name other files, which QEMU would open: a backing file, and an external data
//! file (QEMU's `docs/interop/qcow2.rst`).

use peerage_guest::vm::{ImageFormat, ImageName};

/// How many bytes are inspected.
pub const HEADER_BYTES: usize = 64 * 1024;

const QCOW2_MAGIC: &[u8] = b"QFI\xfb";

/// Bits of `incompatible_features`. The harmless ones are dirty, compression type and extended L2.
const CORRUPT: u64 = 1 << 1;
const DATA_FILE: u64 = 1 << 2;
const HARMLESS: u64 = 1 | 1 << 3 | 1 << 4;

/// Signatures, each with its offset and name.
type Signatures = &'static [(usize, &'static [u8], &'static str)];
const ARCHIVES: Signatures = &[
    (0, b"\x1f\x8b\x08", "gzip"),
    (0, b"\xfd7zXZ\0", "xz"),
    (0, b"\x28\xb5\x2f\xfd", "zstd"),
    (0, b"BZh", "bzip2"),
    (0, b"PK\x03\x04", "zip"),
    (0, b"7z\xbc\xaf", "7z"),
    (257, b"ustar", "tar"),
];
const OTHER_FORMATS: Signatures = &[
    (0, b"KDMV", "VMDK"),
    (0, b"vhdxfile", "VHDX"),
    (0, b"conectix", "VHD"),
    (0, b"QED\0", "QED"),
    (64, b"\x7f\x10\xda\xbe", "VDI"),
];
const DISCS: Signatures = &[(0x8001, b"CD001", "ISO9660"), (0x8001, b"BEA01", "UDF")];

/// Why a file cannot be an image or a disk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum HeaderError {
    #[error("it is empty")]
    Empty,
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
/// It is not such a header, or the name is outside of it.
pub fn backing_name(header: &[u8]) -> Result<Option<&[u8]>, HeaderError> {
    if !header.starts_with(QCOW2_MAGIC) {
        return Err(HeaderError::NotQcow2);
    }
    let offset = field(header, 8, 8)?;
    let length = field(header, 16, 4)?;
    let name = || header.get(usize::try_from(offset).ok()?..)?.get(..length as usize);
    (offset != 0).then(|| name().ok_or(HeaderError::BackingFile)).transpose()
}

/// Checks that a qcow2 header names no file but `backing`, and returns the virtual size.
///
/// # Errors
/// It does, or QEMU could not use the image.
pub fn check_qcow2(header: &[u8], backing: Option<&str>) -> Result<u64, HeaderError> {
    match (backing_name(header)?, backing.map(str::as_bytes)) {
        (found, expected) if found == expected => {}
        (None, _) => return Err(HeaderError::NoBackingFile),
        _ => return Err(HeaderError::BackingFile),
    }
    let features = match field(header, 4, 4)? {
        2 => 0,
        3 => field(header, 72, 8)?,
        _ => return Err(HeaderError::NotQcow2),
    };
    match features & !HARMLESS {
        0 if field(header, 32, 4)? == 0 => field(header, 24, 8),
        features if features & DATA_FILE != 0 => Err(HeaderError::DataFile),
        CORRUPT => Err(HeaderError::Corrupt),
        _ => Err(HeaderError::Unsupported),
    }
}

/// Returns the format and the virtual size of a self-contained image of `length` bytes. A name that
/// ends in .img can have either disk format, as Ubuntu's cloud images are qcow2.
///
/// # Errors
/// It is not what its name says.
pub fn inspect(
    name: &ImageName,
    header: &[u8],
    length: u64,
) -> Result<(ImageFormat, u64), HeaderError> {
    let find = |signatures: Signatures| {
        let is_at = |at: usize, magic| header.get(at..).is_some_and(|it| it.starts_with(magic));
        signatures.iter().find(|(at, magic, _)| is_at(*at, *magic)).map(|it| it.2)
    };
    if header.is_empty() {
        return Err(HeaderError::Empty);
    }
    if let Some(error) = find(ARCHIVES)
        .map(HeaderError::Archive)
        .or(find(OTHER_FORMATS).map(HeaderError::OtherFormat))
    {
        return Err(error);
    }
    if !header.contains(&0) && matches!(header.trim_ascii_start(), [b'<' | b'{' | b'#' | 0xef, ..])
    {
        return Err(HeaderError::Text);
    }
    let extension = name.as_str().rsplit('.').next().unwrap_or_default().to_ascii_lowercase();
    match (extension.as_str(), header.starts_with(QCOW2_MAGIC)) {
        ("qcow2", _) | ("img", true) => Ok((ImageFormat::Qcow2, check_qcow2(header, None)?)),
        (_, true) => Err(HeaderError::NotRaw),
        ("iso", _) => find(DISCS).map(|_| (ImageFormat::Iso, length)).ok_or(HeaderError::NotIso),
        _ => Ok((ImageFormat::Raw, length)),
    }
}

/// Returns the offset and the length of the active L1 table of a qcow2 image, in bytes.
pub fn l1_table(header: &[u8]) -> Option<(u64, u64)> {
    Some((field(header, 40, 8).ok()?, field(header, 36, 4).ok()? * 8))
}

/// Reads a big-endian number.
fn field(header: &[u8], at: usize, length: usize) -> Result<u64, HeaderError> {
    let bytes = header.get(at..at + length).ok_or(HeaderError::NotQcow2)?;
    Ok(bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}
