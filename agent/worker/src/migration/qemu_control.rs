//! The actions of a migration's handover that stop the VM or let it run, through libvirt.
//!
//! After a commit, the source calls `stop_qemu`, and the target calls `try_resume_vm` and then
//! `activate_vm`. After an abort, the source calls `restore_vm`.
//!
//! A `Side` is this host's part in the migration, and its journal is the state that it has stored.
//! After a crash, a new process reads the journal and repeats the action.

use std::thread;
use std::time::{Duration, Instant};

use peerage_engines::RunState;
use peerage_vm::{Result, fail};
use tracing::warn;

use super::link::Message;
use super::side::Side;
use crate::records::staged_snapshots::record_staged;
use crate::running::hotplug::watch_restored_copies;
use crate::state::migration_journal::boot_id;
use crate::storage::volumes;
use crate::transaction::define;

/// How long libvirt may take to end a migration job, and how often that is checked.
const JOB_END_TIMEOUT: Duration = Duration::from_secs(60);
const JOB_INTERVAL: Duration = Duration::from_millis(20);

impl Side<'_> {
    /// Refuses to give up a copy that is running. Someone may have resumed it with virsh, and it
    /// then has data that the other copy lacks.
    pub(super) fn check_not_running(&self) -> Result<()> {
        if self.run_state()? == RunState::Running {
            fail!(
                Refused,
                "this node's copy of {} is running, so it is not deleted: save its data, and kill \
                 it",
                self.journal.state.name
            );
        }
        Ok(())
    }

    /// Ends libvirt's migration job on the source, and waits until it is gone.
    fn end_job(&mut self) -> Result<()> {
        let hypervisor = &self.worker.hypervisor;
        let id = &self.journal.state.vm;
        // An aborted migration must not be confirmed, because that would end the source's QEMU.
        self.confirm_parameters = None;
        // If the job is waiting for its next phase, closing our connection makes libvirt end it.
        hypervisor.disconnect();

        let deadline = Instant::now() + JOB_END_TIMEOUT;
        let mut last_error = None;
        while self.may_have_job()? {
            if Instant::now() >= deadline {
                fail!(Failed, "libvirt has not ended the migration of {}", self.journal.state.name);
            }
            // A failed abort is repeated until the deadline, but logged only if its error is new.
            if let Err(error) = hypervisor.abort_job(id)
                && last_error.as_ref() != Some(&error)
            {
                warn!(vm = %id, %error, "cannot abort the migration job");
                last_error = Some(error);
            }
            thread::sleep(JOB_INTERVAL);
        }
        Ok(())
    }

    /// Returns `false` once the VM is off, or libvirt says that it has no job.
    fn may_have_job(&self) -> Result<bool> {
        if self.run_state()? == RunState::Off {
            return Ok(false);
        }
        Ok(self.worker.hypervisor.job_statistics(self.vm()) != Ok(None))
    }

    /// Lets the source's VM run again after an abort, as it did before the migration.
    pub(super) fn restore_vm(&mut self) -> Result<()> {
        self.end_job()?;

        let hypervisor = &self.worker.hypervisor;
        let id = self.vm();
        match self.run_state()? {
            RunState::PausedByMigration if self.journal.was_running => {
                self.check_not_taken_over()?;
                self.require_lease()?;
                hypervisor.migration().resume(id)?;
                // The target's QEMU may already have announced the VM's MAC addresses, so point the
                // switches back here. If that fails, they relearn them from the guest's traffic.
                if let Err(error) = hypervisor.migration().announce(id) {
                    warn!(vm = %id, %error, "cannot announce the MAC addresses");
                }
            }
            // The source had already committed and ended its QEMU, but an operator keeps the VM.
            RunState::Off if self.is_decided_by_operator && self.journal.was_running => {
                self.start_from_disks()?
            }
            // The host has rebooted, and the unfinished migration has blocked the VM's autostart.
            RunState::Off if self.journal.boot != boot_id() => {
                let starts_at_boot = hypervisor.state(id)?.is_some_and(|domain| domain.autostart);
                if starts_at_boot {
                    self.start_from_disks()?;
                }
            }
            _ => {}
        }
        record_staged(self.worker, id)
    }

    /// Starts a VM that has lost its memory. A failed start is only a warning. A disk that cannot
    /// be opened is an error, so that the action is retried once its storage is back.
    fn start_from_disks(&self) -> Result<()> {
        if let Some(spec) = self.read_spec()? {
            for disk in spec.attached_disks() {
                volumes::open(self.worker, &disk.chain)?;
            }
        }

        let name = &self.journal.state.name;
        let channel = &self.worker.channel;
        match self.worker.hypervisor.start(self.vm()) {
            Ok(()) => {
                channel.warn(format_args!(
                    "{name} has lost its memory, and was started from its disks"
                ));
            }
            Err(why) => {
                warn!(vm = %self.vm(), error = %why, "cannot start the VM");
                channel.warn(format_args!("{name} has lost its memory, and did not start: {why}"));
            }
        }
        Ok(())
    }

    /// Ends this side's QEMU. Fails if its guest is running.
    pub(super) fn stop_qemu(&mut self) -> Result<()> {
        let hypervisor = &self.worker.hypervisor;
        if let Some(parameters) = self.confirm_parameters.take() {
            // Confirm is libvirt's last step of a live migration, and ends the source's QEMU. If it
            // fails, QEMU is killed below.
            if let Err(error) = hypervisor.migration().confirm_migration(&parameters) {
                warn!(vm = %self.vm(), %error, "cannot confirm the migration");
            }
        }
        if self.run_state()? != RunState::Off {
            self.check_not_running()?;
            hypervisor.destroy(self.vm())?;
        }
        Ok(())
    }

    /// Lets the target's paused QEMU run. If that fails, `activate_vm` tries again.
    pub(super) fn try_resume_vm(&self) {
        if !self.journal.was_running {
            return;
        }
        if let Err(error) = self.check_not_taken_over().and_then(|()| self.require_lease()) {
            warn!(vm = %self.vm(), %error, "cannot resume the VM");
            return;
        }
        match self.worker.hypervisor.migration().resume(self.vm()) {
            Ok(()) => self.send_to_peer(&Message::Resumed(Instant::now())),
            Err(error) => warn!(vm = %self.vm(), %error, "cannot resume the VM"),
        }
    }

    /// Records the target as the owner, and lets the VM run if it ran before the migration.
    pub(super) fn activate_vm(&self) -> Result<()> {
        self.require_lease()?;
        if let Some(spec) = self.record_ownership()? {
            define(self.worker, &spec)?;
            // The migration is committed, and a failure here would leave the guest paused.
            if let Err(error) = watch_restored_copies(self.worker, &spec) {
                warn!(vm = %self.vm(), %error, "a reboot will keep the VM's restored disk");
            }
        }
        match self.run_state()? {
            RunState::PausedByMigration | RunState::PausedByUser if self.journal.was_running => {
                self.worker.hypervisor.migration().resume(self.vm())
            }
            RunState::Off if self.journal.was_running => self.start_from_disks(),
            _ => Ok(()),
        }
    }

    fn run_state(&self) -> Result<RunState> {
        self.worker.hypervisor.run_state(self.vm())
    }
}
