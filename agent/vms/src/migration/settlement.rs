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

/// Takes a migration whose worker has ended as far as it can go, and returns what remains of it.
pub(crate) fn settle(
    worker: &Worker,
    id: &MigrationId,
    peer: &str,
    input: HandoverInput,
) -> Result<Option<MigrationState>> {
    let Some(Journal { state, .. }) = Journal::read(&worker.state, id)? else { return Ok(None) };
    if state.peer != peer || input == HandoverInput::Transferred {
        fail!(Refused, "that node has no part in the migration {id}");
    }

    let _lock = match journal::lock(&worker.state, id, BUSY_TIMEOUT) {
        Err(error) if error.kind == VmErrorKind::Busy => {
            // The holder of the lock may have written this phase and not yet synced it.
            worker.state.sync()?;
            return Ok(Some(MigrationState { is_active: true, ..state }));
        }
        lock => lock?,
    };
    // The last holder of the lock may have changed the journal, so read it again.
    let journal = Journal::read(&worker.state, id)?;
    // That worker may also have died before it synced its change, which a power cut would undo.
    worker.state.sync()?;
    let Some(journal) = journal else { return Ok(None) };
    Sockets::new(worker, id, &state.name).remove_dir();
    let mut side =
        Side { worker, journal, is_stored: true, link: None, performed: None, is_forced: false };

    // A source that has lost its worker must decide before it hears of the target's vote.
    let interrupted = advance(&mut side, HandoverInput::Interrupted);
    let result = match input {
        // An operator can also end a step that keeps failing.
        HandoverInput::Operator(resolution) => side.resolve(resolution),
        HandoverInput::Peer(_) if side.phase() != Some(MigrationPhase::Sending) => {
            advance(&mut side, input)
        }
        _ => interrupted,
    };

    if !side.is_stored {
        return Ok(None);
    }
    let problem = result.err().map(|error| error.message);
    Ok(Some(MigrationState { problem, ..side.journal.state }))
}

impl Side<'_> {
    /// Applies an operator's decision to keep or to discard this side's copy.
    fn resolve(&mut self, resolution: Resolution) -> Result<()> {
        self.is_forced = true;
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

        // If the deletion fails, a later worker repeats it. Only the journal can then keep that
        // worker from a volume that has no cleanup mark.
        self.journal.copied.clear();
        self.journal.write(&self.worker.state)?;
        for disk in kept_disks {
            self.worker.channel.report(format_args!("the volume {} is kept", disk.path()));
        }
        Ok(())
    }

    /// Checks that an operator may keep this copy, and repairs its definition or its records.
    fn prepare_to_keep(&self, phase: MigrationPhase) -> Result<()> {
        match phase {
            MigrationPhase::Deleting | MigrationPhase::Discarding => {
                let name = &self.journal.state.name;
                fail!(Refused, "the other node owns {name}, so this copy can only be discarded");
            }
            // The decision skips the action of these phases, which would have removed the marks.
            MigrationPhase::Aborting | MigrationPhase::Activating => {
                if let Some(spec) = self.read_spec()? {
                    match define(self.worker, &spec) {
                        Ok(()) => self.remove_marks(),
                        Err(error) => warn!(vm = %spec.id, %error, "cannot define the domain"),
                    }
                }
            }
            // The target may have taken over the records on a shared storage.
            MigrationPhase::Released => {
                self.record_ownership()?;
            }
            _ => {}
        }
        Ok(())
    }
}
