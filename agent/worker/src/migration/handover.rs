//! Runs the handover on this host: the two-phase commit that decides which side owns the VM.
//!
//! `peerage_vm::migration::advance` is the state machine, and does no I/O. It calls the
//! `Participant` methods here to store each phase and to perform each action, on both sides.
//!
//! A `Side` is this host's part in a migration, as source or as target. It stores its phase in a
//! file, the journal, and then sends it to the other side in a *report*.

use std::time::Duration;

use peerage_guest::vm::{HandoverInput, MigrationPhase, VmError, VmEvent};
use peerage_vm::Result;
use peerage_vm::migration::{Action, Participant, advance};
use tracing::{info, warn};

use super::link::{Link, Message};
use super::side::Side;
use crate::error::interrupted;

/// How long a worker waits for the other side's next report. It then exits, and the agents of the
/// two hosts finish the handover with new workers.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(120);

impl Side<'_> {
    /// Passes each report of the other side to the state machine, until this side has finished and
    /// removed its journal. Messages that are not reports go to `on_other_message`.
    pub(super) fn finish_handover(
        &mut self,
        link: &Link,
        mut on_other_message: impl FnMut(Message),
    ) -> Result<()> {
        while self.has_journal {
            match link.receive_within(REPORT_TIMEOUT)? {
                Message::Report(peer_phase) => self.on_report(peer_phase)?,
                message => on_other_message(message),
            }
        }
        Ok(())
    }

    /// Passes the other side's phase to the state machine. `None` means that the other side has
    /// finished, and will send no more reports.
    fn on_report(&mut self, peer_phase: Option<MigrationPhase>) -> Result<()> {
        let result = advance(self, HandoverInput::Peer(peer_phase));
        // The target's QEMU can hold the lock on a shared disk until it is discarded. So a source
        // that fails to restore its VM tries again at the next report.
        let can_retry = peer_phase.is_some() && self.phase() == Some(MigrationPhase::Aborting);
        match result {
            Err(_) if can_retry => Ok(()),
            result => result,
        }
    }

    /// Writes a phase to the journal durably, or removes the journal for `None`.
    fn update_journal(&mut self, phase: Option<MigrationPhase>) -> Result<()> {
        match phase {
            Some(phase) => {
                let mut updated = self.journal.clone();
                updated.state.phase = phase;
                updated.write(&self.worker.state)?;
                self.journal = updated;
            }
            None => self.journal.remove(&self.worker.state)?,
        }
        self.has_journal = phase.is_some();
        Ok(())
    }

    /// Ends this worker after a failed update of the journal. The disk may have the old phase or
    /// the new one, so no further action is safe. The agent starts a new worker, which reads it.
    fn exit_for_recovery(&self, why: VmError) -> ! {
        warn!(vm = %self.vm(), error = %why, "cannot store the phase of the handover");
        self.worker.channel.send(&VmEvent::Done(Err(interrupted(why))));
        std::process::exit(0)
    }

    /// Sends the current phase to the other side, and then to this host's agent.
    fn report_phase(&self) {
        self.send_to_peer(&Message::Report(self.phase()));
        let event = if self.has_journal {
            VmEvent::Phase(self.journal.state.clone())
        } else {
            VmEvent::Settled(self.journal.state.id.clone())
        };
        self.worker.channel.send(&event);
    }
}

impl Participant for Side<'_> {
    type Error = VmError;

    fn phase(&self) -> Option<MigrationPhase> {
        if self.has_journal { Some(self.journal.state.phase) } else { None }
    }

    /// Stores and reports a phase. `None` removes the journal. Exits the process if that fails.
    fn store(&mut self, phase: Option<MigrationPhase>) -> Result<()> {
        if let Err(why) = self.update_journal(phase) {
            self.exit_for_recovery(why);
        }
        // The other side may learn of the phase only now that it is durable.
        self.report_phase();

        // Logging can block, and the guest may be paused until the other side has the report.
        match phase {
            Some(phase) => info!(vm = %self.vm(), ?phase, "handover advanced"),
            None => info!(vm = %self.vm(), "handover ended"),
        }
        Ok(())
    }

    fn perform(&mut self, action: Action) -> Result<()> {
        let result = self.actions.carry_out(self, action);
        if let Err(error) = &result {
            warn!(vm = %self.vm(), ?action, %error, "an action of the handover failed");
        }
        result
    }
}
