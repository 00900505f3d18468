//! Deletes this host's copy of a VM at the end of a migration: on the source after a commit, and on
//! the target after an abort.
//!
//! The other side then owns the VM, and whatever it uses on a shared storage must stay. A later
//! worker repeats a deletion that was interrupted.
//!
//! By then, the path of a volume may belong to a disk of the new owner. So each side writes a
//! *cleanup mark* to the storage for each disk that is copied, and deletes the volume only while
//! that mark exists. A volume that only this host can reach needs no mark.

use peerage_vm::Result;
use peerage_vm::spec::{Disk, VmSpec};
use tracing::{info, warn};

use super::side::Side;
use crate::error::OrLog as _;
use crate::ownership::{self, rbd_clients};
use crate::records::state_files;
use crate::replica;
use crate::replica::ReplicaRecord;
use crate::state::{LOCK_TIMEOUT, LockMode};
use crate::storage::dependents;

impl Side<'_> {
    /// Deletes this side's copy: its QEMU, its definition, its files, and last its stored spec.
    pub(super) fn delete_local_copy(&mut self) -> Result<()> {
        // The spec is written first and removed last, so without it there is nothing to delete.
        let Some(spec) = self.read_spec()? else { return Ok(()) };

        // If QEMU still waits for the migration, closing our connection makes libvirt end it.
        self.worker.hypervisor.disconnect();
        // That can race with `stop_qemu`, which therefore gets a second attempt.
        if let Err(error) = self.stop_qemu() {
            warn!(vm = %spec.id, %error, "cannot stop QEMU; trying again");
            self.stop_qemu()?;
        }
        let worker = self.worker;
        info!(vm = %spec.id, "deleting this host's copy of the VM");
        if worker.hypervisor.state(&spec.id)?.is_some() {
            worker.hypervisor.undefine(&spec.id)?;
        }

        rbd_clients::release(&worker.state, &spec.id, &spec.disks);

        match self.delete_files(&spec) {
            Ok(()) => {}
            // An operator must be able to discard a copy whose storage keeps failing.
            Err(why) if self.is_decided_by_operator => {
                worker.channel.warn_of_error(self.vm(), &why)
            }
            Err(why) => return Err(why),
        }

        let _lock = worker.state.lock(&spec.id, LockMode::Exclusive, LOCK_TIMEOUT)?;
        worker.state.remove(&spec.id)
    }

    /// Deletes this side's volumes, its metadata on the storages, and the firmware and TPM state.
    fn delete_files(&self, spec: &VmSpec) -> Result<()> {
        let worker = self.worker;
        // A copy that an operator discards may have run since the target got its state.
        if !self.is_decided_by_operator {
            replica::keep(worker, spec, &self.journal).or_log("cannot keep the copy as a replica");
        }
        let skipped_disks = self.delete_marked_volumes(spec)?;

        if self.journal.state.phase.is_of_source() {
            self.remove_source_metadata(spec, skipped_disks)?;
        } else {
            // The metadata on the storages still belongs to the source. The target removes only
            // the directories that are now empty.
            for disk in &spec.disks {
                worker.driver(&disk.chain.volume).remove_empty_parent();
            }
        }

        for disk in self.copied_disks(spec) {
            self.cleanup_mark(spec, disk).remove()?;
        }
        state_files::remove(worker, spec)
    }

    /// Removes the owner records that are kept beside the disks, and the claims that protect
    /// the VM's images from deletion. Both stay wherever the new owner may use them: on shared
    /// storages, and for `skipped_disks`.
    fn remove_source_metadata(&self, spec: &VmSpec, skipped_disks: Vec<Disk>) -> Result<()> {
        let mut used_by_new_owner = self.spec_on_shared_storages(spec);
        used_by_new_owner.disks.extend(skipped_disks);
        ownership::remove_stale(self.worker, spec, Some(&used_by_new_owner))?;
        dependents::release(spec, Some(&used_by_new_owner))
    }

    /// Deletes this side's volumes of the copied disks, except a replica's. Returns the disks that it has skipped
    /// because they have no cleanup mark, which means that their volume is already deleted or was
    /// never created.
    fn delete_marked_volumes(&self, spec: &VmSpec) -> Result<Vec<Disk>> {
        let worker = self.worker;
        let mut skipped_disks = Vec::new();
        let replica = ReplicaRecord::read(&worker.state, &spec.id)?.unwrap_or_default();
        for disk in self.copied_disks(spec) {
            if replica.chains().any(|chain| chain.volume.id() == disk.volume_id()) {
                continue;
            }
            if !self.cleanup_mark(spec, disk).permits_deletion()? {
                skipped_disks.push(disk.clone());
                continue;
            }
            worker.channel.report(format_args!(
                "deleting the volume {} on {}",
                disk.path(),
                worker.context.node
            ));
            info!(vm = %spec.id, volume = disk.path(), "deleting a volume");
            worker.driver(&disk.chain.volume).remove()?;
        }
        Ok(skipped_disks)
    }

    /// Returns `spec` with only the disks and the CD that stay in place on a shared storage.
    fn spec_on_shared_storages(&self, spec: &VmSpec) -> VmSpec {
        let shared_storages = &self.journal.shared;
        let mut shared_spec = spec.clone();
        // Disks are not chosen by their storage, which the target can know under another ID.
        shared_spec.disks.retain(|disk| !self.journal.copied.contains(&disk.index));
        for cd in shared_spec.cd_contents() {
            cd.take_if(|image| {
                let storage = image.dir.storage.as_ref();
                let is_shared = storage.is_some_and(|id| shared_storages.contains(id));
                !is_shared
            });
        }
        shared_spec
    }
}
