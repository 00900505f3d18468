//! Lists and removes images.

use peerage_guest::vm::{ByteSize, Image, ImageName, ImageRef, StorageUse};
use peerage_vm::Result;
use peerage_vm::spec::Volume;

use crate::storage::{dependents, files, image_files, locations};
use crate::worker::Worker;

pub(crate) fn list(worker: &Worker, storage: &str) -> Result<Vec<Image>> {
    let dirs = [StorageUse::DiskImages, StorageUse::Isos]
        .map(|it| Ok((it, locations::content_dir(worker, storage, it)?)));
    if let [Err(error), Err(_)] = dirs {
        return Err(error);
    }
    let mut images = Vec::new();
    for (purpose, below) in dirs.into_iter().flatten() {
        let claims = dependents::claims(&below.dir)?;
        let names =
            files::list(&below.dir, &below.file)?.into_iter().filter_map(|it| it.try_into().ok());
        for name in names.filter(|name| StorageUse::of(name) == purpose) {
            let file = below.dir.file(format!("{}/{name}", below.file));
            let used_by =
                claims.iter().filter(|(_, claim)| claim.files.contains(&file.file)).count();
            let image = image_files::describe(&file, &name).unwrap_or_else(|why| {
                Some(Image { problem: Some(why.message), ..uninspected(name) })
            });
            images.extend(image.map(|image| Image { used_by, ..image }));
        }
    }
    images.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(images)
}

pub(crate) fn remove(worker: &Worker, image: &ImageRef) -> Result<Image> {
    let (file, found) = image_files::find(worker, image)?;
    let lock = (!worker.context.is_dry_run).then(|| dependents::lock(&file.dir)).transpose()?;
    dependents::check_unused(worker, &[&Volume::File(file.clone())], None)?;
    if lock.is_some() {
        worker.channel.check_cancelled()?;
        files::remove(&file)?;
        files::remove_json(&image_files::checksum_file(&file))?;
    }
    Ok(found)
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
