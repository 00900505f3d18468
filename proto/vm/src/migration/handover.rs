//! The handover of a VM: a two-phase commit whose coordinator is the source.
//!
//! The target votes by storing `Ready`. The source then stores `Released`, or at any time before
//! that `Aborting`. No input is a timeout, so a target that has voted waits for as long as it
//! takes. Each side keeps its record until the other's report shows that it is no longer needed, so
//! a missing record never has to be interpreted as a decision.
//!
//! Every action is idempotent, since a crash can fall between it and the next phase.

use peerage_guest::vm::MigrationPhase::{
    self, Aborted, Aborting, Activating, Committed, Deleting, Discarding, Ready, Receiving,
    Released, Sending,
};
use peerage_guest::vm::{HandoverInput, Resolution};

/// What a side does to its copy of the VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Lets the source's VM run again, as it did before the migration.
    Restore,
    /// Ends the source's QEMU, and keeps its definition and its disks.
    Stop,
    /// Lets the target's paused QEMU run.
    Resume,
    /// Records the target as the owner, and starts the VM if its memory was lost.
    Activate,
    /// Ends this side's QEMU, and deletes its definition and the disks that only it has.
    Delete,
}

/// One side of a migration.
pub trait Participant {
    /// Why an action or a write has failed.
    type Error;

    /// Returns the stored phase, or `None` if there is no record.
    fn phase(&self) -> Option<MigrationPhase>;

    /// Stores the phase durably, or deletes the record. Only then may the other side learn of it.
    fn store(&mut self, phase: Option<MigrationPhase>) -> Result<(), Self::Error>;

    /// Carries out an action.
    fn perform(&mut self, action: Action) -> Result<(), Self::Error>;
}

/// Takes a side as far as `input` allows.
///
/// # Errors
/// An action or a write has failed. The stored phase is then still valid, and the call can be
/// repeated.
pub fn advance<P: Participant>(side: &mut P, mut input: HandoverInput) -> Result<(), P::Error> {
    while let Some(phase) = side.phase() {
        let (action, next) = transition(phase, input);
        if let Some(action) = action {
            side.perform(action)?;
        }
        if next == Some(phase) {
            break;
        }
        side.store(next)?;
        // An operator decides one step. The record then stays, in case the other node returns.
        if matches!(input, HandoverInput::Operator(_)) {
            input = HandoverInput::Interrupted;
        }
    }
    Ok(())
}

/// Returns the action to take in a phase, and the phase to store after the action. The same phase
/// means that the side waits, and `None` that it deletes its record.
fn transition(
    phase: MigrationPhase,
    input: HandoverInput,
) -> (Option<Action>, Option<MigrationPhase>) {
    use HandoverInput::{Operator, Peer, Transferred};
    use Resolution::{Discard, Keep};
    match (phase, input) {
        // The source.
        (Sending, Peer(Some(Receiving))) => (None, Some(Sending)),
        (Sending, Peer(Some(Ready))) => (None, Some(Released)),
        (Sending, _) | (Released, Operator(Keep)) => (None, Some(Aborting)),
        // An operator gives up on an action that keeps failing.
        (Aborting, Operator(Keep)) => (None, Some(Aborted)),
        (Aborting, _) => (Some(Action::Restore), Some(Aborted)),
        (Released, Peer(Some(Committed)) | Operator(Discard)) => (None, Some(Deleting)),
        (Released, _) => (Some(Action::Stop), Some(Released)),

        // The target.
        (Receiving, Peer(Some(Sending))) => (None, Some(Receiving)),
        (Receiving, Transferred) => (None, Some(Ready)),
        (Receiving, _) | (Ready, Peer(Some(Aborting | Aborted)) | Operator(Discard)) => {
            (None, Some(Discarding))
        }
        // The source's decision is durable, so the VM need not wait for a write here.
        (Ready, Peer(Some(Released)) | Operator(Keep)) => (Some(Action::Resume), Some(Activating)),
        // An operator gives up on an activation that keeps failing.
        (Activating, Operator(Keep)) => (None, Some(Committed)),
        (Activating, _) => (Some(Action::Activate), Some(Committed)),

        // Either side.
        (Deleting | Discarding, _) => (Some(Action::Delete), None),
        (Aborted | Committed, Peer(None) | Operator(Keep)) => (None, None),
        (Ready | Aborted | Committed, _) => (None, Some(phase)),
    }
}
