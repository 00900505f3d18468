//! Inspects the images on a storage, and keeps their checksums beside them.
//!
//! An *image* is an ISO file, or a disk image from which VMs are created.

use std::os::unix::fs::MetadataExt as _;

use peerage_guest::vm::{ByteSize, Image, ImageName, ImageRef, StorageUse};
use peerage_vm::image_header::inspect;
use peerage_vm::spec::FileRef;
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use super::chain::read_header;
use super::{files, locations};
use crate::error::{AtPath as _, optional};
use crate::worker::Worker;

const SHA256_HEX_DIGITS: usize = 64;

/// The checksum of an image, which holds while its size and time are unchanged.
#[derive(Serialize, Deserialize)]
struct Checksum {
    sha256: String,
    size: ByteSize,
    modified_ms: u64,
}

/// Returns an image with its file.
pub(crate) fn find(worker: &Worker, image: &ImageRef) -> Result<(FileRef, Image)> {
    let file = locations::image_file(worker, image)?;
    match describe(&file, &image.name())? {
        Some(description) => Ok((file, description)),
        None => fail!(
            NotFound,
            "there is no image {image}: see `peerage image list {}`",
            image.storage()
        ),
    }
}

/// Describes an image, if it exists.
///
/// The storage's setting `content-dirs` chooses the directory of its images, and any member of the
/// cluster could point it at another program's disks. So outside the default directories, a file
/// counts as an image only if peerage has stored a checksum for it.
pub(crate) fn describe(file: &FileRef, name: &ImageName) -> Result<Option<Image>> {
    let checksum = files::read_json::<Checksum>(&checksum_file(file)).ok();
    let (dir, _) = file.split();
    let (_content_type, default_dir) = StorageUse::of(name).content();
    if checksum.is_none() && dir != default_dir {
        return Ok(None);
    }

    let Some(mut image) = optional(read(file, name))? else { return Ok(None) };
    if let Some(checksum) = checksum
        && checksum.size == image.size
        && checksum.modified_ms == image.modified_ms
        && is_sha256(&checksum.sha256)
    {
        image.sha256 = Some(checksum.sha256);
    }
    Ok(Some(image))
}

/// Describes a file from its header and metadata. An unacceptable header is not an error, and is
/// reported in the image's `problem`.
pub(crate) fn read(file: &FileRef, name: &ImageName) -> Result<Image> {
    let opened = files::open(file, OFlags::RDONLY)?;
    let (header, length) = read_header(&opened, &file.path())?;
    let metadata = opened.metadata().at(file.path())?;
    let modified_s = u32::try_from(metadata.mtime()).unwrap_or_default();

    let mut image = Image {
        name: name.clone(),
        format: None,
        virtual_size: ByteSize(length),
        problem: None,
        size: ByteSize(length),
        modified_ms: u64::from(modified_s) * 1000,
        sha256: None,
        used_by: 0,
    };
    match inspect(name, &header, length) {
        Ok((format, virtual_size)) => {
            image.format = Some(format);
            image.virtual_size = ByteSize(virtual_size);
        }
        Err(why) => image.problem = Some(why.to_string()),
    }
    Ok(image)
}

pub(crate) fn write_checksum(file: &FileRef, image: &Image, sha256: &str) -> Result<()> {
    let checksum =
        Checksum { sha256: sha256.to_owned(), size: image.size, modified_ms: image.modified_ms };
    files::write_json(&checksum_file(file), &checksum)
}

/// Returns the hidden file beside an image that holds its checksum.
pub(crate) fn checksum_file(image: &FileRef) -> FileRef {
    let (_, name) = image.split();
    image.sibling(&format!(".{}.json", name))
}

pub(crate) fn is_sha256(text: &str) -> bool {
    text.len() == SHA256_HEX_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
