//! Checks the free space before anything is written. A full storage pauses the VMs on it.

use std::collections::BTreeMap;

use peerage_guest::vm::ByteSize;
use peerage_vm::plan::{Fill, Plan};
use peerage_vm::spec::{Chain, StorageDir, VmSpec, Volume};
use peerage_vm::{Result, fail};

use super::qemu_img::QemuImg;
use super::{chain, files, lvm};
use crate::error::AtPath as _;
use crate::worker::Worker;

/// A hundredth of a file system is left to running VMs, but at most this.
const RESERVE_MAX: ByteSize = ByteSize::mib(256);

/// What an empty disk needs, with the copy of its spec.
const OVERHEAD: ByteSize = ByteSize::mib(1);

pub(crate) fn free_bytes(dir: &StorageDir) -> Result<u64> {
    let usage = rustix::fs::fstatvfs(files::open_dir(dir, "", false)?).at(&dir.root)?;
    let bytes = |blocks: u64| blocks.saturating_mul(usage.f_frsize);
    Ok(bytes(usage.f_bavail).saturating_sub(RESERVE_MAX.0.min(bytes(usage.f_blocks) / 100)))
}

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
    let mut totals = BTreeMap::<String, u64>::new();
    for disk in &plan.spec.disks {
        let Chain { volume, size, .. } = &disk.chain;
        let growth =
            size.0 - old.and_then(|it| it.disk_at(&disk.path())).map_or(0, |it| it.chain.size.0);
        let needed = match (volume, plan.fills.iter().find(|(index, _)| *index == disk.index)) {
            _ if growth == 0 => continue,
            (Volume::Logical(logical), _) if logical.pool.is_none() => growth,
            (_, Some((_, Fill::Copy(source)))) => allocated_bytes(worker, source)?,
            _ => OVERHEAD.0,
        };
        let (free, location) = match volume {
            Volume::File(file) => (free_bytes(&file.dir)?, &file.dir.root),
            Volume::Logical(logical) => (lvm::free_bytes(logical)?, &logical.group),
        };
        let storage = volume.storage().unwrap_or(location);
        let total = totals.entry(storage.to_owned()).or_default();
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

fn allocated_bytes(worker: &Worker, source: &Chain) -> Result<u64> {
    match &source.volume {
        Volume::Logical(it) => {
            Ok(lvm::find(&it.group, &it.name)?.map_or(source.size.0, |it| it.used))
        }
        Volume::File(file) => {
            QemuImg::new(&worker.channel, &file.path())?.measure(&chain::open_verified(source)?)
        }
    }
}
