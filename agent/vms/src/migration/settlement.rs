//! Settles a migration: finishes or undoes it after the worker that began it has ended.
//!
//! The agent, on the source or the target, starts a new worker for each attempt. It passes on the
//! other side's phase or an operator's decision, and reports the resulting phase to the other side.
//! The parent module lists the phases.

use std::time::Duration;

use peerage_guest::vm::{
    HandoverInput, MigrationId, MigrationPhase, MigrationState, Resolution, VmErrorKind,
};
use peerage_vm::migration::{Participant as _, advance};
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::side::Side;
use crate::migration_journal::{self as journal, Journal};
use crate::sockets::Sockets;
use crate::transaction::define;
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
    id: &MigrationId,
    peer: &str,
    input: HandoverInput,
) -> Result<Option<MigrationState>> {
    let Some(Journal { state, .. }) = Journal::read(&worker.state, id)? else { return Ok(None) };
    // Only the worker that has received the VM can know that the transfer is complete.
    if state.peer != peer || input == HandoverInput::Transferred {
        fail!(Refused, "that node has no part in the migration {id}");
    }

    let _lock = match journal::lock(&worker.state, id, BUSY_TIMEOUT) {
        Ok(lock) => lock,
        Err(error) if error.kind == VmErrorKind::Busy => {
            // The holder of the lock may have written this phase and not yet synced it.
            worker.state.sync()?;
            return Ok(Some(MigrationState { is_active: true, ..state }));
        }
        Err(error) => return Err(error),
    };

    // The last holder of the lock may have changed the journal, so read it again.
    let journal = Journal::read(&worker.state, id)?;
    // That worker may also have died before it synced its change, which a power cut would undo.
    worker.state.sync()?;
    let Some(journal) = journal else { return Ok(None) };

    Sockets::new(worker, id, &state.name).remove_dir();
    let mut side = Side::from_stored(worker, journal);
    let problem = side.apply(input).err().map(|error| error.message);
    if !side.has_journal {
        return Ok(None);
    }
    Ok(Some(MigrationState { problem, ..side.journal.state }))
}

impl Side<'_> {
    /// Advances as far as this side can alone, and then by `input`. Only the last attempt's result
    /// is returned, since `input` may overcome a failure of the first.
    fn apply(&mut self, input: HandoverInput) -> Result<()> {
        // This comes first, so that a source in `Sending` aborts even if the target has voted.
        let first_attempt = advance(self, HandoverInput::Interrupted);
        let has_yet_to_abort = self.phase() == Some(MigrationPhase::Sending);
        match input {
            HandoverInput::Operator(resolution) => self.resolve(resolution),
            HandoverInput::Peer(_) if !has_yet_to_abort => advance(self, input),
            _ => first_attempt,
        }
    }

    /// Applies an operator's decision to keep or to discard this side's copy.
    fn resolve(&mut self, resolution: Resolution) -> Result<()> {
        self.is_decided_by_operator = true;
        info!(vm = %self.vm(), ?resolution, "an operator decides the handover");
        if let Some(phase) = self.phase() {
            match resolution {
                Resolution::Discard => self.prepare_to_discard(phase)?,
                Resolution::Keep => self.prepare_to_keep(phase)?,
            }
        }
        advance(self, HandoverInput::Operator(resolution))
    }

    /// Checks that an operator may discard this copy, and exempts its volumes from the deletion.
    fn prepare_to_discard(&mut self, phase: MigrationPhase) -> Result<()> {
        use MigrationPhase::{Deleting, Discarding, Ready, Released};
        if !matches!(phase, Ready | Released | Deleting | Discarding) {
            let name = &self.journal.state.name;
            fail!(
                Refused,
                "this node owns {name}: to give it up, remove it with `peerage guest remove \
                 --keep-disks`"
            );
        }
        self.check_not_running()?;

        self.remove_marks();
        let Some(spec) = self.read_spec()? else { return Ok(()) };
        let kept_disks = self.copied_disks(&spec);

        // A volume that only this host can reach is deleted without a cleanup mark. An empty
        // `copied` protects such volumes too, even from a later worker that repeats the deletion.
        self.journal.copied.clear();
        self.journal.write(&self.worker.state)?;
        for disk in kept_disks {
            self.worker.channel.report(format_args!("the volume {} is kept", disk.path()));
        }
        Ok(())
    }

    /// Checks that an operator may keep this copy, and repairs its definition or its ownership.
    fn prepare_to_keep(&self, phase: MigrationPhase) -> Result<()> {
        match phase {
            MigrationPhase::Deleting | MigrationPhase::Discarding => {
                let name = &self.journal.state.name;
                fail!(Refused, "the other node owns {name}, so this copy can only be discarded");
            }
            MigrationPhase::Aborting | MigrationPhase::Activating => self.redefine_and_unmark()?,
            // The target may have taken over the spec copies and claims on a shared storage.
            MigrationPhase::Released => {
                self.record_ownership()?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Defines the domain and removes the cleanup marks, in place of the action that an operator's
    /// decision skips. If libvirt refuses, the marks stay, and the decision still takes effect.
    fn redefine_and_unmark(&self) -> Result<()> {
        let Some(spec) = self.read_spec()? else { return Ok(()) };
        match define(self.worker, &spec) {
            Ok(()) => self.remove_marks(),
            Err(error) => warn!(vm = %spec.id, %error, "cannot define the domain"),
        }
        Ok(())
    }
}
