//! Lists, sends and removes the disk images and ISO files on a storage.

use std::io::{self, Write as _};
use std::net::Shutdown;

use peerage_guest::vm::{ByteSize, Image, ImageName, ImageRef, StorageUse};
use peerage_vm::Result;
use peerage_vm::spec::{FileRef, Volume};
use rustix::fs::OFlags;

use crate::error::AtPath as _;
use crate::storage::{dependents, files, image_files, locations};
use crate::worker::Worker;

pub(crate) const ALL_KINDS: &[StorageUse] =
    &[StorageUse::DiskImages, StorageUse::Isos, StorageUse::ContainerImages];

/// Returns a storage's images, sorted by name. The storage must offer at least one of the `kinds`.
pub(crate) fn list(worker: &Worker, storage: &str, kinds: &[StorageUse]) -> Result<Vec<Image>> {
    let mut images = Vec::new();
    let mut errors = Vec::new();
    for kind in kinds {
        match locations::content_dir(worker, storage, *kind) {
            Ok(dir) => images.extend(list_dir(&dir, *kind)?),
            Err(error) => errors.push(error),
        }
    }
    if errors.len() == kinds.len() {
        return Err(errors.swap_remove(0));
    }
    images.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(images)
}

/// Returns the images of one kind in a content directory. An image that cannot be inspected is
/// listed with its problem.
fn list_dir(content: &FileRef, purpose: StorageUse) -> Result<Vec<Image>> {
    // A claim is a file on the storage in which one VM lists the images that it uses.
    let claims = dependents::claims(&content.dir)?;
    let mut images = Vec::new();
    for file_name in files::list(&content.dir, &content.file)? {
        let Ok(name) = ImageName::try_from(file_name) else { continue };
        if StorageUse::of(&name) != purpose {
            continue;
        }

        let file = content.dir.file(format!("{}/{name}", content.file));
        let used_by = claims.iter().filter(|(_, claim)| claim.files.contains(&file.file)).count();
        let image = match image_files::describe(&file, &name) {
            Ok(Some(image)) => image,
            Ok(None) => continue,
            Err(why) => Image { problem: Some(why.message), ..uninspected(name) },
        };
        images.push(Image { used_by, ..image });
    }
    Ok(images)
}

/// Gives the agent a socket, and writes the SHA-256 of an image and then its data to that.
///
/// The checksum is the recorded one if there is one, so that the receiver also notices a file that
/// has decayed here.
pub(crate) fn send(worker: &Worker, image: &ImageRef) -> Result<Image> {
    let (file, details) = image_files::find(worker, image)?;
    let mut file = files::open(&file, OFlags::RDONLY)?;
    let sha256 = match &details.sha256 {
        Some(sha256) => sha256.clone(),
        None => image_files::compute_sha256(&worker.channel, &file, image)?,
    };

    let mut socket = worker.channel.open_stream()?;
    socket.write_all(sha256.as_bytes()).at(image)?;
    io::copy(&mut file, &mut socket).at(image)?;
    // The agent finds the socket only if no later event is waiting, so this waits until it has
    // closed its end.
    socket.shutdown(Shutdown::Write).at(image)?;
    io::copy(&mut socket, &mut io::sink()).at(image)?;
    Ok(details)
}

/// Removes an image that no VM uses, and returns its description.
pub(crate) fn remove(worker: &Worker, image: &ImageRef) -> Result<Image> {
    let (file, details) = image_files::find(worker, image)?;
    let is_dry_run = worker.context.is_dry_run;
    // The storage's lock keeps a VM from starting to use the image between the check and the
    // removal.
    let _lock = if is_dry_run { None } else { Some(dependents::lock(&file.dir)?) };
    dependents::check_unused(worker, &[&Volume::File(file.clone())], None)?;
    if !is_dry_run {
        worker.channel.check_cancelled()?;
        files::remove(&file)?;
        files::remove_json(&image_files::checksum_file(&file))?;
    }
    Ok(details)
}

/// Describes an image of which only the name is known.
pub(super) fn uninspected(name: ImageName) -> Image {
    let size = ByteSize(0);
    Image {
        name,
        format: None,
        problem: None,
        size,
        virtual_size: size,
        modified_ms: 0,
        sha256: None,
        source_checksum: None,
        used_by: 0,
    }
}
