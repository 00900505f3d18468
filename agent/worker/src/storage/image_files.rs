//! Inspects the images on a storage, and keeps their checksums beside them.
//!
//! An *image* is an ISO file, or a disk image from which VMs are created.

use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;
use peerage_guest::vm::{ByteSize, ExpectedImage, Image, ImageName, ImageRef, StorageUse};
use peerage_vm::image::header::inspect;
use peerage_vm::spec::FileRef;
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use super::chain::read_header;
use super::{files, locations};
use crate::channel::Channel;
use crate::error::{AtPath as _, optional};
use crate::worker::Worker;

const SHA256_HEX_DIGITS: usize = 64;

/// How much is read at once to compute a checksum.
const READ_BYTES: usize = 256 << 10;

/// The checksum of an image, which holds while its size and time are unchanged.
#[derive(Serialize, Deserialize)]
struct Checksum {
    sha256: String,
    size: ByteSize,
    modified_ms: u64,
    /// The checksum of the file that the image was made from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    source: Option<String>,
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
        image.source_checksum = checksum.source.and_then(|source| source.parse().ok());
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
        source_checksum: None,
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

/// Returns the image that a dry run takes to be at `file`, although it is not there yet.
pub(crate) fn expected<'w>(worker: &'w Worker, file: &FileRef) -> Option<&'w ExpectedImage> {
    if !worker.context.is_dry_run {
        return None;
    }
    worker.context.expected_images.iter().find(|expected| {
        locations::image_file(worker, &expected.image).is_ok_and(|other| other == *file)
    })
}

/// Reads a whole file, and returns its SHA-256 in hex.
pub(crate) fn compute_sha256(channel: &Channel, file: &File, image: &ImageRef) -> Result<String> {
    let mut hash = Context::new(&SHA256);
    let mut buffer = vec![0; READ_BYTES];
    let mut offset = 0;
    loop {
        channel.check_cancelled()?;
        let length = file.read_at(&mut buffer, offset).at(image)?;
        if length == 0 {
            return Ok(HEXLOWER.encode(hash.finish().as_ref()));
        }
        hash.update(&buffer[..length]);
        offset += length as u64;
    }
}

/// Stores the checksums of `image` beside its file.
pub(crate) fn write_checksum(file: &FileRef, image: &Image) -> Result<()> {
    let checksum = Checksum {
        sha256: image.sha256.clone().unwrap_or_default(),
        size: image.size,
        modified_ms: image.modified_ms,
        source: image.source_checksum.as_ref().map(ToString::to_string),
    };
    files::write_json(&checksum_file(file), &checksum)
}

/// Returns the hidden file beside an image that holds its checksum.
pub(crate) fn checksum_file(image: &FileRef) -> FileRef {
    let (_, name) = image.split();
    image.sibling(&format!(".{}.json", name))
}

fn is_sha256(text: &str) -> bool {
    text.len() == SHA256_HEX_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
