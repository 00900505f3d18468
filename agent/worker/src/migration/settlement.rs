//! Settles a migration: finishes or undoes it after the worker that began it has ended.
//!
//! The agent, on the source or the target, starts a new worker for each attempt. It passes on the
//! other side's phase or an operator's decision, and reports the resulting phase to the other side.
//!
//! Each side stores its phase in a file, the journal, and `advance` is the state machine that takes
//! it through these phases:
//!
//! | side | the VM moves | the VM stays |
//! | --- | --- | --- |
//! | source | Sending, Released, Deleting | Sending, Aborting, Aborted |
//! | target | Receiving, Ready, Activating, Committed | Receiving, possibly Ready, Discarding |

use std::time::Duration;

use peerage_guest::vm::{
    HandoverInput, MigrationId, MigrationPhase, MigrationState, Resolution, VmErrorKind, VmId,
};
use peerage_vm::migration::{Participant as _, advance};
use peerage_vm::{Result, fail};
use tracing::info;

use super::side::{HandoverActions, Side};
use crate::error::optional;
use crate::export::sockets::Sockets;
use crate::ownership::rbd_clients;
use crate::state::migration_journal as journal;
use crate::state::migration_journal::Journal;
use crate::worker::Worker;

/// How long to wait for a migration's lock, which a listing holds for a moment.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

/// Advances a migration as far as `input` allows. `peer` must be the node on its other side.
///
/// Returns the migration's state afterwards, or `None` if this side has finished. A failed action
/// becomes the state's `problem`, because the agent must still report the phase. A migration that
/// another worker is running is left unchanged.
pub(crate) fn settle(
    worker: &Worker,
    actions_for: fn(&VmId) -> &'static dyn HandoverActions,
    id: &MigrationId,
    peer: &str,
    input: HandoverInput,
) -> Result<Option<MigrationState>> {
    let Some(Journal { state: migration, .. }) = Journal::read(&worker.state, id)? else {
        // The other side deletes its own journal on this report, so the removal must be durable.
        optional(worker.state.sync())?;
        return Ok(None);
    };
    // Only the worker that has received the VM can know that the transfer is complete.
    if migration.peer != peer || input == HandoverInput::Transferred {
        fail!(Refused, "that node has no part in the migration {id}");
    }

    let _lock = match journal::lock(&worker.state, id, BUSY_TIMEOUT) {
        Ok(lock) => lock,
        Err(error) if error.kind == VmErrorKind::Busy => {
            // The holder of the lock may have written this phase and not yet synced it.
            worker.state.sync()?;
            return Ok(Some(MigrationState { is_active: true, ..migration }));
        }
        Err(error) => return Err(error),
    };

    // The last holder of the lock may have changed the journal, so read it again.
    let journal = Journal::read(&worker.state, id)?;
    // That worker may also have died before it synced its change, which a power cut would undo.
    worker.state.sync()?;
    let Some(journal) = journal else { return Ok(None) };

    let sockets = Sockets::new(worker, id, &migration.name);
    sockets.remove_dir();
    sockets.for_changes().remove_dir();
    let mut side = Side::from_stored(worker, actions_for(&migration.vm), journal);
    let result = side.recover_and_apply(input);
    let problem = result.err().map(|error| error.message);
    if !side.has_journal {
        return Ok(None);
    }
    Ok(Some(MigrationState { problem, ..side.journal.state }))
}

impl Side<'_> {
    /// First takes the steps that need no input, and then applies `input`. If `input` is applied,
    /// an error of the first part is ignored, because `input` may get the migration past it.
    fn recover_and_apply(&mut self, input: HandoverInput) -> Result<()> {
        // With failover, the commit is in the lease's record, and a crash can leave the journal behind.
        if self.phase() == Some(MigrationPhase::Sending) && self.is_committed_on_storage()? {
            self.store(Some(MigrationPhase::Released))?;
        }
        // A source that was interrupted in `Sending` must otherwise abort, even if the target is
        // `Ready`. So the target's phase is ignored until the source has left `Sending`.
        let recovery_result = advance(self, HandoverInput::Interrupted);
        let has_yet_to_abort = self.phase() == Some(MigrationPhase::Sending);
        match input {
            HandoverInput::Operator(resolution) => self.apply_operator_decision(resolution),
            HandoverInput::Peer(None) if recovery_result.is_ok() && self.has_diverged()? => {
                self.remove_cleanup_marks();
                self.store(None)
            }
            HandoverInput::Peer(_) if !has_yet_to_abort => advance(self, input),
            _ => recovery_result,
        }
    }

    /// Applies an operator's decision to keep or to discard this side's copy.
    fn apply_operator_decision(&mut self, resolution: Resolution) -> Result<()> {
        self.is_decided_by_operator = true;
        info!(vm = %self.vm(), ?resolution, "an operator decides the handover");
        if let Some(phase) = self.phase() {
            match resolution {
                Resolution::Discard => {
                    self.check_may_discard(phase)?;
                    self.exempt_volumes_from_deletion()?;
                }
                Resolution::Keep => {
                    self.check_may_keep(phase)?;
                    // In these phases the handover is in doubt, so the other side may have the VM.
                    if matches!(phase, MigrationPhase::Ready | MigrationPhase::Released) {
                        self.take_lease()?;
                        self.block_other_side()?;
                    }
                    self.actions.repair_kept_copy(self, phase)?;
                }
            }
        }
        advance(self, HandoverInput::Operator(resolution))
    }

    /// Keeps the other side's QEMU from writing to RBD images, on which no lock would stop it.
    fn block_other_side(&self) -> Result<()> {
        let Some(spec) = self.read_spec()? else { return Ok(()) };
        rbd_clients::block_other_hosts(&self.worker.state, &spec.id, &spec.disks)
    }

    /// Refuses to discard a copy that this node owns, or that is running.
    fn check_may_discard(&self, phase: MigrationPhase) -> Result<()> {
        use MigrationPhase::{Deleting, Discarding, Ready, Released};
        if !matches!(phase, Ready | Released | Deleting | Discarding) {
            let name = &self.journal.state.name;
            fail!(
                Refused,
                "this node owns {name}: to give it up, remove it with `peerage guest remove \
                 --keep-disks`"
            );
        }
        self.actions.check_not_running(self)
    }

    /// Makes sure that discarding this copy leaves its volumes, and lists them for the operator.
    fn exempt_volumes_from_deletion(&mut self) -> Result<()> {
        // A cleanup mark is a marker on a storage that allows the migration to delete a volume.
        self.remove_cleanup_marks();
        let spec = self.read_spec()?;
        let kept_disks = spec.as_ref().map(|spec| self.copied_disks(spec)).unwrap_or_default();

        // A volume that only this host can reach is deleted even without a mark. But no worker
        // deletes a disk that the journal does not list as copied, so empty that list too.
        self.journal.copied.clear();
        self.journal.write(&self.worker.state)?;
        for disk in kept_disks {
            self.worker.channel.report(format_args!("the volume {} is kept", disk.path()));
        }
        Ok(())
    }

    /// Refuses to keep a copy whose deletion has begun.
    fn check_may_keep(&self, phase: MigrationPhase) -> Result<()> {
        if matches!(phase, MigrationPhase::Deleting | MigrationPhase::Discarding) {
            let name = &self.journal.state.name;
            fail!(Refused, "the other node owns {name}, so this copy can only be discarded");
        }
        Ok(())
    }
}
