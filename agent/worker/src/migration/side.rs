//! One host's side of a migration, as source or as target: its journal, and its copy of the VM.
//!
//! The journal is the file that stores the side's phase. `handover` takes a `Side` through the
//! phases, with the actions of `vm` or `container`.
//!
//! A disk that is copied has a volume on each side, and the side that loses the VM deletes its own.
//! That can happen much later, when the same path may belong to another disk. So a volume that
//! other hosts can reach is deleted only while its *cleanup mark*, a marker on its storage, exists.

use peerage_engines::MigrationParameters;
use peerage_guest::vm::{MigrationPhase, VmEvent, VmId};
use peerage_vm::Result;
use peerage_vm::migration::Action;
use peerage_vm::spec::{Disk, VmSpec};
use tracing::{info, warn};

use super::link::{Link, Message};
use crate::error::interrupted;
use crate::ownership::{self, Authority};
use crate::records::staged_snapshots::record_staged;
use crate::state::Record;
use crate::state::migration_journal::Journal;
use crate::storage::cleanup_marks::CleanupMark;
use crate::storage::{dependents, volumes};
use crate::worker::Worker;

/// What the handover does to one kind of guest. Its phases and its journal are the same for all.
pub(crate) trait HandoverActions {
    /// Performs an action, which may have been performed before.
    fn carry_out(&self, side: &mut Side<'_>, action: Action) -> Result<()>;

    /// Fails if this side's copy runs.
    fn check_not_running(&self, side: &Side<'_>) -> Result<()>;

    /// Makes the copy that an operator keeps usable, in a phase whose action the decision skips.
    fn repair_kept_copy(&self, side: &Side<'_>, phase: MigrationPhase) -> Result<()>;
}

/// This host's side of a migration. The caller holds the migration's lock.
pub(crate) struct Side<'a> {
    pub(super) worker: &'a Worker,
    pub(super) actions: &'static dyn HandoverActions,
    pub(super) journal: Journal,
    /// Whether the journal is still on disk. It is removed when this side has finished.
    pub(super) has_journal: bool,
    /// The link to the other side's worker. A worker that continues after an interruption has none.
    link: Option<&'a Link>,
    /// The arguments for Confirm, the libvirt call that ends the source's QEMU after a live
    /// migration. They are set from the end of the memory transfer until the commit or the abort.
    pub(super) confirm_parameters: Option<MigrationParameters>,
    /// Whether an operator has ordered this worker to keep or to discard its copy of the VM.
    pub(super) is_decided_by_operator: bool,
}

impl<'a> Side<'a> {
    /// Stores the first phase, which keeps other operations off the VM, and notifies the agent.
    pub(super) fn begin(
        worker: &'a Worker,
        actions: &'static dyn HandoverActions,
        link: &'a Link,
        journal: Journal,
    ) -> Result<Self> {
        // Even a failed write can leave the journal behind. `interrupted` marks the error so that
        // the agent starts a recovery.
        journal.write(&worker.state).map_err(interrupted)?;
        let state = &journal.state;
        info!(vm = %state.vm, migration = %state.id, phase = ?state.phase, "handover begun");
        worker.channel.send(&VmEvent::Phase(journal.state.clone()));
        Ok(Self { link: Some(link), ..Self::from_stored(worker, actions, journal) })
    }

    /// Returns the side for a journal that is on disk, without a link to the other worker.
    pub(super) fn from_stored(
        worker: &'a Worker,
        actions: &'static dyn HandoverActions,
        journal: Journal,
    ) -> Self {
        Self {
            worker,
            actions,
            journal,
            has_journal: true,
            link: None,
            confirm_parameters: None,
            is_decided_by_operator: false,
        }
    }

    /// Writes a cleanup mark for each copied disk, so that this migration may delete its volume.
    pub(super) fn write_cleanup_marks(&self, spec: &VmSpec) -> Result<()> {
        for disk in self.copied_disks(spec) {
            self.cleanup_mark(spec, disk).write()?;
        }
        Ok(())
    }

    /// Removes the cleanup marks of the disks that this side keeps.
    pub(super) fn remove_cleanup_marks(&self) {
        let spec = match self.read_spec() {
            Ok(Some(spec)) => spec,
            Ok(None) => return,
            Err(error) => {
                warn!(vm = %self.vm(), %error, "cannot find the cleanup marks");
                return;
            }
        };
        for disk in self.copied_disks(&spec) {
            // A leftover mark only blocks a new disk at its path, with an error that says what
            // to do.
            if let Err(error) = self.cleanup_mark(&spec, disk).remove() {
                warn!(vm = %self.vm(), %error, "cannot remove a cleanup mark");
            }
        }
    }

    /// Returns the disks of which each side has its own volume.
    pub(super) fn copied_disks<'s>(&self, spec: &'s VmSpec) -> Vec<&'s Disk> {
        spec.disks.iter().filter(|disk| self.journal.copied.contains(&disk.index)).collect()
    }

    pub(super) fn cleanup_mark(&self, spec: &VmSpec, disk: &Disk) -> CleanupMark {
        CleanupMark::new(self.worker, &spec.id, disk, &self.journal.state.id)
    }

    pub(super) fn vm(&self) -> &VmId {
        &self.journal.state.vm
    }

    /// Reads the VM's committed spec, if this host has one.
    pub(super) fn read_spec(&self) -> Result<Option<VmSpec>> {
        self.worker.state.read_spec(self.vm())
    }

    /// Checks that no third host has taken the VM over while the migration was interrupted. With a
    /// link, both hosts are alive, and the check would only add to the downtime.
    pub(super) fn check_not_taken_over(&self) -> Result<()> {
        if self.link.is_none()
            && let Some(spec) = self.read_spec()?
        {
            for disk in spec.attached_disks() {
                ownership::check_not_lost(self.worker, &spec.id, disk)?;
            }
        }
        Ok(())
    }

    /// Sends a message to the other worker, if there is one.
    pub(super) fn send_to_peer(&self, message: &Message) {
        if let Some(link) = self.link {
            link.send(message);
        }
    }

    /// Records on the storages that this node owns the VM. It claims the images that the VM uses,
    /// so that no host deletes them, gives QEMU access to the disks, and names this node in the
    /// owner records that are kept beside the disks.
    ///
    /// Returns the VM's spec. If this host has none, does nothing and returns `None`.
    pub(super) fn record_ownership(&self) -> Result<Option<VmSpec>> {
        let record = self.worker.state.read(self.vm())?;
        let Some(Record { spec: Some(spec), qemu_user, .. }) = record else { return Ok(None) };
        // A source that keeps the VM after all has withdrawn its snapshots from libvirt. They go
        // back first, because the owner records list them.
        record_staged(self.worker, &spec.id)?;
        let authority =
            if self.is_decided_by_operator { Authority::Operator } else { Authority::Handover };
        ownership::acquire(self.worker, &spec, authority)?;
        dependents::claim(&[&spec], &self.worker.context.node)?;

        // These two failures are only warnings, because the VM is complete without the updates.
        if let Err(why) = volumes::give_to_qemu(self.worker, &spec, qemu_user) {
            self.worker.channel.warn_of_error(self.vm(), &why);
        }
        ownership::publish_or_warn(self.worker, &spec);
        Ok(Some(spec))
    }
}
