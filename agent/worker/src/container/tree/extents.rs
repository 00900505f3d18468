//! Finds the holes of a file.

use std::fs::File;

use peerage_vm::container::tar::{EXTENTS_MAX, Extent};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

/// GNU tar expects each extent but the last to fill its blocks.
const EXTENT_ALIGNMENT: u64 = 512;

/// Returns the ranges of a file that have data. Beyond the limit, the last one has all the rest.
pub(crate) fn extents_of(file: &File, size: u64) -> rustix::io::Result<Vec<Extent>> {
    let mut extents = Vec::new();
    let mut position = 0;
    while position < size {
        let offset = match seek(file, SeekFrom::Data(position)) {
            Ok(offset) if offset < size => offset - offset % EXTENT_ALIGNMENT,
            Ok(_) | Err(Errno::NXIO) => break,
            Err(error) => return Err(error),
        };
        let end = match seek(file, SeekFrom::Hole(offset)) {
            Ok(end) if end > offset && extents.len() + 1 < EXTENTS_MAX => end,
            _ => size,
        };
        position = end.next_multiple_of(EXTENT_ALIGNMENT).min(size);
        extents.push(Extent { offset, length: position - offset });
    }
    Ok(extents)
}
