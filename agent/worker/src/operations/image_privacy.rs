//! Makes the images private that releases up to 0.4 have stored for all users to read.

use std::os::unix::fs::MetadataExt as _;

use peerage_guest::vm::{Image, ImageName, ImageRef, StorageUse};
use peerage_vm::Result;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::spec::FileRef;
use rustix::fs::OFlags;
use rustix::process::geteuid;
use tracing::info;

use super::images::{ALL_KINDS, list};
use crate::error::{AtPath as _, optional};
use crate::host::Host;
use crate::storage::{dependents, files, image_files, locations};
use crate::worker::Worker;

/// The mode that those releases gave to an image. Any other mode is root's choice.
const PUBLIC_MODE: u32 = 0o644;

/// Returns the user of this host's QEMU, if it has one.
pub(super) fn local_qemu_user(worker: &Worker) -> Option<QemuUser> {
    // Without such a user, an image belongs to root until a VM gets it.
    Host::new(worker).ok().map(|host| host.capabilities.qemu_user)
}

/// Makes the public images of a storage private. Returns those that have to stay public for now.
pub(crate) fn protect(worker: &Worker, storage: &str) -> Result<Vec<Image>> {
    let mut still_public = Vec::new();
    for image in list(worker, storage, ALL_KINDS)? {
        let Ok(reference) = format!("{storage}/{}", image.name).parse::<ImageRef>() else {
            continue;
        };
        let file = locations::image_file(worker, &reference)?;
        if is_public(&file)? && !protect_image(worker, storage, &file, &image.name)? {
            still_public.push(image);
        }
    }
    Ok(still_public)
}

/// Returns whether peerage has stored the file, and it still has that owner and the public mode.
fn is_public(file: &FileRef) -> Result<bool> {
    if !files::exists(&image_files::checksum_file(file))? {
        return Ok(false);
    }
    let metadata = files::open(file, OFlags::RDONLY)?.metadata().at(file.path())?;
    Ok(metadata.uid() == geteuid().as_raw() && metadata.mode() & 0o777 == PUBLIC_MODE)
}

/// Makes an image private, unless that could take it from a running VM. Returns whether it did.
/// A *claim* is a file on the storage in which one VM lists the images that it uses.
fn protect_image(worker: &Worker, storage: &str, file: &FileRef, name: &ImageName) -> Result<bool> {
    let qemu_user = if name.is_rootfs() { None } else { local_qemu_user(worker) };
    let _lock = dependents::lock(&file.dir)?;
    for (claim_file, claim) in dependents::claims(&file.dir)? {
        if !claim.files.contains(&file.file) {
            continue;
        }
        let Some(qemu_user) = qemu_user else { return Ok(false) };
        // A VM on another node keeps its access only if its QEMU runs as the same user.
        if claim.node != worker.context.node
            && disk_owner(worker, storage, &claim_file)? != Some(qemu_user.uid)
        {
            return Ok(false);
        }
    }

    files::make_image_private(&files::open(file, OFlags::RDONLY)?, qemu_user);
    info!(image = file.path(), "image made private");
    Ok(true)
}

/// Returns the owner of a disk that the VM of a claim has on the storage. That is the user of its QEMU.
fn disk_owner(worker: &Worker, storage: &str, claim_file: &FileRef) -> Result<Option<u32>> {
    let Ok(disks) = locations::content_dir(worker, storage, StorageUse::Disks) else {
        return Ok(None);
    };
    let (_, claim_name) = claim_file.split();
    let vm = claim_name.split('.').next().unwrap_or_default();
    let dir = format!("{}/{vm}", disks.file);

    let names = files::list(&disks.dir, &dir)?;
    let Some(name) = names.iter().find(|name| name.ends_with(".qcow2")) else { return Ok(None) };
    let disk = disks.dir.file(format!("{dir}/{name}"));
    let Some(opened) = optional(files::open(&disk, OFlags::RDONLY))? else { return Ok(None) };
    Ok(Some(opened.metadata().at(disk.path())?.uid()))
}
