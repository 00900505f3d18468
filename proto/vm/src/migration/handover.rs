//! The handover of a VM: a two-phase commit whose coordinator is the source.
//!
//! The target votes by storing `Ready` once it has the whole VM. The source then commits by storing
//! `Released`. Until it has done so, it can abort by storing `Aborting`. There are no timeouts, so
//! a target that has voted waits until it learns the decision. The side that gets the VM keeps its
//! record until the other has finished, so a missing record never has to be read as a decision.
//!
//! Every action is idempotent, since a crash can fall between it and the next phase.
//!
//! The worker on each node calls [`advance`]. Its *record* is the stored phase, which goes through:
//!
//! | side | the VM moves | the VM stays |
//! | --- | --- | --- |
//! | source | Sending, Released, Deleting | Sending, Aborting, Aborted |
//! | target | Receiving, Ready, Activating, Committed | Receiving, possibly Ready, Discarding |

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
        let Step { action, next } = transition(phase, input);
        if let Some(action) = action {
            side.perform(action)?;
        }
        if next == Some(phase) {
            break;
        }
        side.store(next)?;
        // An operator's decision applies to one step only. A repeated `Keep` would skip the next
        // action and delete the record, which the other node needs if it returns. `Interrupted`
        // takes only the steps that need no input.
        if matches!(input, HandoverInput::Operator(_)) {
            input = HandoverInput::Interrupted;
        }
    }
    Ok(())
}

/// One transition of a side: an action, and then a change of its record.
struct Step {
    action: Option<Action>,
    /// The phase after the action. `None` deletes the record.
    next: Option<MigrationPhase>,
}

impl Step {
    fn enter(phase: MigrationPhase) -> Self {
        Self { action: None, next: Some(phase) }
    }

    /// Stays in the current phase until the next input.
    fn wait_in(current: MigrationPhase) -> Self {
        Self::enter(current)
    }

    /// Deletes the record, which ends the migration on this side.
    fn finish() -> Self {
        Self { action: None, next: None }
    }

    fn perform_then_enter(action: Action, phase: MigrationPhase) -> Self {
        Self { action: Some(action), next: Some(phase) }
    }

    fn perform_then_wait_in(action: Action, current: MigrationPhase) -> Self {
        Self::perform_then_enter(action, current)
    }

    fn perform_then_finish(action: Action) -> Self {
        Self { action: Some(action), next: None }
    }
}

/// Returns what a side does in a phase. `Peer` has the phase that the other side reports, or `None`
/// if that side has no record. `Operator` is a person's decision about this side's copy of the VM,
/// made when the other node is gone.
fn transition(phase: MigrationPhase, input: HandoverInput) -> Step {
    use HandoverInput::{Operator, Peer, Transferred};
    use Resolution::{Discard, Keep};
    match (phase, input) {
        // The source.
        (Sending, Peer(Some(Receiving))) => Step::wait_in(Sending),
        (Sending, Peer(Some(Ready))) => Step::enter(Released),
        (Sending, _) | (Released, Operator(Keep)) => Step::enter(Aborting),
        // An operator gives up on an action that keeps failing.
        (Aborting, Operator(Keep)) => Step::enter(Aborted),
        (Aborting, _) => Step::perform_then_enter(Action::Restore, Aborted),
        (Released, Peer(Some(Committed)) | Operator(Discard)) => Step::enter(Deleting),
        (Released, _) => Step::perform_then_wait_in(Action::Stop, Released),

        // The target.
        (Receiving, Peer(Some(Sending))) => Step::wait_in(Receiving),
        (Receiving, Transferred) => Step::enter(Ready),
        (Receiving, _) | (Ready, Peer(Some(Aborting | Aborted)) | Operator(Discard)) => {
            Step::enter(Discarding)
        }
        // The VM resumes before the new phase is stored, to shorten its downtime. That is safe
        // because the source has already stored its decision.
        (Ready, Peer(Some(Released)) | Operator(Keep)) => {
            Step::perform_then_enter(Action::Resume, Activating)
        }
        // An operator gives up on an activation that keeps failing.
        (Activating, Operator(Keep)) => Step::enter(Committed),
        (Activating, _) => Step::perform_then_enter(Action::Activate, Committed),

        // Either side.
        (Deleting | Discarding, _) => Step::perform_then_finish(Action::Delete),
        (Aborted | Committed, Peer(None) | Operator(Keep)) => Step::finish(),
        (Ready | Aborted | Committed, _) => Step::wait_in(phase),
    }
}
