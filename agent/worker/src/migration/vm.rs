//! What the handover does to a VM, on either side.

use peerage_guest::vm::MigrationPhase;
use peerage_vm::Result;
use peerage_vm::migration::Action;
use tracing::warn;

use super::side::{HandoverActions, Side};
use crate::error::OrLog as _;
use crate::replica;
use crate::replica::live::stop_tracking;
use crate::transaction::define;

pub(crate) struct VmHandover;

impl HandoverActions for VmHandover {
    /// The side that keeps the VM also removes its cleanup marks, the markers on the storages that
    /// would have allowed the migration to delete its volumes.
    fn carry_out(&self, side: &mut Side<'_>, action: Action) -> Result<()> {
        match action {
            Action::Restore => {
                side.restore_vm()?;
                if let Some(spec) = side.read_spec()?.filter(|_| side.journal.uses_replica) {
                    stop_tracking(side.worker, &spec)?;
                }
                side.remove_cleanup_marks();
            }
            Action::Stop => {
                side.stop_qemu()?;
                side.release_lease()?;
            }
            Action::Resume => side.try_resume_vm(),
            Action::Activate => {
                side.activate_vm()?;
                // `Replica::open` also notices that the VM has taken a volume.
                replica::end(side.worker, side.vm())
                    .or_log("cannot delete the rest of the replica");
                side.remove_cleanup_marks();
            }
            Action::Delete => side.delete_local_copy()?,
        }
        Ok(())
    }

    fn check_not_running(&self, side: &Side<'_>) -> Result<()> {
        side.check_not_running()
    }

    fn repair_kept_copy(&self, side: &Side<'_>, phase: MigrationPhase) -> Result<()> {
        match phase {
            MigrationPhase::Aborting | MigrationPhase::Activating => redefine_and_unmark(side),
            // The target may already have recorded itself as the owner on a shared storage.
            MigrationPhase::Released => side.record_ownership().map(drop),
            _ => Ok(()),
        }
    }
}

/// Defines the VM in libvirt, and removes the cleanup marks. If libvirt refuses, the marks stay.
/// That is only logged, so that the operator's decision still takes effect.
fn redefine_and_unmark(side: &Side<'_>) -> Result<()> {
    let Some(spec) = side.read_spec()? else { return Ok(()) };
    match define(side.worker, &spec) {
        Ok(()) => side.remove_cleanup_marks(),
        Err(error) => warn!(vm = %spec.id, %error, "cannot define the domain"),
    }
    Ok(())
}
