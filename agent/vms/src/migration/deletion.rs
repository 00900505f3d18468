//! Deletes this host's copy of a VM at the end of a migration: on the source after a commit, and on
//! the target after an abort.
//!
//! The other side then owns the VM, and whatever it uses on a shared storage must stay. A later
//! worker repeats a deletion that was interrupted.

use peerage_vm::Result;
use peerage_vm::spec::VmSpec;
use tracing::{info, warn};

use super::side::Side;
use crate::migration_journal::Journal;
use crate::state::{LOCK_TIMEOUT, LockMode};
use crate::state_files;
use crate::storage::{dependents, spec_copies};

impl Side<'_> {
    /// Deletes this side's copy: its QEMU, its definition, its files, and last its record.
    pub(super) fn delete(&mut self) -> Result<()> {
        // A target writes the record before anything else, and both sides remove it last.
        let Some(spec) = self.read_spec()? else { return Ok(()) };

        // libvirt ends an incoming QEMU that is between its phases when their connection closes.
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
            Err(why) if self.is_forced => worker.channel.warn_of_error(self.vm(), &why),
            Err(why) => return Err(why),
        }

        let _lock = worker.state.lock(&spec.id, LockMode::Exclusive, LOCK_TIMEOUT)?;
        worker.state.remove(&spec.id)
    }

    /// Deletes this side's volumes, its records and marks on the storages, and the state files.
    fn delete_files(&self, spec: &VmSpec) -> Result<()> {
        let worker = self.worker;
        let Journal { shared, state, .. } = &self.journal;
        let is_shared = |storage: Option<&str>| storage.is_some_and(|id| shared.contains(id));

        // `remaining` gets the disks and the CD that the owner still uses on this host's storages.
        // The spec copies and claims for those must stay.
        let mut remaining = spec.clone();
        remaining.disks.retain(|disk| is_shared(disk.chain.volume.storage()));
        if let Some(cd) = &spec.cd
            && !is_shared(cd.dir.storage.as_deref())
        {
            remaining.cd = None;
        }

        for disk in self.copied_disks(spec) {
            remaining.disks.retain(|other| other.index != disk.index);
            if !self.mark(spec, disk).permits_deletion()? {
                // The copy was deleted before, or never created. A file there now is the owner's.
                remaining.disks.push(disk.clone());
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

        if state.phase.is_of_source() {
            spec_copies::remove_stale(worker, spec, Some(&remaining))?;
            dependents::release(spec, Some(&remaining))?;
        } else {
            // The records on the storages are still the source's, so only empty directories go.
            for disk in &spec.disks {
                worker.driver(&disk.chain.volume).remove_empty_parent();
            }
        }

        for disk in self.copied_disks(spec) {
            self.mark(spec, disk).remove()?;
        }
        state_files::remove(worker, spec)
    }
}
