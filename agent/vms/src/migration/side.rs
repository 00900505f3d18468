//! Carries out the handover on this host: stores its phases, and performs its actions.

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

use super::link::{Link, Message};
use crate::migration_journal::{self as journal, Journal, boot_id};
use crate::sockets::Sockets;
use crate::state::{LOCK_TIMEOUT, LockMode, Record};
use crate::state_files;
use crate::storage::cleanup_marks::CleanupMark;
use crate::storage::{chain, dependents, files, spec_copies, volumes};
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
            return Ok(Some(MigrationState { is_active: true, ..state }));
        }
        lock => lock?,
    };
    let Some(journal) = Journal::read(&worker.state, id)? else { return Ok(None) };
    Sockets::new(id, &state.name).remove_dir();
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
    let problem = result.err().map(|it| it.message);
    Ok(side.is_stored.then_some(MigrationState { problem, ..side.journal.state }))
}

impl<'a> Side<'a> {
    /// Stores the first phase, which locks the VM.
    pub(super) fn begin(worker: &'a Worker, link: &'a Link, journal: Journal) -> Result<Self> {
        journal.write(&worker.state)?;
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

    /// Advances by the other side's reports, until this side's record is gone. `on_message` gets the
    /// other messages.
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
                    if phase.is_none() || self.phase() != Some(MigrationPhase::Aborting) {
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
        self.marks(spec).try_for_each(|(_, mark)| mark.write())
    }

    /// A mark that remains only keeps a new disk from its path, and its error says what to do.
    fn remove_marks(&self) {
        if let Ok(Some((spec, _))) = self.record() {
            self.marks(&spec).for_each(|(_, mark)| drop(mark.remove()));
        }
    }

    fn marks<'s>(&'s self, spec: &'s VmSpec) -> impl Iterator<Item = (&'s Disk, CleanupMark)> {
        let copied = spec.disks.iter().filter(|it| self.journal.copied.contains(&it.index));
        copied.map(|it| (it, CleanupMark::new(&spec.id, it, &self.journal.state.id)))
    }

    fn vm(&self) -> &VmId {
        &self.journal.state.vm
    }

    fn run_state(&self) -> Result<RunState> {
        self.worker.libvirt.call(async |it| it.run_state(self.vm()).await)
    }

    fn record(&self) -> Result<Option<(VmSpec, (u32, u32))>> {
        Ok(self
            .worker
            .state
            .read(self.vm())?
            .and_then(|Record { spec, qemu_user, .. }| Some((spec?, qemu_user))))
    }

    fn resolve(&mut self, resolution: Resolution) -> Result<()> {
        use MigrationPhase::{Aborting, Activating, Deleting, Discarding, Ready, Released};
        let name = self.journal.state.name.clone();
        let phase = self.phase();
        self.is_forced = true;
        match (resolution, phase) {
            (_, None) => {}
            (Resolution::Discard, Some(Ready | Released | Deleting | Discarding)) => {
                self.check_not_running()?;
                self.remove_marks();
                let spec = self.record()?.map(|it| it.0);
                for disk in spec
                    .iter()
                    .flat_map(|it| &it.disks)
                    .filter(|it| self.journal.copied.contains(&it.index))
                {
                    self.worker.channel.report(format_args!("the volume {} is kept", disk.path()));
                }
                self.journal.copied.clear();
            }
            (Resolution::Discard, _) => fail!(
                Refused,
                "this node owns {name}: to give it up, remove it with `peerage guest remove --keep-disks`"
            ),
            (Resolution::Keep, Some(Deleting | Discarding)) => {
                fail!(Refused, "the other node owns {name}, so this copy can only be discarded")
            }
            (Resolution::Keep, Some(Aborting | Activating)) => {
                if self.record()?.is_some_and(|(spec, _)| define(self.worker, &spec).is_ok()) {
                    self.remove_marks();
                }
            }
            // The target may have taken over the records on a shared storage.
            (Resolution::Keep, Some(Released)) => self.record_ownership().map(drop)?,
            (Resolution::Keep, _) => {}
        }
        advance(self, HandoverInput::Operator(resolution))
    }

    /// Someone may have resumed a copy with virsh, which then has data that no other has.
    fn check_not_running(&self) -> Result<()> {
        if self.run_state()? == RunState::Running {
            fail!(
                Refused,
                "this node's copy of {} is running, so it is not deleted: save its data, and kill it",
                self.journal.state.name
            );
        }
        Ok(())
    }

    fn restore(&mut self) -> Result<()> {
        let libvirt = &self.worker.libvirt;
        let id = &self.journal.state.vm;
        // libvirt ends a job between its phases when their connection closes.
        self.performed = None;
        libvirt.disconnect();
        let deadline = Instant::now() + JOB_END_TIMEOUT;
        while self.run_state()? != RunState::Off
            && libvirt.call(async |it| it.job_statistics(id).await) != Ok(None)
        {
            if Instant::now() >= deadline {
                fail!(Failed, "libvirt has not ended the migration of {}", self.journal.state.name);
            }
            let _ = libvirt.call(async |it| it.abort_job(id).await);
            thread::sleep(JOB_INTERVAL);
        }
        match self.run_state()? {
            RunState::PausedByMigration if self.journal.was_running => {
                libvirt.call(async |it| it.resume(id).await)?;
                // The target's QEMU has announced the MAC addresses when it had loaded the memory.
                let _ = libvirt.call(async |it| it.announce(id).await);
            }
            // The source has ended its QEMU when it released the VM.
            RunState::Off if self.is_forced && self.journal.was_running => self.start()?,
            // The hook has refused to start it at boot.
            RunState::Off
                if self.journal.boot != boot_id()
                    && libvirt.state(id)?.is_some_and(|it| it.autostart) =>
            {
                self.start()?
            }
            _ => {}
        }
        Ok(())
    }

    /// Starts the VM. Only a storage that is not back yet is an error, and so worth another attempt.
    fn start(&self) -> Result<()> {
        for disk in self.record()?.iter().flat_map(|it| it.0.attached_disks()) {
            chain::open_verified(&disk.chain)?;
        }
        let name = &self.journal.state.name;
        match self.worker.libvirt.call(async |it| it.start(self.vm()).await) {
            Ok(()) => self
                .worker
                .channel
                .warn(format_args!("{name} has lost its memory, and was started from its disks")),
            Err(why) => self
                .worker
                .channel
                .warn(format_args!("{name} has lost its memory, and did not start: {why}")),
        }
        Ok(())
    }

    fn stop(&mut self) -> Result<()> {
        let libvirt = &self.worker.libvirt;
        if let Some(parameters) = self.performed.take() {
            let _ = libvirt.call(async |it| it.confirm_migration(&parameters).await);
        }
        if self.run_state()? != RunState::Off {
            self.check_not_running()?;
            libvirt.call(async |it| it.destroy(self.vm()).await)?;
        }
        Ok(())
    }

    fn resume(&self) {
        // The next action sees whether this has worked.
        if self.journal.was_running
            && self.worker.libvirt.call(async |it| it.resume(self.vm()).await).is_ok()
        {
            self.link.inspect(|link| link.send(&Message::Resumed(Instant::now())));
        }
    }

    /// Makes this node the owner of the VM's files and of the records beside them.
    fn record_ownership(&self) -> Result<Option<VmSpec>> {
        let Some((spec, qemu_user)) = self.record()? else { return Ok(None) };
        dependents::claim(&[&spec], &self.worker.context.node)?;
        let mut disks = spec.disks.iter().filter_map(|it| it.chain.volume.as_file());
        // The VM is whole without these, and a full storage must not keep it locked.
        let updates = [
            disks.try_for_each(|file| files::give_to_qemu(file, qemu_user, !spec.template)),
            spec_copies::take_over(self.worker, &spec),
        ];
        updates.into_iter().filter_map(Result::err).for_each(|why| self.worker.channel.warn(why));
        Ok(Some(spec))
    }

    fn activate(&self) -> Result<()> {
        self.record_ownership()?.iter().try_for_each(|spec| define(self.worker, spec))?;
        match self.run_state()? {
            RunState::PausedByMigration | RunState::PausedByUser if self.journal.was_running => {
                self.worker.libvirt.call(async |it| it.resume(self.vm()).await)
            }
            RunState::Off if self.journal.was_running => self.start(),
            _ => Ok(()),
        }
    }

    fn delete(&mut self) -> Result<()> {
        // A target writes the record before anything else, and both sides remove it last.
        let Some((spec, _)) = self.record()? else { return Ok(()) };
        // libvirt ends an incoming QEMU that is between its phases when their connection closes.
        self.worker.libvirt.disconnect();
        self.stop().or_else(|_| self.stop())?;
        let worker = self.worker;
        if worker.libvirt.state(&spec.id)?.is_some() {
            worker.libvirt.call(async |it| it.undefine(&spec.id).await)?;
        }
        let removed = self
            .delete_from_storages(&spec)
            .and_then(|()| state_files::remove(&worker.state, &spec));
        match removed {
            Err(why) if self.is_forced => worker.channel.warn(why),
            removed => removed?,
        }
        let _lock = worker.state.lock(&spec.id, LockMode::Exclusive, LOCK_TIMEOUT)?;
        worker.state.remove(&spec.id)
    }

    fn delete_from_storages(&self, spec: &VmSpec) -> Result<()> {
        let worker = self.worker;
        let Journal { shared, state, .. } = &self.journal;
        let is_shared = |storage: Option<&str>| storage.is_some_and(|it| shared.contains(it));
        let mut remaining = spec.clone();
        remaining.disks.retain(|it| is_shared(it.chain.volume.storage()));
        remaining.cd.take_if(|it| !is_shared(it.dir.storage.as_deref()));
        for (disk, mark) in self.marks(spec) {
            remaining.disks.retain(|it| it.index != disk.index);
            if !mark.permits_deletion()? {
                // It was deleted before, or never created. What is there now is the owner's.
                remaining.disks.push(disk.clone());
                continue;
            }
            worker.channel.report(format_args!(
                "deleting the volume {} on {}",
                disk.path(),
                worker.context.node
            ));
            volumes::remove(&disk.chain.volume)?;
        }
        if state.phase.is_of_source() {
            spec_copies::remove_stale(spec, Some(&remaining))?;
            dependents::release(spec, Some(&remaining))?;
        } else {
            // The records on the storages are still the source's.
            spec.disks
                .iter()
                .filter_map(|it| it.chain.volume.as_file())
                .for_each(files::remove_parent);
        }
        self.marks(spec).try_for_each(|(_, mark)| mark.remove())
    }
}

impl Participant for Side<'_> {
    type Error = VmError;

    fn phase(&self) -> Option<MigrationPhase> {
        self.is_stored.then_some(self.journal.state.phase)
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
            // The new phase may be on disk all the same, so only a worker that reads it may go on.
            channel.send(&VmEvent::Done(Err(VmErrorKind::Interrupted.error(why))));
            std::process::exit(0);
        }
        (self.journal, self.is_stored) = (next, phase.is_some());
        self.link.inspect(|link| link.send(&Message::Report(phase)));
        channel.send(&match phase {
            Some(_) => VmEvent::Phase(self.journal.state.clone()),
            None => VmEvent::Settled(self.journal.state.id.clone()),
        });
        Ok(())
    }

    fn perform(&mut self, action: Action) -> Result<()> {
        match action {
            Action::Restore => self.restore().map(|()| self.remove_marks()),
            Action::Stop => self.stop(),
            Action::Resume => {
                self.resume();
                Ok(())
            }
            Action::Activate => self.activate().map(|()| self.remove_marks()),
            Action::Delete => self.delete(),
        }
    }
}
