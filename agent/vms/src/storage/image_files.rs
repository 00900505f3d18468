//! Inspects the images on a storage, and keeps their checksums beside them.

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
        Some(found) => Ok((file, found)),
        None => fail!(
            NotFound,
            "there is no image {image}: see `peerage image list {}`",
            image.storage()
        ),
    }
}

/// Describes an image, if it exists. Any member can point `content-dirs` at another program's
/// disks, so outside the usual directories only what peerage has added counts.
pub(crate) fn describe(file: &FileRef, name: &ImageName) -> Result<Option<Image>> {
    let checksum = files::read_json::<Checksum>(&checksum_file(file)).ok();
    if checksum.is_none() && file.split().0 != StorageUse::of(name).content().1 {
        return Ok(None);
    }
    let Some(image) = optional(read(file, name))? else { return Ok(None) };
    let checksum =
        checksum.filter(|it| (it.size, it.modified_ms) == (image.size, image.modified_ms));
    Ok(Some(Image { sha256: checksum.map(|it| it.sha256).filter(|it| is_sha256(it)), ..image }))
}

/// Inspects a file as the image `name`.
pub(crate) fn read(file: &FileRef, name: &ImageName) -> Result<Image> {
    let opened = files::open(file, OFlags::RDONLY)?;
    let (header, length) = read_header(&opened, &file.path())?;
    let metadata = opened.metadata().at(file.path())?;
    let inspected = inspect(name, &header, length);
    Ok(Image {
        name: name.clone(),
        format: inspected.as_ref().ok().map(|it| it.0),
        virtual_size: ByteSize(inspected.as_ref().map_or(length, |it| it.1)),
        problem: inspected.err().map(|why| why.to_string()),
        size: ByteSize(length),
        modified_ms: u64::from(u32::try_from(metadata.mtime()).unwrap_or_default()) * 1000,
        sha256: None,
        used_by: 0,
    })
}

pub(crate) fn write_checksum(file: &FileRef, image: &Image, sha256: &str) -> Result<()> {
    let checksum =
        Checksum { sha256: sha256.to_owned(), size: image.size, modified_ms: image.modified_ms };
    files::write_json(&checksum_file(file), &checksum)
}

pub(crate) fn checksum_file(image: &FileRef) -> FileRef {
    image.sibling(&format!(".{}.json", image.split().1))
}

pub(crate) fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|it| it.is_ascii_hexdigit())
}
