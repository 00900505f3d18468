//! Opens a volume with its backing files, and checks that they are the chain that the spec has.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

use peerage_guest::vm::{ByteSize, ImageFormat};
use peerage_vm::image_header::{HEADER_BYTES, check_qcow2, l1_table};
use peerage_vm::spec::{Chain, Volume};
use peerage_vm::{Result, fail};
use ring::digest::{SHA256, digest};
use rustix::fs::OFlags;

use super::{files, lvm};
use crate::error::AtPath as _;

/// The largest L1 table that QEMU opens.
const L1_BYTES_MAX: u64 = 32 << 20;

/// An open volume or backing file.
pub(crate) struct Layer {
    pub(crate) file: File,
    pub(crate) path: String,
    pub(crate) format: ImageFormat,
    /// The size that a guest sees.
    pub(crate) size: ByteSize,
}

pub(crate) fn open_volume(volume: &Volume, flags: OFlags) -> Result<File> {
    match volume {
        Volume::File(file) => files::open(file, flags),
        Volume::Logical(logical) => {
            let path = volume.path();
            if !Path::new(&path).exists() {
                lvm::activate(logical)?;
            }
            rustix::fs::open(&path, flags | OFlags::CLOEXEC, 0.into()).map(File::from).at(&path)
        }
    }
}

/// Returns the first bytes of a file or device, and its length.
pub(crate) fn read_header(mut file: &File, path: &str) -> Result<(Vec<u8>, u64)> {
    let mut header = Vec::with_capacity(HEADER_BYTES);
    file.rewind()
        .and_then(|()| file.take(HEADER_BYTES as u64).read_to_end(&mut header))
        .at(path)?;
    Ok((header, file.seek(SeekFrom::End(0)).at(path)?))
}

/// Returns the layers from the top down, if no header names any other file.
pub(crate) fn open_verified(chain: &Chain) -> Result<Vec<Layer>> {
    let bases = chain
        .bases
        .iter()
        .map(|it| (Volume::File(it.file.clone()), it.format, Some(it.fingerprint)));
    let mut layers = Vec::new();
    for (volume, format, expected) in
        [(chain.volume.clone(), chain.format, None)].into_iter().chain(bases)
    {
        let file = open_volume(&volume, OFlags::RDONLY)?;
        let path = volume.path();
        let (header, mut size) = read_header(&file, &path)?;
        if expected.is_some() && expected != Some(fingerprint(&file, &path, format)?) {
            fail!(
                Refused,
                "{path} has changed since a disk was linked to it: put the original file back"
            );
        }
        if format == ImageFormat::Qcow2 {
            let below = volume.as_file().zip(chain.bases.get(layers.len()));
            let backing = below.map(|(own, base)| own.backing_name(&base.file));
            size = check_qcow2(&header, backing.as_deref())
                .or_else(|why| fail!(Refused, "{path} cannot be used: {why}"))?;
        }
        layers.push(Layer { file, path, format, size: ByteSize(size) });
    }
    Ok(layers)
}

/// Returns the size that a guest sees now.
pub(crate) fn observed_size(chain: &Chain) -> Result<ByteSize> {
    Ok(open_verified(chain)?[0].size)
}

/// Returns the length of a raw file, or a digest of the L1 table of a qcow2 image. Taking a snapshot
/// changes the latter's length and flags, but only a revert or another image changes the offsets.
pub(crate) fn fingerprint(mut file: &File, path: &str, format: ImageFormat) -> Result<u64> {
    let (header, length) = read_header(file, path)?;
    let Some((offset, bytes)) = l1_table(&header).filter(|_| format == ImageFormat::Qcow2) else {
        return Ok(length);
    };
    let mut table = Vec::new();
    file.seek(SeekFrom::Start(offset))
        .and_then(|_| file.take(bytes.min(L1_BYTES_MAX)).read_to_end(&mut table))
        .at(path)?;
    table.iter_mut().step_by(8).for_each(|flags| *flags = 0);
    // Six bytes, so that any JSON reader keeps the number exact.
    Ok(digest(&SHA256, &table).as_ref()[..6]
        .iter()
        .fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}
