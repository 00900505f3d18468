//! Runs the handover on this host: the two-phase commit that decides which side owns the VM.
//!
//! `peerage_vm::migration::advance` is the state machine, and does no I/O. It calls the
//! `Participant` methods here to store each phase and to perform each action, on both sides.

use std::time::Duration;

use peerage_guest::vm::{HandoverInput, MigrationPhase, VmError, VmErrorKind, VmEvent};
use peerage_vm::Result;
use peerage_vm::migration::{Action, Participant, advance};
use tracing::{info, warn};

use super::link::{Link, Message};
use super::side::Side;

/// How long a side waits for the other's next report, before it leaves the rest to the agents.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(120);

impl Side<'_> {
    /// Advances by the other side's reports, until this side's journal is gone. `on_message` gets
    /// the other messages.
    pub(super) fn follow_reports(
        &mut self,
        link: &Link,
        mut on_message: impl FnMut(Message),
    ) -> Result<()> {
        while self.is_stored {
            match link.receive_within(REPORT_TIMEOUT)? {
                Message::Report(phase) => {
                    let result = advance(self, HandoverInput::Peer(phase));
                    // The target's QEMU can hold the lock on a shared disk until it is discarded.
                    // So a source that fails to restore its VM tries again at the next report.
                    let can_retry =
                        phase.is_some() && self.phase() == Some(MigrationPhase::Aborting);
                    if !can_retry {
                        result?;
                    }
                }
                message => on_message(message),
            }
        }
        Ok(())
    }

    fn carry_out(&mut self, action: Action) -> Result<()> {
        match action {
            Action::Restore => {
                self.restore()?;
                self.remove_marks();
            }
            Action::Stop => self.stop()?,
            Action::Resume => self.resume(),
            Action::Activate => {
                self.activate()?;
                self.remove_marks();
            }
            Action::Delete => self.delete()?,
        }
        Ok(())
    }
}

impl Participant for Side<'_> {
    type Error = VmError;

    fn phase(&self) -> Option<MigrationPhase> {
        if self.is_stored { Some(self.journal.state.phase) } else { None }
    }

    fn store(&mut self, phase: Option<MigrationPhase>) -> Result<()> {
        let state = &self.worker.state;
        let channel = &self.worker.channel;
        let mut next = self.journal.clone();
        let stored = match phase {
            Some(phase) => {
                next.state.phase = phase;
                next.write(state)
            }
            None => next.remove(state),
        };
        if let Err(why) = stored {
            warn!(vm = %self.vm(), error = %why, "cannot store the phase of the handover");
            // The new phase may be on disk all the same, so only a worker that reads it may go on.
            channel.send(&VmEvent::Done(Err(VmErrorKind::Interrupted.error(why))));
            std::process::exit(0);
        }
        self.journal = next;
        self.is_stored = phase.is_some();

        // The other side may learn of the phase only now that it is durable.
        self.send_to_peer(&Message::Report(phase));
        let event = if self.is_stored {
            VmEvent::Phase(self.journal.state.clone())
        } else {
            VmEvent::Settled(self.journal.state.id.clone())
        };
        channel.send(&event);

        // Logging can block, and the guest may be paused until the other side has the report.
        match phase {
            Some(phase) => info!(vm = %self.vm(), ?phase, "handover advanced"),
            None => info!(vm = %self.vm(), "handover ended"),
        }
        Ok(())
    }

    fn perform(&mut self, action: Action) -> Result<()> {
        let result = self.carry_out(action);
        if let Err(error) = &result {
            warn!(vm = %self.vm(), ?action, %error, "an action of the handover failed");
        }
        result
    }
}
