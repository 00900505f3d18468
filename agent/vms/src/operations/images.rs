//! Lists and removes the disk images and ISO files on a storage.

use peerage_guest::vm::{ByteSize, Image, ImageName, ImageRef, StorageUse};
use peerage_vm::Result;
use peerage_vm::spec::{FileRef, Volume};

use crate::storage::{dependents, files, image_files, locations};
use crate::worker::Worker;

/// Returns a storage's images, sorted by name. The storage must offer at least one of the two
/// kinds.
pub(crate) fn list(worker: &Worker, storage: &str) -> Result<Vec<Image>> {
    let disk_image_dir = locations::content_dir(worker, storage, StorageUse::DiskImages);
    let iso_dir = locations::content_dir(worker, storage, StorageUse::Isos);
    if let Err(error) = &disk_image_dir
        && iso_dir.is_err()
    {
        return Err(error.clone());
    }

    let mut images = Vec::new();
    if let Ok(dir) = disk_image_dir {
        images.extend(list_dir(&dir, StorageUse::DiskImages)?);
    }
    if let Ok(dir) = iso_dir {
        images.extend(list_dir(&dir, StorageUse::Isos)?);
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
        used_by: 0,
    }
}
