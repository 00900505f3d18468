//! The target's part of a migration: it checks the VM, receives it, votes, and obeys the source.

use std::collections::BTreeSet;
use std::os::fd::AsFd as _;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use peerage_engines::{MigrationParameters, RunState};
use peerage_guest::vm::{
    CheckKind, DataChannel, HandoverInput, MigrationChecks, MigrationPhase, MigrationState,
    VmError, VmErrorKind, VmEvent,
};
use peerage_vm::migration::{
    Arrival, ArrivalHost as _, Offer, advance, plan_arrival, sanitize_cookie,
};
use peerage_vm::plan::Fill;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};

use super::link::{Link, Message};
use super::side::Side;
use super::source::idle_disks;
use super::target_host::TargetHost;
use crate::error::AtPath as _;
use crate::hook_script;
use crate::migration_journal::{self as journal, Journal, boot_id};
use crate::operations::create::{NAMES_TIMEOUT, check_room};
use crate::sockets::Sockets;
use crate::state::{FORMAT, LOCK_TIMEOUT, LockMode, Record};
use crate::state_files::{self, StateFiles};
use crate::storage::qemu_img::QemuImg;
use crate::storage::{chain, volumes};
use crate::transaction::define;
use crate::worker::Worker;

/// Takes the target's part in a migration from the node `peer`.
pub(crate) fn receive(
    worker: &Worker,
    peer: &str,
    frames: Receiver<Vec<u8>>,
) -> Result<MigrationChecks> {
    let _worker_lock = journal::lock_as_worker(&worker.state)?;
    let sockets = Arc::new(OnceLock::<Sockets>::new());
    let channel = worker.channel.clone();
    let listening = sockets.clone();
    let link = Link::start(&worker.channel, frames, move |kind| {
        match listening.get().and_then(|it| it.connect(kind)) {
            Some(stream) => channel.send_socket(&VmEvent::Stream(kind), stream.as_fd()),
            None => channel.send(&VmEvent::Stream(kind)),
        }
    });
    let offer = match link.receive()? {
        Message::Offer(offer) => *offer,
        message => return Err(message.into_error()),
    };
    let host = TargetHost::new(worker, &offer)?;
    let mut arrival = plan_arrival(&host, &offer);
    arrival.checks.checks.extend(
        check_vacancy(worker, &arrival.spec).err().map(|why| CheckKind::State.failed_with(&why)),
    );
    let disks = offer.spec.disks.iter().filter_map(|it| it.chain.volume.storage());
    let storages = disks.chain(offer.spec.cd.iter().filter_map(|it| it.dir.storage.as_deref()));
    let shared = BTreeSet::from_iter(storages.filter(|it| host.sees_probe(it)).map(str::to_owned));
    let checks = arrival.checks.clone();
    let copied = arrival.copied.clone();
    link.send(&Message::Answer {
        checks: checks.clone(),
        copied: copied.clone(),
        shared: shared.clone(),
    });
    let files = match link.receive()? {
        Message::Start(files) if checks.failure().is_none() && !worker.context.is_dry_run => files,
        Message::Decline => return Ok(checks),
        message => return Err(message.into_error()),
    };

    hook_script::install(&worker.state)?;
    let spec = &arrival.spec;
    let qemu_user = host.qemu_user();
    let _lock = journal::lock(&worker.state, &offer.id, Duration::ZERO)?;
    let names = worker.state.lock("names", LockMode::Exclusive, NAMES_TIMEOUT)?;
    let vm_lock = worker.state.lock(&spec.id, LockMode::Exclusive, LOCK_TIMEOUT)?;
    check_vacancy(worker, spec)?;
    if Journal::read(&worker.state, &offer.id)?.is_some() {
        fail!(Refused, "the other node has reused the ID of a migration");
    }
    let state = MigrationState {
        id: offer.id.clone(),
        vm: spec.id.clone(),
        name: spec.name.clone(),
        peer: peer.to_owned(),
        phase: MigrationPhase::Receiving,
        is_active: false,
        problem: None,
    };
    let was_running = offer.running.is_some() && !offer.is_paused;
    let journal = Journal { format: FORMAT, state, copied, shared, was_running, boot: boot_id() };
    let mut side = Side::begin(worker, &link, journal)?;
    let recorded = worker.state.write(
        &spec.id,
        &Record { format: FORMAT, qemu_user, spec: Some(spec.clone()), other: None },
    );
    drop((names, vm_lock));

    let sockets = sockets.get_or_init(|| Sockets::new(&offer.id, &spec.name));
    let mut receiver = Transfer {
        worker,
        link: &link,
        offer: &offer,
        arrival,
        sockets,
        qemu_user,
        prepared: None,
    };
    let received = recorded
        .and_then(|()| side.write_marks(&receiver.arrival.spec))
        .and_then(|()| receiver.run(&files));
    receiver.end_qemu();
    sockets.remove_dir();
    if let Err(cause) = received {
        if cause.kind != VmErrorKind::Cancelled {
            link.send(&Message::Failed(cause.clone()));
        }
        advance(&mut side, HandoverInput::Interrupted)?;
        return Err(cause);
    }
    advance(&mut side, HandoverInput::Transferred)?;
    side.follow_reports(&link, drop).map(|()| checks)
}

/// Checks that this host has nothing of the VM, nor another one of its name.
fn check_vacancy(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let domains = worker.libvirt.call(async |it| it.list().await)?;
    let name = &spec.name;
    if domains.iter().any(|(id, _)| *id == spec.id)
        || worker.state.read(&spec.id)?.is_some()
        || journal::find_lock(&worker.state, &spec.id)?.is_some()
    {
        fail!(
            Exists,
            "the target already has a VM with the UUID of {name}: see `peerage guest migration list`"
        );
    }
    if let Some(path) = state_files::find_existing(&worker.state, spec) {
        fail!(
            Exists,
            "the target already has {path}, which the migration would replace: move it away"
        );
    }
    if domains.iter().any(|(_, it)| it.eq_ignore_ascii_case(name)) {
        fail!(
            Exists,
            "{} already has another VM named {name}: remove one of them, or choose another node",
            worker.context.node
        );
    }
    check_room(worker, name, &domains)
}

struct Transfer<'a> {
    worker: &'a Worker,
    link: &'a Link,
    offer: &'a Offer,
    arrival: Arrival,
    sockets: &'a Sockets,
    qemu_user: (u32, u32),
    /// The arguments for libvirt's Finish, while its QEMU waits for that.
    prepared: Option<MigrationParameters>,
}

impl Transfer<'_> {
    /// Returns once all of the VM is on this host's disks.
    fn run(&mut self, files: &StateFiles) -> Result<()> {
        let worker = self.worker;
        let link = self.link;
        self.create_vm(files)?;
        link.send(&Message::Report(Some(MigrationPhase::Receiving)));
        let Arrival { spec, running, copied, .. } = &self.arrival;
        self.sockets.create_dir()?;
        for disk in idle_disks(spec, running.as_ref(), copied) {
            link.send(&Message::Listening);
            let layers = chain::open_verified(&disk.chain)?;
            let socket = self.sockets.path(DataChannel::Copy);
            QemuImg::new(&worker.channel, &disk.path())?.receive(
                &layers,
                &socket,
                &disk.name(),
                disk.is_direct,
            )?;
            layers[0].file.sync_all().at(disk.path())?;
        }
        if let Some(running) = running {
            let cookie = sanitize_cookie(&self.expect_cookie()?, spec, &self.offer.id)?;
            let parameters =
                self.sockets.parameters(&worker.state, running, |index| copied.contains(&index));
            self.sockets.give_to_qemu(self.qemu_user)?;
            link.send(&Message::Cookie(
                worker.libvirt.call(async |it| it.prepare_migration(&parameters, &cookie).await)?,
            ));
            self.prepared = Some(parameters);
        }
        let mirrored =
            running.iter().flat_map(VmSpec::attached_disks).filter(|it| copied.contains(&it.index));
        let mirrored: Vec<_> =
            mirrored.map(|it| chain::open_verified(&it.chain)).collect::<Result<_>>()?;
        let (cookie, files) = match link.receive()? {
            Message::Complete { cookie, files } if cookie.is_some() == running.is_some() => {
                (cookie, files)
            }
            message => return Err(stopped_by(message)),
        };
        if let Some((parameters, cookie)) = self.prepared.take().zip(cookie) {
            let cookie = sanitize_cookie(&cookie, spec, &self.offer.id)?;
            worker
                .libvirt
                .call(async |it| it.finish_migration(&parameters, Some(&cookie)).await)?;
        }
        // The source's QEMU has flushed each mirror before it closed it.
        mirrored.iter().flatten().try_for_each(|layer| layer.file.sync_all().at(&layer.path))?;
        files.write(&worker.state, spec)
    }

    fn expect_cookie(&self) -> Result<String> {
        match self.link.receive()? {
            Message::Cookie(cookie) => Ok(cookie),
            message => Err(stopped_by(message)),
        }
    }

    /// Creates the volumes and the files, and defines the domain. libvirt would delete the TPM's
    /// state if the QEMU of a transient domain ended.
    fn create_vm(&mut self, files: &StateFiles) -> Result<()> {
        let worker = self.worker;
        let Arrival { spec, running, copied, .. } = &mut self.arrival;
        worker.libvirt.disconnect();
        for disk in spec.disks.iter_mut().filter(|it| copied.contains(&it.index)) {
            volumes::create(worker, disk, &Fill::Empty, self.qemu_user)?;
        }
        for (open, disk) in running.iter_mut().flat_map(|it| &mut it.disks).zip(&spec.disks) {
            open.is_direct = disk.is_direct;
        }
        let record = Record {
            format: FORMAT,
            qemu_user: self.qemu_user,
            spec: Some(spec.clone()),
            other: None,
        };
        worker.state.write(&spec.id, &record)?;
        files.write(&worker.state, spec)?;
        define(worker, &VmSpec { onboot: false, ..spec.clone() })
    }

    /// Ends a QEMU that waits for the migration. If it has exited by itself, its error goes into the
    /// output, since the source sees only a broken connection.
    fn end_qemu(&mut self) {
        let (libvirt, Some(parameters)) = (&self.worker.libvirt, self.prepared.take()) else {
            return;
        };
        let has_exited =
            libvirt.call(async |it| it.run_state(&parameters.id).await) == Ok(RunState::Off);
        let finished = libvirt.call(async |it| it.finish_migration(&parameters, None).await);
        if let Some(why) = finished.err().filter(|_| has_exited) {
            self.worker.channel.report(format_args!("the target's QEMU has exited: {why}"));
        }
    }
}

/// Returns the error for a message that ends the transfer. The source knows why it has aborted.
fn stopped_by(message: Message) -> VmError {
    match message {
        Message::Report(_) => VmErrorKind::Cancelled.error(message.into_error()),
        _ => message.into_error(),
    }
}
