//! Carries out the handover on this host: stores its phases, and performs its actions.
//!
//! The state machine in `peerage_vm::migration` does no I/O. `Side` does that for it, on the source
//! and on the target alike.

use std::thread;
use std::time::{Duration, Instant};

use peerage_engines::{MigrationParameters, RunState};
use peerage_guest::vm::{
    HandoverInput, MigrationId, MigrationPhase, MigrationState, Resolution, VmError, VmErrorKind,
    VmEvent, VmId,
};
use peerage_vm::migration::{Action, Participant, advance};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::link::{Link, Message};
use crate::error::interrupted;
use crate::migration_journal::{self as journal, Journal, boot_id};
use crate::sockets::Sockets;
use crate::state::{LOCK_TIMEOUT, LockMode, Record};
use crate::state_files;
use crate::storage::cleanup_marks::CleanupMark;
use crate::storage::{dependents, spec_copies, volumes};
use crate::transaction::define;
use crate::worker::Worker;

/// How long a side waits for the other's next report, before it leaves the rest to the agents.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(120);

/// How long libvirt may take to end a migration job, and how often that is checked.
const JOB_END_TIMEOUT: Duration = Duration::from_secs(60);
const JOB_INTERVAL: Duration = Duration::from_millis(20);

/// How long to wait for a migration's lock, which a listing holds for a moment.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

/// This host's side of a migration. The caller holds the migration's lock.
pub(super) struct Side<'a> {
    worker: &'a Worker,
    pub(super) journal: Journal,
    /// Whether the journal is still on disk. It is removed when this side has finished.
    is_stored: bool,
    /// The other worker, while there is one.
    link: Option<&'a Link>,
    /// The arguments for libvirt's Confirm, once the source has performed the migration.
    pub(super) performed: Option<MigrationParameters>,
    /// Whether an operator has decided.
    is_forced: bool,
}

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

impl<'a> Side<'a> {
    /// Stores the first phase, which locks the VM.
    pub(super) fn begin(worker: &'a Worker, link: &'a Link, journal: Journal) -> Result<Self> {
        // A write that fails at its last sync leaves the journal in place.
        journal.write(&worker.state).map_err(interrupted)?;
        let state = &journal.state;
        info!(vm = %state.vm, migration = %state.id, phase = ?state.phase, "handover begun");
        worker.channel.send(&VmEvent::Phase(journal.state.clone()));
        Ok(Self {
            worker,
            journal,
            is_stored: true,
            link: Some(link),
            performed: None,
            is_forced: false,
        })
    }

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

    /// Marks this side's copies of the disks as its own to delete.
    pub(super) fn write_marks(&self, spec: &VmSpec) -> Result<()> {
        for disk in self.copied_disks(spec) {
            self.mark(spec, disk).write()?;
        }
        Ok(())
    }

    /// Removes the cleanup marks of the disks that this side keeps.
    fn remove_marks(&self) {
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
            if let Err(error) = self.mark(&spec, disk).remove() {
                warn!(vm = %self.vm(), %error, "cannot remove a cleanup mark");
            }
        }
    }

    /// Returns the disks of which each side has its own volume.
    fn copied_disks<'s>(&self, spec: &'s VmSpec) -> Vec<&'s Disk> {
        spec.disks.iter().filter(|disk| self.journal.copied.contains(&disk.index)).collect()
    }

    fn mark(&self, spec: &VmSpec, disk: &Disk) -> CleanupMark {
        CleanupMark::new(self.worker, &spec.id, disk, &self.journal.state.id)
    }

    pub(super) fn vm(&self) -> &VmId {
        &self.journal.state.vm
    }

    fn run_state(&self) -> Result<RunState> {
        self.worker.hypervisor.run_state(self.vm())
    }

    /// Reads the VM's committed spec, if this host has one.
    fn read_spec(&self) -> Result<Option<VmSpec>> {
        let Some(record) = self.worker.state.read(self.vm())? else { return Ok(None) };
        Ok(record.spec)
    }

    /// Sends a message to the other worker, if there is one.
    fn send_to_peer(&self, message: &Message) {
        if let Some(link) = self.link {
            link.send(message);
        }
    }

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

    /// Refuses to give up a copy that is running. Someone may have resumed it with virsh, and it
    /// then has data that the other copy lacks.
    fn check_not_running(&self) -> Result<()> {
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

    /// Ends libvirt's migration job on the source, and waits until it is gone.
    fn end_job(&mut self) -> Result<()> {
        let hypervisor = &self.worker.hypervisor;
        let id = &self.journal.state.vm;
        // libvirt ends a job between its phases when their connection closes.
        self.performed = None;
        hypervisor.disconnect();

        let deadline = Instant::now() + JOB_END_TIMEOUT;
        let mut last_error = None;
        while self.run_state()? != RunState::Off && hypervisor.job_statistics(id) != Ok(None) {
            if Instant::now() >= deadline {
                fail!(Failed, "libvirt has not ended the migration of {}", self.journal.state.name);
            }
            // A failed abort is repeated until the deadline.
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

    /// Lets the source's VM run again after an abort, as it did before the migration.
    fn restore(&mut self) -> Result<()> {
        self.end_job()?;

        let hypervisor = &self.worker.hypervisor;
        let id = self.vm();
        match self.run_state()? {
            RunState::PausedByMigration if self.journal.was_running => {
                hypervisor.migration().resume(id)?;
                // The target's QEMU has announced the MAC addresses when it had loaded the memory.
                // If this announcement fails, the switches relearn them when the guest next sends.
                if let Err(error) = hypervisor.migration().announce(id) {
                    warn!(vm = %id, %error, "cannot announce the MAC addresses");
                }
            }
            // The source has ended its QEMU when it released the VM.
            RunState::Off if self.is_forced && self.journal.was_running => self.start()?,
            // The host has rebooted, and the hook has refused to start the VM at boot.
            RunState::Off if self.journal.boot != boot_id() => {
                let starts_at_boot = hypervisor.state(id)?.is_some_and(|domain| domain.autostart);
                if starts_at_boot {
                    self.start()?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Starts a VM that has lost its memory. A failed start is only a warning. A disk that cannot
    /// be opened is an error, so that the action is retried once its storage is back.
    fn start(&self) -> Result<()> {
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
    fn stop(&mut self) -> Result<()> {
        let hypervisor = &self.worker.hypervisor;
        if let Some(parameters) = self.performed.take() {
            // If Confirm fails to end QEMU, it is destroyed below.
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

    /// Lets the target's paused QEMU run. If that fails, `activate` tries again.
    fn resume(&self) {
        if !self.journal.was_running {
            return;
        }
        match self.worker.hypervisor.migration().resume(self.vm()) {
            Ok(()) => self.send_to_peer(&Message::Resumed(Instant::now())),
            Err(error) => warn!(vm = %self.vm(), %error, "cannot resume the VM"),
        }
    }

    /// Makes this node the owner of the VM's files and of the records beside them.
    fn record_ownership(&self) -> Result<Option<VmSpec>> {
        let record = self.worker.state.read(self.vm())?;
        let Some(Record { spec: Some(spec), qemu_user, .. }) = record else { return Ok(None) };
        dependents::claim(&[&spec], &self.worker.context.node)?;

        // The VM is whole without these two updates, and a full storage must not keep it locked.
        let disks_updated = volumes::give_to_qemu(self.worker, &spec, qemu_user);
        let copies_updated = spec_copies::take_over(self.worker, &spec);
        if let Err(why) = disks_updated {
            self.worker.channel.warn_of_error(self.vm(), &why);
        }
        if let Err(why) = copies_updated {
            self.worker.channel.warn_of_error(self.vm(), &why);
        }
        Ok(Some(spec))
    }

    /// Records the target as the owner, and lets the VM run if it ran before the migration.
    fn activate(&self) -> Result<()> {
        if let Some(spec) = self.record_ownership()? {
            define(self.worker, &spec)?;
        }
        match self.run_state()? {
            RunState::PausedByMigration | RunState::PausedByUser if self.journal.was_running => {
                self.worker.hypervisor.migration().resume(self.vm())
            }
            RunState::Off if self.journal.was_running => self.start(),
            _ => Ok(()),
        }
    }

    /// Deletes this side's copy: its QEMU, its definition, its files, and last its record.
    fn delete(&mut self) -> Result<()> {
        // A target writes the record before anything else, and both sides remove it last.
        let Some(spec) = self.read_spec()? else { return Ok(()) };

        // libvirt ends an incoming QEMU that is between its phases when their connection closes.
        self.worker.hypervisor.disconnect();
        // That can race with `stop`, which therefore gets a second attempt.
        if let Err(error) = self.stop() {
            warn!(vm = %spec.id, %error, "cannot stop QEMU; trying again");
            self.stop()?;
        }
        let worker = self.worker;
        if worker.hypervisor.state(&spec.id)?.is_some() {
            worker.hypervisor.undefine(&spec.id)?;
        }

        match self.delete_files(&spec) {
            Ok(()) => {}
            Err(why) if self.is_forced => worker.channel.warn_of_error(self.vm(), &why),
            Err(why) => return Err(why),
        }

        let _lock = worker.state.lock(&spec.id, LockMode::Exclusive, LOCK_TIMEOUT)?;
        worker.state.remove(&spec.id)
    }

    /// Deletes this side's volumes, its records and marks on the storages, and the state files.
    fn delete_files(&self, spec: &VmSpec) -> Result<()> {
        let worker = self.worker;
        let Journal { shared, state, .. } = &self.journal;
        let is_shared = |storage: Option<&str>| storage.is_some_and(|id| shared.contains(id));

        // `remaining` gets the disks and the CD that the owner still uses on this host's storages.
        // The spec copies and claims for those must stay.
        let mut remaining = spec.clone();
        remaining.disks.retain(|disk| is_shared(disk.chain.volume.storage()));
        if let Some(cd) = &spec.cd
            && !is_shared(cd.dir.storage.as_deref())
        {
            remaining.cd = None;
        }

        for disk in self.copied_disks(spec) {
            remaining.disks.retain(|other| other.index != disk.index);
            if !self.mark(spec, disk).permits_deletion()? {
                // The copy was deleted before, or never created. A file there now is the owner's.
                remaining.disks.push(disk.clone());
                continue;
            }
            worker.channel.report(format_args!(
                "deleting the volume {} on {}",
                disk.path(),
                worker.context.node
            ));
            info!(vm = %spec.id, volume = disk.path(), "deleting a volume");
            worker.driver(&disk.chain.volume).remove()?;
        }

        if state.phase.is_of_source() {
            spec_copies::remove_stale(worker, spec, Some(&remaining))?;
            dependents::release(spec, Some(&remaining))?;
        } else {
            // The records on the storages are still the source's, so only empty directories go.
            for disk in &spec.disks {
                worker.driver(&disk.chain.volume).remove_empty_parent();
            }
        }

        for disk in self.copied_disks(spec) {
            self.mark(spec, disk).remove()?;
        }
        state_files::remove(worker, spec)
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
