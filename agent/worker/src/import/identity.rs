//! Checks that nothing on this host or its storages has the UUID that a source claims.
//!
//! Volumes, firmware state and backups are all named after a VM's UUID. The agent checks the rest of
//! the cluster.

use peerage_guest::vm::import::ImportOrder;
use peerage_guest::vm::{Difference, StorageUse};
use peerage_vm::spec::{FileRef, VmSpec};
use peerage_vm::{Result, fail_at};

use crate::backup::repository::ROOT_NAME;
use crate::operations::create::check_uuid_is_free;
use crate::operations::reused_uuid::has_volumes_or_warn;
use crate::records::state_files;
use crate::storage::{files, locations};
use crate::worker::Worker;

/// Returns a difference for each storage with backups that the VM may inherit.
pub(super) fn check_unused(worker: &Worker, order: &ImportOrder) -> Result<Vec<Difference>> {
    let mut differences = Vec::new();
    let id = &order.id;
    check_uuid_is_free(worker, id, &worker.hypervisor.list()?)?;
    for storage in worker.context.storages.iter().map(|storage| &storage.id) {
        if has_volumes_or_warn(worker, storage, id) {
            fail_at!(
                "new_uuid",
                Exists,
                "the storage {storage} has disks of a VM with the UUID {id}: add --new-uuid"
            );
        }
        if let Ok(FileRef { dir, file }) =
            locations::readable_content_dir(worker, storage, StorageUse::Backups)
            && !files::list(&dir, &format!("{file}/{ROOT_NAME}/{id}"))?.is_empty()
        {
            if !order.may_inherit_backups {
                fail_at!(
                    "new_uuid",
                    Exists,
                    "another VM has left permissions, tags or backups under the UUID {id}: add \
                     --new-uuid"
                );
            }
            let effect = format!(
                "the VM gets the backups that an earlier one with its UUID has on {storage}, \
                 and a job may prune them; --new-uuid avoids that"
            );
            differences.push(Difference::visible("uuid", "", effect));
        }
    }
    Ok(differences)
}

/// libvirt can keep a TPM's state after its domain is gone.
pub(super) fn check_no_firmware_state(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let mut with_tpm = spec.clone();
    with_tpm.platform.tpm = true;
    if let Some(path) = state_files::find_existing(worker, &with_tpm) {
        fail_at!("new_uuid", Exists, "{path} belongs to another VM with this UUID: add --new-uuid");
    }
    Ok(())
}
