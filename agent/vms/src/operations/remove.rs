//! Removes a VM with its own disks.

use std::collections::BTreeSet;

use peerage_guest::vm::{VmDetails, VmId};
use peerage_vm::spec::{Disk, StorageDir, Volume};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use rustix::process::{FlockType, fcntl_getlk};

use crate::state::{FORMAT, LockMode, Record, SEED, TOMBSTONE};
use crate::storage::chain::open_volume;
use crate::storage::{dependents, spec_copies};
use crate::transaction::settle;
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

pub(crate) fn remove(
    worker: &Worker,
    id: &VmId,
    confirmation: &str,
    keeps_disks: bool,
) -> Result<VmDetails> {
    let (vm, _lock) = lock_vm(worker, id, LockMode::Exclusive)?;
    let name = &vm.spec.name;
    if confirmation != name {
        fail!(Invalid, "the VM is named {name}, not {confirmation:?}, so it was not removed");
    }
    if vm.spec.protection {
        fail!(Refused, "{name} is protected: turn its protection off first");
    }
    if vm.live.is_some() {
        fail!(Refused, "{name} is running: stop it before you remove it");
    }
    let mut former = vm.spec.clone();
    if keeps_disks {
        former.disks.clear();
    } else {
        vm.check_own_disks()?;
    }
    check_deletable(worker, id, &Vec::from_iter(&former.disks))?;
    // A copy that virt-clone has made shares the cloud-init disk.
    let dir =
        StorageDir { storage: None, root: worker.state.0.display().to_string(), mount_point: None };
    let seed = former.cloud_init.as_ref().map(|_| Volume::File(dir.file(format!("{id}.{SEED}"))));
    dependents::check_other_vms(worker, seed.as_ref().as_slice(), Some(id))?;
    if !worker.context.is_dry_run {
        worker.channel.check_cancelled()?;
        // The tombstone counts only once the record has no spec.
        worker.state.write_file(id, TOMBSTONE, &[])?;
        let record =
            Record { format: FORMAT, qemu_user: (0, 0), spec: None, other: Some(former.clone()) };
        worker.state.write(id, &record)?;
        settle(worker, id).or_else(|why| {
            fail!(Interrupted, "the removal of {name} is not complete, and will be retried: {why}")
        })?;
        // After an external snapshot, the newest data is in a file that only the domain names.
        let defined = vm.defined.iter().flat_map(|it| &it.disks).map(|it| it.path.clone());
        let kept = vm.spec.disks.iter().map(Disk::path).chain(defined).filter(|_| keeps_disks);
        for path in BTreeSet::from_iter(kept) {
            worker.channel.report(format_args!("the volume {path} is kept"));
        }
    }
    Ok(former.to_details())
}

/// Checks, while the VM is still whole, that these disks are there and that nothing else uses them.
pub(crate) fn check_deletable(worker: &Worker, id: &VmId, disks: &[&Disk]) -> Result<()> {
    for volume in disks.iter().map(|disk| &disk.chain.volume) {
        // A file that is missing may only be on a file system that is not mounted.
        let opened = open_volume(volume, OFlags::RDONLY).or_else(|why| {
            fail!(Refused, "{why}; to go on without deleting this disk, use --keep-disks")
        })?;
        dependents::check_unused(worker, &[volume], Some(id))?;
        // QEMU holds such locks while it has an image open, and a share passes them between hosts.
        if matches!(fcntl_getlk(&opened, &FlockType::WriteLock.into()), Ok(Some(_))) {
            fail!(
                Refused,
                "{} is open in another process, perhaps on another host: stop that, or use \
                 --keep-disks",
                volume.path()
            );
        }
        spec_copies::check_owner(worker, id, volume)?;
    }
    Ok(())
}
