//! Checks the free space before anything is written. A full storage pauses the VMs on it.

use std::collections::BTreeMap;
use std::os::fd::AsFd;

use peerage_guest::vm::ByteSize;
use peerage_storage::Usage;
use peerage_vm::plan::{Fill, Plan};
use peerage_vm::spec::{Chain, Disk, StorageDir, VmSpec, Volume};
use peerage_vm::storage::Allocation;
use peerage_vm::{Result, fail};

use super::files::IfMissing;
use super::{files, image_files};
use crate::error::AtPath as _;
use crate::worker::Worker;

/// The space for an empty sparse disk, and for the copy of the VM's spec that is stored beside it.
const EMPTY_DISK_SPACE: ByteSize = ByteSize::mib(1);

/// Returns the free bytes on a storage, less the reserve for running VMs.
pub(crate) fn free_bytes(dir: &StorageDir) -> Result<u64> {
    let root = files::open_dir(dir, "", IfMissing::Fail)?;
    free_bytes_around(root, &dir.root)
}

/// Like [`free_bytes`], for the file system of an open file. An error calls it `name`.
pub(crate) fn free_bytes_around(file: impl AsFd, name: &str) -> Result<u64> {
    let usage = rustix::fs::fstatvfs(file).at(name)?;
    let available = usage.f_bavail.saturating_mul(usage.f_frsize);
    let capacity = usage.f_blocks.saturating_mul(usage.f_frsize);
    Ok(available.saturating_sub(Usage::reserve(capacity)))
}

/// Returns how much of a pool's free space may be filled. The rest is for metadata and running VMs.
pub(crate) fn less_reserve(free: u64) -> u64 {
    free - free / 10
}

/// Fails if more bytes are needed than are free.
pub(crate) fn require(storage: &str, free: u64, needed: u64) -> Result<()> {
    let free = ByteSize(free);
    let needed = ByteSize(needed);
    if needed > free {
        fail!(
            Refused,
            "the storage {storage} is too full: it has {free} free, and this needs {needed}"
        );
    }
    Ok(())
}

/// Checks that the new and grown disks fit. Adds a warning to `plan` for each that would not fit
/// once the guest has filled it.
pub(crate) fn check_plan(worker: &Worker, plan: &mut Plan, old: Option<&VmSpec>) -> Result<()> {
    let mut needed_by_storage = BTreeMap::<String, u64>::new();
    for disk in &plan.spec.disks {
        let Chain { volume, size, .. } = &disk.chain;
        let growth = growth_bytes(disk, old);
        if growth == 0 {
            continue;
        }

        let needed = initial_bytes(worker, plan, disk, growth)?;
        let free = worker.driver(volume).free_bytes()?;
        let storage = volume.storage_label();
        let total = needed_by_storage.entry(storage.to_owned()).or_default();
        *total = total.saturating_add(needed);
        require(storage, free, *total)?;

        if growth > free {
            let disk = disk.name();
            let free = ByteSize(free);
            plan.warnings.push(format!(
                "{disk} can grow to {size}, but {storage} has only {free} \
                free: the VM pauses or hangs if the storage fills up"
            ));
        }
    }
    Ok(())
}

/// Returns how much larger a disk is than in the old spec. For a new disk, that is its whole size.
fn growth_bytes(disk: &Disk, old: Option<&VmSpec>) -> u64 {
    let ByteSize(new_bytes) = disk.chain.size;
    if let Some(old) = old
        && let Some(old_disk) = old.disk_on(&disk.volume_id())
    {
        let ByteSize(old_bytes) = old_disk.chain.size;
        return new_bytes - old_bytes;
    }
    new_bytes
}

/// Returns the space that creating or growing a disk takes, before the guest writes to it.
fn initial_bytes(worker: &Worker, plan: &Plan, disk: &Disk, growth: u64) -> Result<u64> {
    // Only a thick volume takes all of its space at once.
    if disk.chain.volume.capabilities().allocation == Allocation::Thick {
        return Ok(growth);
    }
    // A fill says what a new volume starts with. Only a copy of another disk takes much space.
    let fill = plan.fills.iter().find(|(index, _)| *index == disk.index);
    if let Some((_, Fill::Copy(source))) = fill {
        if let Volume::File(file) = &source.volume
            && let Some(image) = image_files::expected(worker, file)
        {
            return Ok(image.size.0);
        }
        return worker.driver(&source.volume).measure_copy(worker.driver_context(), source);
    }
    if let Some((_, Fill::Remote { bytes, .. } | Fill::Deferred(bytes))) = fill {
        return Ok(*bytes);
    }
    Ok(EMPTY_DISK_SPACE.0)
}

/// Returns whether the storage of a volume is seen to have no room even for a small file.
pub(crate) fn is_full(worker: &Worker, volume: &Volume) -> bool {
    worker.driver(volume).free_bytes().is_ok_and(|free| free < ByteSize::mib(1).0)
}
