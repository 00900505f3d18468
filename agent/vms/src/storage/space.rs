//! Checks the free space before anything is written. A full storage pauses the VMs on it.

use std::collections::BTreeMap;

use peerage_guest::vm::ByteSize;
use peerage_vm::plan::{Fill, Plan};
use peerage_vm::spec::{Chain, StorageDir, VmSpec};
use peerage_vm::storage::Allocation;
use peerage_vm::{Result, fail};

use super::files;
use super::files::IfMissing;
use crate::error::AtPath as _;
use crate::worker::Worker;

/// A hundredth of a file system is left to running VMs, but at most this.
const RESERVE_MAX: ByteSize = ByteSize::mib(256);

/// What an empty disk needs, with the copy of its spec.
const OVERHEAD: ByteSize = ByteSize::mib(1);

/// Returns the free bytes on a storage, less the reserve for running VMs.
pub(crate) fn free_bytes(dir: &StorageDir) -> Result<u64> {
    let usage = rustix::fs::fstatvfs(files::open_dir(dir, "", IfMissing::Fail)?).at(&dir.root)?;
    let available = usage.f_bavail.saturating_mul(usage.f_frsize);
    let capacity = usage.f_blocks.saturating_mul(usage.f_frsize);
    let reserve = RESERVE_MAX.0.min(capacity / 100);
    Ok(available.saturating_sub(reserve))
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

/// Checks that the new and grown disks fit, and warns of those that would not once they are full.
pub(crate) fn check_plan(worker: &Worker, plan: &mut Plan, old: Option<&VmSpec>) -> Result<()> {
    let mut needed_by_storage = BTreeMap::<String, u64>::new();
    for disk in &plan.spec.disks {
        let Chain { volume, size, .. } = &disk.chain;
        let growth = if let Some(old) = old
            && let Some(old_disk) = old.disk_on(&disk.volume_id())
        {
            size.0 - old_disk.chain.size.0
        } else {
            size.0
        };
        if growth == 0 {
            continue;
        }

        // Only a thick volume takes all of its space at once.
        let is_thick = volume.capabilities().allocation == Allocation::Thick;
        let fill = plan.fills.iter().find(|(index, _)| *index == disk.index);
        let needed = if is_thick {
            growth
        } else if let Some((_, Fill::Copy(source))) = fill {
            worker.driver(&source.volume).measure_copy(worker.driver_context(), source)?
        } else {
            OVERHEAD.0
        };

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
                free: the VM pauses if the storage fills up"
            ));
        }
    }
    Ok(())
}
