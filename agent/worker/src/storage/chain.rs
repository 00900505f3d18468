//! Opens an image with its backing files, and checks that they are the chain that the spec has.
//!
//! A qcow2 header can name any file as its backing file. Without this check, whoever can write to a
//! storage could make QEMU read other files of this host.
//!
//! Each file of a chain is a *layer*, and each backing file is a *base*. The VM's spec has a
//! *fingerprint* of each base, which reveals whether the file has been replaced.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};

use aws_lc_rs::digest::{SHA256, digest};
use peerage_guest::vm::{ByteSize, ImageFormat};
use peerage_vm::image::header::{HEADER_BYTES, backing_name, check_qcow2, l1_table};
use peerage_vm::spec::{Base, FileRef};
use peerage_vm::storage::DiskSource;
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use super::files;
use crate::error::AtPath as _;
use crate::image_tool::Layer;

/// The largest L1 table that QEMU opens. That table is the top level of a qcow2 image's block map.
const L1_BYTES_MAX: u64 = 32 << 20;

/// The size of an entry of the L1 table. Its first byte holds flags, and no part of the offset.
const L1_ENTRY_BYTES: usize = 8;

/// How much of a digest a fingerprint keeps. Any JSON reader keeps a number of this size exact.
const FINGERPRINT_BYTES: usize = 6;

/// Returns the first bytes of a file or device, and its length.
pub(crate) fn read_header(mut file: &File, path: &str) -> Result<(Vec<u8>, u64)> {
    let mut header = Vec::with_capacity(HEADER_BYTES);
    file.rewind().at(path)?;
    file.take(HEADER_BYTES as u64).read_to_end(&mut header).at(path)?;
    let length = file.seek(SeekFrom::End(0)).at(path)?;
    Ok((header, length))
}

/// Opens the layers of a chain, from the top down. Fails if a base has changed, or if a header
/// names any file other than the next layer.
pub(crate) fn open_verified(
    file: &FileRef,
    format: ImageFormat,
    bases: &[Base],
) -> Result<Vec<Layer>> {
    let top = open_layer(file, format, None, bases.first())?;
    let mut layers = vec![top];
    for (index, base) in bases.iter().enumerate() {
        let next_base = bases.get(index + 1);
        layers.push(open_layer(&base.file, base.format, Some(base.fingerprint), next_base)?);
    }
    Ok(layers)
}

/// Opens one layer read-only, and checks its fingerprint and its header.
fn open_layer(
    image: &FileRef,
    format: ImageFormat,
    expected_fingerprint: Option<u64>,
    next_base: Option<&Base>,
) -> Result<Layer> {
    let file = files::open(image, OFlags::RDONLY)?;
    let path = image.path();
    let (header, file_length) = read_header(&file, &path)?;

    if let Some(expected) = expected_fingerprint
        && expected != fingerprint(&file, &path, format)?
    {
        fail!(
            Refused,
            "{path} has changed since a disk was linked to it: put the original file back"
        );
    }

    let size = if format == ImageFormat::Qcow2 {
        let backing = next_base.map(|base| expected_backing_name(image, &header, &base.file));
        match check_qcow2(&header, backing.as_deref()) {
            Ok(virtual_size) => virtual_size,
            Err(why) => fail!(Refused, "{path} cannot be used: {why}"),
        }
    } else {
        file_length
    };
    Ok(Layer { file, source: DiskSource::File(image.clone()), format, size: ByteSize(size) })
}

/// Returns the name by which a header must refer to `base`. That of an adopted disk may spell the
/// path in another way. QEMU is given each layer explicitly, and never follows the name.
fn expected_backing_name(image: &FileRef, header: &[u8], base: &FileRef) -> String {
    if let Ok(Some(name)) = backing_name(header)
        && let Ok(name) = str::from_utf8(name)
        && image.backing_path(name) == base.path()
    {
        return name.to_owned();
    }
    image.backing_name(base)
}

/// Returns the length of a raw file, or a digest of the offsets in the L1 table of a qcow2 image.
///
/// Taking a snapshot changes the length of a qcow2 file and the flags in its table, so neither
/// counts. The offsets change only if the image is reverted or replaced.
pub(crate) fn fingerprint(mut file: &File, path: &str, format: ImageFormat) -> Result<u64> {
    let (header, length) = read_header(file, path)?;
    if format != ImageFormat::Qcow2 {
        return Ok(length);
    }
    let Some((table_offset, table_bytes)) = l1_table(&header) else { return Ok(length) };

    let mut table = Vec::new();
    file.seek(SeekFrom::Start(table_offset)).at(path)?;
    file.take(table_bytes.min(L1_BYTES_MAX)).read_to_end(&mut table).at(path)?;
    for flags in table.iter_mut().step_by(L1_ENTRY_BYTES) {
        *flags = 0;
    }

    let hash = digest(&SHA256, &table);
    let big_endian = &hash.as_ref()[..FINGERPRINT_BYTES];
    Ok(big_endian.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}
