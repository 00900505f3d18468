//! Finds the volumes, backing files and CD images of a domain that is being adopted.
//!
//! libvirt names a disk by its path, and a spec by its storage and volume. So each path is looked
//! up among this host's storages.

use std::path::Path;

use peerage_guest::vm::{ByteSize, ImageFormat, StorageBackend, StorageUse, VmId, VmStorage};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::domain::Drive;
use peerage_vm::host::mounts::Mount;
use peerage_vm::image::header::{backing_format, backing_name};
use peerage_vm::plan::BASES_MAX;
use peerage_vm::spec::{Base, Chain, Disk, FileRef, StorageDir, Volume, ZfsVolume};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use crate::storage::chain::{fingerprint, read_header};
use crate::storage::{dependents, files, locations, lvm, volumes, zfs};
use crate::worker::Worker;

/// Returns a drive's *chain*: its volume, its current size, and the base images below it.
pub(super) fn inspect_chain(
    worker: &Worker,
    id: &VmId,
    drive: &Drive,
    old_disk: Option<Disk>,
) -> Result<Chain> {
    let is_known = old_disk.is_some();
    let mut chain = match old_disk {
        Some(disk) if matches_volume(worker, &disk.chain) => disk.chain,
        _ => {
            let volume = locate_volume(worker, drive)?;
            dependents::check_unused(worker, &[&volume], Some(id))?;
            let bases = match &volume {
                Volume::File(file) if !is_known => find_bases(worker, id, file, drive)?,
                // A disk that was managed may only have lost its bases. Any other base could be the
                // choice of whoever can write to its storage.
                Volume::File(_) | Volume::Logical(_) | Volume::Zvol(_) | Volume::Rbd(_) => {
                    Vec::new()
                }
            };
            // The size is a placeholder, because reading the real size takes a chain.
            Chain { volume, format: drive.format, size: ByteSize(0), bases }
        }
    };
    chain.size = volumes::observed_size(worker, &chain)?;
    Ok(chain)
}

/// Returns whether a volume still has the recorded format and base images. Opening it checks that.
fn matches_volume(worker: &Worker, chain: &Chain) -> bool {
    volumes::open(worker, chain).is_ok()
}

/// Follows the backing files in the headers. If the definition lists them too, it must agree.
fn find_bases(worker: &Worker, id: &VmId, top: &FileRef, drive: &Drive) -> Result<Vec<Base>> {
    let mut bases: Vec<Base> = Vec::new();
    let mut layer = top.clone();
    let mut format = drive.format;
    while format == ImageFormat::Qcow2 {
        let path = layer.path();
        let (header, _) = read_header(&files::open(&layer, OFlags::RDONLY)?, &path)?;
        // Opening the chain reports an invalid header.
        let Ok(Some(name)) = backing_name(&header) else { break };
        if bases.len() == BASES_MAX {
            fail!(
                Refused,
                "{} has more than {BASES_MAX} backing files: merge them with `virsh blockpull`",
                drive.path
            );
        }

        // The format is never probed, because a guest could have written a header into a raw file.
        let listed_format = drive.bases.get(bases.len()).map(|(_, format)| *format);
        let Some(base_format) = listed_format.or(backing_format(&header)) else {
            fail!(
                Refused,
                "{path} does not say that its backing file is raw or qcow2: set that with \
                 `qemu-img rebase -u -b FILE -F FORMAT`"
            );
        };
        let base_path = layer.backing_path(&String::from_utf8_lossy(name));
        let real_path = locations::resolve_parent(&base_path)?;
        if real_path != base_path {
            fail!(
                Refused,
                "{path} names its backing file through a link: stop the VM, and set {real_path} with \
                 `qemu-img rebase -u -b FILE -F FORMAT`"
            );
        }
        layer = locate_file(worker, &base_path, StorageUse::Disks)?;
        check_not_writable(worker, &layer, id)?;
        format = base_format;
        let fingerprint = fingerprint(&files::open(&layer, OFlags::RDONLY)?, &base_path, format)?;
        bases.push(Base { file: layer.clone(), format, fingerprint });
    }

    let mut pairs = drive.bases.iter().zip(&bases);
    let paths_differ = pairs.any(|((listed_path, _), base)| *listed_path != base.file.path());
    if drive.bases.len() > bases.len() || paths_differ {
        fail!(
            Refused,
            "{} names other backing files than the VM's definition: correct it with `qemu-img \
             rebase -u -b FILE -F FORMAT`",
            drive.path
        );
    }
    Ok(bases)
}

/// Refuses a backing file to which another managed VM would write. That corrupts the overlay.
fn check_not_writable(worker: &Worker, base: &FileRef, adopted_vm: &VmId) -> Result<()> {
    let volume = Volume::File(base.clone()).id();
    for id in worker.state.list(RECORD_EXTENSION)?.iter().filter(|id| *id != adopted_vm) {
        if let Some(spec) = worker.state.read_spec(id)?
            && !spec.template
            && spec.disk_on(&volume).is_some()
        {
            fail!(
                Refused,
                "its backing file {path} is a disk of {name}: run `peerage guest set {name} \
                 --template true` first",
                path = base.path(),
                name = spec.name
            );
        }
    }
    Ok(())
}

pub(super) fn adopt_cd(worker: &Worker, path: &str) -> Result<FileRef> {
    let file = locate_file(worker, path, StorageUse::Isos)?;
    // A missing CD is accepted, but one that cannot be looked up is not.
    files::exists(&file)?;
    Ok(file)
}

fn locate_volume(worker: &Worker, Drive { path, format, .. }: &Drive) -> Result<Volume> {
    if !path.starts_with('/') {
        fail!(
            Refused,
            "{path} is the RBD image of another VM, or is missing: detach it with virsh"
        );
    }
    let is_device = path.starts_with("/dev/") && !path.starts_with("/dev/shm/");
    if !is_device {
        return locate_file(worker, path, StorageUse::Disks).map(Volume::File);
    }
    match path.strip_prefix("/dev/zvol/").and_then(|name| name.rsplit_once('/')) {
        Some((dataset, name)) if *format == ImageFormat::Raw => locate_zvol(worker, dataset, name),
        _ => locate_logical_volume(worker, path, *format),
    }
}

fn locate_zvol(worker: &Worker, dataset: &str, name: &str) -> Result<Volume> {
    let storage = worker.context.storages.iter().find(|storage| has_dataset(storage, dataset));
    let mut volume = ZfsVolume {
        storage: storage.map(|storage| storage.id.clone()),
        dataset: dataset.to_owned(),
        name: name.to_owned(),
        is_sparse: false,
        block_size: ByteSize(0),
    };
    // These fail for a partition, a snapshot, and a path that is not the volume's own.
    let full_name = volume.full_name();
    volume.block_size = ByteSize(zfs::read_number(&volume, "volblocksize", &full_name)?);
    volume.is_sparse = zfs::read_number(&volume, "refreservation", &full_name)? == 0;
    Ok(Volume::Zvol(volume))
}

fn locate_logical_volume(worker: &Worker, path: &str, format: ImageFormat) -> Result<Volume> {
    let mut logical = match lvm::identify(path) {
        Some(logical) if format == ImageFormat::Raw => logical,
        _ => fail!(
            Refused,
            "{path} is a device of the host, and not a raw logical volume or ZFS volume"
        ),
    };

    let backend = StorageBackend::Lvm { group: logical.group.clone(), pool: logical.pool.clone() };
    let storage = worker.context.storages.iter().find(|storage| storage.backend == backend);
    if let Some(storage) = storage
        && storage.is_shared
    {
        storage.check_use(StorageUse::Disks)?;
    }
    logical.storage = storage.map(|storage| storage.id.clone());

    let volume = Volume::Logical(logical);
    check_canonical(path, &volume.path())?;
    Ok(volume)
}

/// Splits a path into a storage and a file within it. For a file that is on no storage, its parent
/// directory takes the place of the storage.
fn locate_file(worker: &Worker, path: &str, purpose: StorageUse) -> Result<FileRef> {
    check_canonical(path, &locations::resolve_parent(path)?)?;
    for storage in &worker.context.storages {
        if let Ok(content) = locations::content_dir(worker, &storage.id, purpose)
            && let Ok(relative) = Path::new(path).strip_prefix(&content.dir.root)
            && let Some(relative) = relative.to_str()
        {
            return Ok(content.dir.file(relative));
        }
    }

    // libvirt follows symbolic links for a file that is on no storage. On a network share, another
    // host could plant such a link.
    if Mount::containing(&files::mount_table()?, path).is_some_and(|mount| mount.is_remote()) {
        let (content_type, _directory) = purpose.content();
        fail!(
            Refused,
            "{path} is on a share: make that an active storage with the content type {}",
            content_type
        );
    }
    let (parent, name) = path.rsplit_once('/').unwrap_or_default();
    let root = if parent.is_empty() { "/" } else { parent }.to_owned();
    Ok(StorageDir { storage: None, root, mount_point: None }.file(name))
}

/// Refuses an alias of a path. It would give a volume a second identity.
fn check_canonical(path: &str, canonical: &str) -> Result<()> {
    if path != canonical {
        fail!(Refused, "{path} is another name of {canonical}: use that in `virsh edit`");
    }
    Ok(())
}

fn has_dataset(storage: &VmStorage, dataset: &str) -> bool {
    match &storage.backend {
        StorageBackend::Zfs { dataset: own, .. } => own == dataset,
        _ => false,
    }
}
