//! Copies the qcow2 file of a disk byte for byte, which keeps its snapshots.
//!
//! Every other copy reads only what the guest sees now. Here both files are opened as raw images, so
//! the same tools copy them. The copy may come from another host, and is checked before it is used.

use peerage_guest::vm::{ByteSize, ImageFormat};
use peerage_vm::spec::{Chain, Disk};
use peerage_vm::storage::DiskSource;
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use super::{files, volumes};
use crate::error::AtPath as _;
use crate::image_tool::Layer;
use crate::worker::Worker;

/// Direct I/O needs a length that is a multiple of the storage's block size.
const ALIGNMENT: u64 = 64 << 10;

/// Opens the top file of a chain as a raw image, whose size is the length of the file.
pub(crate) fn open(worker: &Worker, chain: &Chain) -> Result<Layer> {
    let top = volumes::open(worker, chain)?.swap_remove(0);
    let length = top.file.metadata().at(top.source.name())?.len();
    Ok(Layer { format: ImageFormat::Raw, size: ByteSize(length), ..top })
}

/// Empties the new volume of a disk, and returns it as a raw image for a file of `length` bytes.
pub(crate) fn open_destination(disk: &Disk, length: u64) -> Result<Layer> {
    let source = disk.source();
    let (DiskSource::File(file), Some(length)) =
        (&source, length.checked_next_multiple_of(ALIGNMENT))
    else {
        fail!(Refused, "{} has settings that the target does not accept", disk.name());
    };
    let opened = files::open(file, OFlags::RDWR)?;
    opened.set_len(0).at(file.path())?;
    opened.set_len(length).at(file.path())?;
    Ok(Layer { source, file: opened, format: ImageFormat::Raw, size: ByteSize(length) })
}

/// Checks that a copy is an intact image of the disk's size, which refers to no other file.
pub(crate) fn check_copy(worker: &Worker, disk: &Disk) -> Result<()> {
    let layers = volumes::open(worker, &disk.chain)?;
    if layers[0].size != disk.chain.size {
        fail!(Failed, "the copy of {} has another size than its original", disk.name());
    }
    worker.images.check(&layers, &disk.name())
}
