//! Deletes this host's copy of a VM at the end of a migration: on the source after a commit, and on
//! the target after an abort.
//!
//! The other side then owns the VM, and whatever it uses on a shared storage must stay. A later
//! worker repeats a deletion that was interrupted.

use peerage_vm::Result;
use peerage_vm::spec::{Disk, VmSpec};
use tracing::{info, warn};

use super::side::Side;
use crate::migration_journal::Journal;
use crate::state::{LOCK_TIMEOUT, LockMode};
use crate::state_files;
use crate::storage::{dependents, spec_copies};

impl Side<'_> {
    /// Deletes this side's copy: its QEMU, its definition, its files, and last its stored spec.
    pub(super) fn delete(&mut self) -> Result<()> {
        // A target writes the spec first, and both sides remove it last. No spec means no copy.
        let Some(spec) = self.read_spec()? else { return Ok(()) };

        // If QEMU still waits for the migration, closing our connection makes libvirt end it.
        self.worker.hypervisor.disconnect();
        // That can race with `stop`, which therefore gets a second attempt.
        if let Err(error) = self.stop() {
            warn!(vm = %spec.id, %error, "cannot stop QEMU; trying again");
            self.stop()?;
        }
        let worker = self.worker;
        if worker.hypervisor.state(&spec.id)?.is_some() {
            worker.hypervisor.undefine(&spec.id)?;
        }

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
        let unmarked_disks = self.delete_marked_volumes(spec)?;

        if self.journal.state.phase.is_of_source() {
            // A storage has a copy of the spec beside the disks, and a claim for the images that
            // the VM uses. Both must stay wherever the new owner uses the same storage.
            let mut still_used = self.shared_part(spec);
            still_used.disks.extend(unmarked_disks);
            spec_copies::remove_stale(worker, spec, Some(&still_used))?;
            dependents::release(spec, Some(&still_used))?;
        } else {
            // The spec copies and claims are still the source's, so only empty directories go.
            for disk in &spec.disks {
                worker.driver(&disk.chain.volume).remove_empty_parent();
            }
        }

        for disk in self.copied_disks(spec) {
            self.cleanup_mark(spec, disk).remove()?;
        }
        state_files::remove(worker, spec)
    }

    /// Deletes the volumes of the copied disks. Skips and returns those whose cleanup mark is
    /// missing: this side's volume was deleted before or never created, so a file at its path is
    /// the owner's.
    fn delete_marked_volumes(&self, spec: &VmSpec) -> Result<Vec<Disk>> {
        let worker = self.worker;
        let mut unmarked_disks = Vec::new();
        for disk in self.copied_disks(spec) {
            if !self.cleanup_mark(spec, disk).permits_deletion()? {
                unmarked_disks.push(disk.clone());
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
        Ok(unmarked_disks)
    }

    /// Returns `spec` with only the disks and the CD that stay in place on a shared storage.
    fn shared_part(&self, spec: &VmSpec) -> VmSpec {
        let Journal { shared, copied, .. } = &self.journal;
        let is_shared = |storage: Option<&str>| storage.is_some_and(|id| shared.contains(id));

        let mut part = spec.clone();
        part.disks
            .retain(|disk| is_shared(disk.chain.volume.storage()) && !copied.contains(&disk.index));
        if let Some(cd) = &spec.cd
            && !is_shared(cd.dir.storage.as_deref())
        {
            part.cd = None;
        }
        part
    }
}
