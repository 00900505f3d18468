//! Finds the directories, volume groups, datasets and pools of storages.
//!
//! This code runs as root, but the list of storages comes from the unprivileged agent, which is not
//! trusted. So each storage is checked against the *policy* that root has set in `helper.toml`.
//! Names must also be *plain*: a single path component that cannot be mistaken for an option.

use std::path::Path;

use peerage_guest::vm::{ImageRef, RbdBackend, StorageBackend, StorageUse, VmId, VmStorage};
use peerage_helper::files::nofollow::resolve_configured_path;
use peerage_helper::vms::VmPolicy;
use peerage_storage::ResticRepository;
use peerage_vm::spec::{FileRef, LogicalVolume, StorageDir, Volume, ZfsVolume};
use peerage_vm::{Result, fail};

use super::rbd;
use crate::error::AtPath as _;
use crate::worker::{Worker, is_listed, is_plain_name};

/// Returns the storage `id`, if this node allows it for `purpose`. It does not touch the storage.
pub(crate) fn find<'w>(worker: &'w Worker, id: &str, purpose: StorageUse) -> Result<&'w VmStorage> {
    let storage = find_any(worker, id)?;
    storage.check_use(purpose)?;
    check_allowed(worker, storage, purpose)?;
    Ok(storage)
}

/// Returns the storage `id` as the agent has described it, without any check.
pub(crate) fn find_any<'w>(worker: &'w Worker, id: &str) -> Result<&'w VmStorage> {
    let Some(storage) = worker.context.storages.iter().find(|storage| storage.id == id) else {
        let node = &worker.context.node;
        fail!(NotFound, "the storage {id} is not active on {node}: see `peerage storage list`");
    };
    Ok(storage)
}

fn check_allowed(worker: &Worker, storage: &VmStorage, purpose: StorageUse) -> Result<()> {
    let id = &storage.id;
    let Some(location) = allowed_location(worker, storage) else {
        // This only offers a more specific error.
        check_parent_allowed(worker, storage)?;
        fail!(
            NotAllowed,
            "this node does not allow the storage {id}: as root, run `peerage helper allow storage`"
        );
    };
    check_purpose_allowed(worker, id, location, purpose)
}

/// Fails with an error that names the allowed directories, if there are any and the storage is in
/// none of them.
fn check_parent_allowed(worker: &Worker, storage: &VmStorage) -> Result<()> {
    let StorageBackend::Directory { path, .. } = &storage.backend else { return Ok(()) };
    let folders = &worker.policy.folders;
    let parent = Path::new(path).parent();
    if !folders.is_empty() && !folders.iter().any(|folder| parent == Some(folder.as_path())) {
        let names: Vec<_> = folders.iter().map(|folder| folder.to_string_lossy()).collect();
        let allowed = names.join(", ");
        let id = &storage.id;
        fail!(
            NotAllowed,
            "this node does not allow the storage {id} at {path}: choose a path directly in \
             {allowed}, or as root add its parent to `folders` of [storage] in helper.toml"
        );
    }
    Ok(())
}

/// Checks the policy's list of locations for backups, or its list for all other files of VMs.
fn check_purpose_allowed(
    worker: &Worker,
    id: &str,
    location: &str,
    purpose: StorageUse,
) -> Result<()> {
    if purpose == StorageUse::Backups {
        if !is_listed(&worker.policy.backups.storages, location) {
            fail!(
                NotAllowed,
                "this node does not allow backups on the storage {id}: as root, add {location:?} \
                 to `storages` of [backups] in helper.toml"
            );
        }
    } else if !is_listed(&worker.policy.vms.storages, location) {
        fail!(
            NotAllowed,
            "this node does not allow VMs on the storage {id}: as root, add {location:?} to \
             `storages` of [vms] in helper.toml"
        );
    }
    Ok(())
}

/// Returns the directory, the volume group, the dataset or the pool of a storage, if the helper's
/// policy allows a storage of that type there.
fn allowed_location<'s>(worker: &Worker, storage: &'s VmStorage) -> Option<&'s str> {
    let policy = &worker.policy;
    match &storage.backend {
        StorageBackend::Directory { path, .. } => {
            let path = path.trim_end_matches('/');
            let parent = Path::new(path).parent();
            let has_allowed_parent =
                policy.folders.iter().any(|folder| parent == Some(folder.as_path()));
            let is_plain = path.strip_prefix('/')?.split('/').all(is_plain_name);
            let is_allowed =
                has_allowed_parent && is_plain && allows_type(policy, &storage.type_name);
            if is_allowed { Some(path) } else { None }
        }
        StorageBackend::Lvm { group, pool } => {
            let is_plain = is_plain_name(group) && pool.as_deref().is_none_or(is_plain_name);
            let type_name = if pool.is_some() { "lvmthin" } else { "lvm" };
            if is_plain && allows_type(policy, type_name) { Some(group.as_str()) } else { None }
        }
        StorageBackend::Zfs { dataset, .. } => {
            let is_plain = dataset.split(['/', ':']).all(is_plain_name);
            if is_plain && allows_type(policy, "zfspool") { Some(dataset.as_str()) } else { None }
        }
        StorageBackend::Rbd(RbdBackend { pool, data_pool, .. }) => {
            let is_plain = is_plain_name(pool) && data_pool.as_deref().is_none_or(is_plain_name);
            if is_plain && allows_type(policy, "rbd") { Some(pool.as_str()) } else { None }
        }
        StorageBackend::Restic { repository } => {
            allows_type(policy, ResticRepository::TYPE).then_some(repository.as_str())
        }
        StorageBackend::Unsupported => None,
    }
}

/// Returns the subdirectory of a storage for a use.
pub(crate) fn content_dir(worker: &Worker, id: &str, purpose: StorageUse) -> Result<FileRef> {
    locate_content(find(worker, id, purpose)?, purpose)
}

/// Like [`content_dir`], but also accepts a storage on which root allows only VMs, and not backups.
pub(crate) fn readable_content_dir(
    worker: &Worker,
    id: &str,
    purpose: StorageUse,
) -> Result<FileRef> {
    let storage = find_any(worker, id)?;
    storage.check_use(purpose)?;
    check_allowed(worker, storage, purpose)
        .or_else(|_| check_allowed(worker, storage, StorageUse::Disks))?;
    locate_content(storage, purpose)
}

fn locate_content(storage: &VmStorage, purpose: StorageUse) -> Result<FileRef> {
    let id = &storage.id;
    let StorageBackend::Directory { path, mount_point, content_dirs } = &storage.backend else {
        fail!(Refused, "the storage {id} cannot hold files: choose a directory or a share");
    };

    let (content_type, default_dir) = purpose.content();
    let subdir = match content_dirs.get(content_type) {
        Some(configured_dir) => configured_dir.trim_matches('/'),
        None => default_dir,
    };
    if !subdir.split('/').all(is_plain_name) {
        fail!(
            Invalid,
            "the storage {id} has the invalid directory {below:?} in content-dirs",
            below = subdir
        );
    }

    Ok(resolve_dir(id, path, mount_point.as_deref())?.file(subdir))
}

/// Returns the directory of a storage on which this node allows VMs, whatever its content types.
pub(crate) fn root_dir(worker: &Worker, storage: &VmStorage) -> Result<StorageDir> {
    let id = &storage.id;
    check_allowed(worker, storage, StorageUse::Disks)?;
    let StorageBackend::Directory { path, mount_point, .. } = &storage.backend else {
        fail!(Refused, "the storage {id} cannot hold files: choose a directory or a share");
    };
    resolve_dir(id, path, mount_point.as_deref())
}

fn resolve_dir(id: &str, path: &str, mount_point: Option<&str>) -> Result<StorageDir> {
    let mount_point = mount_point.map(resolve_parent).transpose()?;
    Ok(StorageDir { storage: Some(id.to_owned()), root: resolve_parent(path)?, mount_point })
}

/// Returns the file of an image, which need not exist.
pub(crate) fn image_file(worker: &Worker, image: &ImageRef) -> Result<FileRef> {
    let FileRef { dir, file } =
        content_dir(worker, image.storage(), StorageUse::of(&image.name()))?;
    Ok(dir.file(format!("{file}/{}", image.name())))
}

/// Returns the volume of a VM's disk, which is named after the VM's UUID.
pub(crate) fn disk_volume(worker: &Worker, id: &str, vm: &VmId, index: u8) -> Result<Volume> {
    let storage = find(worker, id, StorageUse::Disks)?;
    let name = format!("vm-{vm}-disk{index}");
    match storage.backend.clone() {
        StorageBackend::Rbd(backend) => {
            rbd::new_image(storage, &backend, name, lease_dir(worker, id)).map(Volume::Rbd)
        }
        StorageBackend::Zfs { dataset, is_sparse, block_size } => {
            let Some(block_size) = block_size else {
                fail!(Refused, "the storage {id} has an invalid blocksize: set one such as 16k");
            };
            let storage = Some(id.to_owned());
            Ok(Volume::Zvol(ZfsVolume { storage, dataset, name, is_sparse, block_size }))
        }
        StorageBackend::Lvm { group, pool } => {
            Ok(Volume::Logical(LogicalVolume { storage: Some(id.to_owned()), group, pool, name }))
        }
        // `find` has refused an unsupported storage.
        StorageBackend::Directory { .. }
        | StorageBackend::Restic { .. }
        | StorageBackend::Unsupported => {
            let FileRef { dir, file } = content_dir(worker, id, StorageUse::Disks)?;
            Ok(Volume::File(dir.file(format!("{file}/{vm}/disk{index}.qcow2"))))
        }
    }
}

/// Returns the directory that an `rbd` storage names for its leases, if this node has it.
pub(crate) fn lease_dir(worker: &Worker, id: &str) -> Option<StorageDir> {
    let lease_storage = find_any(worker, id).ok()?.lease_storage()?;
    root_dir(worker, find_any(worker, lease_storage).ok()?).ok()
}

/// Resolves the symbolic links in all but the last component of a path. A link is followed only if
/// no unprivileged user could have created it.
pub(crate) fn resolve_parent(path: &str) -> Result<String> {
    let (parent, name) = path.trim_end_matches('/').rsplit_once('/').unwrap_or_default();
    let real_parent = resolve_configured_path(parent.as_ref()).at(parent)?;
    Ok(real_parent.join(name).to_string_lossy().into_owned())
}

fn allows_type(policy: &VmPolicy, name: &str) -> bool {
    policy.types.iter().any(|allowed| allowed == name)
}
