//! Checks for a new guest whose UUID is not new: it is imported, or restored as itself.

use peerage_guest::vm::VmId;
use peerage_helper::vms::{CONTAINER_EXTENSION, RECORD_EXTENSION};
use peerage_vm::spec::Volume;
use peerage_vm::{Result, fail_at};
use tracing::warn;

use crate::state::{REPLICA, TOMBSTONE};
use crate::storage::{files, locations};
use crate::worker::Worker;

/// If the guest `id` is restored as itself, checks that nothing of its original is in the way.
pub(crate) fn reclaim_uuid(worker: &Worker, id: &VmId) -> Result<()> {
    if worker.context.new_id.as_ref() != Some(id) {
        return Ok(());
    }
    let state = &worker.state;
    if state.has(id, RECORD_EXTENSION)? || state.has(id, CONTAINER_EXTENSION)? {
        fail_at!(
            "copy",
            Exists,
            "this node already has the guest, or is restoring it: restore it with --in-place, or \
             add --copy"
        );
    }
    if state.has(id, REPLICA)? {
        fail_at!(
            "copy",
            Exists,
            "this node has a replica of the guest, which may be newer than the backup: bring it back with \
             `peerage guest recover`, choose another node, or add --copy"
        );
    }
    for storage in worker.context.storages.iter().map(|storage| &storage.id) {
        if !id.is_container() && has_volumes_or_warn(worker, storage, id) {
            fail_at!(
                "copy",
                Exists,
                "the storage {storage} still has disks of this VM, which may be newer than the \
                 backup: bring it back from them with `peerage guest recover`, or add --copy"
            );
        }
    }

    // Otherwise a recovery would report the guest as removed, and the agent would end its identity.
    if !worker.context.is_dry_run {
        state.remove_file(id, TOMBSTONE)?;
    }
    Ok(())
}

/// Returns whether a storage has volumes or an owner record of a VM. A storage that fails must not hold
/// up the work on another one. No driver replaces a volume.
pub(crate) fn has_volumes_or_warn(worker: &Worker, storage: &str, id: &VmId) -> bool {
    if locations::disk_volume(worker, storage, id, 0).is_err() {
        return false;
    }
    has_volumes(worker, storage, id).unwrap_or_else(|why| {
        warn!(vm = %id, storage, error = %why, "cannot look for the VM's UUID");
        worker.channel.warn(format_args!("{storage} may have a VM with the same UUID: {why}"));
        false
    })
}

fn has_volumes(worker: &Worker, storage: &str, id: &VmId) -> Result<bool> {
    let volume = locations::disk_volume(worker, storage, id, 0)?;
    match &volume {
        Volume::File(file) => Ok(!files::list(&file.dir, file.split().0)?.is_empty()),
        Volume::Logical(_) | Volume::Zvol(_) | Volume::Rbd(_) => {
            let driver = worker.driver(&volume);
            Ok(driver.exists()? || driver.read_spec_copy(id)?.is_some())
        }
    }
}
