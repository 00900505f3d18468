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
use peerage_vm::capabilities::QemuUser;
use peerage_vm::migration::{
    Arrival, ArrivalHost as _, Offer, advance, plan_arrival, sanitize_cookie,
};
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use tracing::warn;

use super::link::{Link, Message};
use super::side::Side;
use super::source::idle_disks;
use super::target_host::TargetHost;
use crate::image_tool::{CacheMode, Layer};
use crate::migration_journal::{self as journal, Journal, boot_id};
use crate::operations::create::{NAMES_TIMEOUT, check_room};
use crate::sockets::Sockets;
use crate::state::{LOCK_TIMEOUT, LockMode, Record};
use crate::state_files::{self, StateFiles};
use crate::storage::qemu_img::QemuImg;
use crate::storage::volumes;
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
    let link = start_link(worker, frames, sockets.clone());

    // Check the offer, and wait for the source to start or to decline.
    let offer = match link.receive()? {
        Message::Offer(offer) => *offer,
        message => return Err(message.into_error()),
    };
    let host = TargetHost::new(worker, &offer)?;
    let mut arrival = plan_arrival(&host, &offer);
    if let Err(why) = check_vacancy(worker, &arrival.spec) {
        arrival.checks.checks.push(CheckKind::State.failed_with(&why));
    }
    let shared = shared_storages(&host, &offer.spec);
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

    // Reserve the VM's name and UUID. The first check of them was made without the locks.
    worker.system.install_hook(&worker.state)?;
    let spec = &arrival.spec;
    let qemu_user = host.qemu_user();
    let _migration_lock = journal::lock(&worker.state, &offer.id, Duration::ZERO)?;
    let names_lock = worker.state.lock("names", LockMode::Exclusive, NAMES_TIMEOUT)?;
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
    let journal = Journal { state, copied, shared, was_running, boot: boot_id() };
    let mut side = Side::begin(worker, &link, journal)?;

    // Now that the journal exists, an error must lead to the cleanup below, and not return early.
    let mut result = write_record(worker, spec, qemu_user);
    drop(names_lock);
    drop(vm_lock);

    let sockets = sockets.get_or_init(|| Sockets::new(worker, &offer.id, &spec.name));
    let mut transfer = Transfer {
        worker,
        link: &link,
        offer: &offer,
        arrival,
        sockets,
        qemu_user,
        prepared: None,
    };
    if result.is_ok() {
        result = transfer.run(&side, &files);
    }
    transfer.end_qemu();
    sockets.remove_dir();
    if let Err(cause) = result {
        warn!(vm = %side.vm(), error = %cause, "transfer failed");
        if cause.kind != VmErrorKind::Cancelled {
            link.send(&Message::Failed(cause.clone()));
        }
        advance(&mut side, HandoverInput::Interrupted)?;
        return Err(cause);
    }

    // Vote, and carry out the source's decision.
    advance(&mut side, HandoverInput::Transferred)?;
    side.follow_reports(&link, drop)?;
    Ok(checks)
}

/// Starts the link to the source. The agent's requests for data connections are answered without a
/// socket until `sockets` is set.
fn start_link(worker: &Worker, frames: Receiver<Vec<u8>>, sockets: Arc<OnceLock<Sockets>>) -> Link {
    let channel = worker.channel.clone();
    Link::start(&worker.channel, frames, move |kind| {
        if let Some(sockets) = sockets.get()
            && let Some(stream) = sockets.connect(kind)
        {
            channel.send_socket(&VmEvent::Stream(kind), stream.as_fd());
        } else {
            channel.send(&VmEvent::Stream(kind));
        }
    })
}

/// Returns the storages of a VM's disks and CD on which this host sees the source's probe.
fn shared_storages(host: &TargetHost<'_>, spec: &VmSpec) -> BTreeSet<String> {
    let disk_storages = spec.disks.iter().filter_map(|disk| disk.chain.volume.storage());
    let cd_storage = spec.cd.iter().filter_map(|cd| cd.dir.storage.as_deref());
    let storages = disk_storages.chain(cd_storage);
    storages.filter(|storage| host.sees_probe(storage)).map(str::to_owned).collect()
}

fn write_record(worker: &Worker, spec: &VmSpec, qemu_user: QemuUser) -> Result<()> {
    let record = Record { qemu_user, spec: Some(spec.clone()), other: None };
    worker.state.write(&spec.id, &record)
}

/// Checks that this host has nothing of the VM, and no other VM with its name.
fn check_vacancy(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let domains = worker.hypervisor.list()?;
    let name = &spec.name;
    if domains.iter().any(|(id, _)| *id == spec.id)
        || worker.state.read(&spec.id)?.is_some()
        || journal::find_lock(&worker.state, &spec.id)?.is_some()
    {
        fail!(
            Exists,
            "the target already has a VM with the UUID of {name}: see `peerage guest migration \
             list`"
        );
    }
    if let Some(path) = state_files::find_existing(worker, spec) {
        fail!(
            Exists,
            "the target already has {path}, which the migration would replace: move it away"
        );
    }
    if domains.iter().any(|(_, domain_name)| domain_name.eq_ignore_ascii_case(name)) {
        fail!(
            Exists,
            "{} already has another VM named {name}: remove one of them, or choose another node",
            worker.context.node
        );
    }
    check_room(worker, name, &domains)
}

/// The target's work in the phase `Receiving`.
struct Transfer<'a> {
    worker: &'a Worker,
    link: &'a Link,
    offer: &'a Offer,
    arrival: Arrival,
    sockets: &'a Sockets,
    qemu_user: QemuUser,
    /// The arguments for libvirt's Finish, while its QEMU waits for that.
    prepared: Option<MigrationParameters>,
}

impl Transfer<'_> {
    /// Receives the VM, and returns once all of it is on this host's disks.
    fn run(&mut self, side: &Side<'_>, initial_files: &StateFiles) -> Result<()> {
        // The marks come first, because a disk file without its mark would not be cleaned up.
        side.write_marks(&self.arrival.spec)?;
        self.create_vm(initial_files)?;
        self.link.send(&Message::Report(Some(MigrationPhase::Receiving)));

        let Arrival { spec, running, copied, .. } = &self.arrival;
        self.sockets.create_dir()?;
        for disk in idle_disks(spec, running.as_ref(), copied) {
            self.receive_disk(disk)?;
        }

        let mut mirrored_layers: Vec<Layer> = Vec::new();
        if let Some(running) = running {
            self.prepared = Some(self.prepare_qemu(running)?);
            for disk in running.attached_disks().filter(|disk| copied.contains(&disk.index)) {
                mirrored_layers.extend(volumes::open(self.worker, &disk.chain)?);
            }
        }

        // A live migration must end with a cookie, and any other without one.
        let (cookie, changed_files) = match self.link.receive()? {
            Message::Complete { cookie, files } if cookie.is_some() == running.is_some() => {
                (cookie, files)
            }
            message => return Err(stopped_by(message)),
        };
        if let Some(parameters) = self.prepared.take()
            && let Some(cookie) = cookie
        {
            let cookie = sanitize_cookie(&cookie, spec, &self.offer.id)?;
            self.worker.hypervisor.migration().finish_migration(&parameters, Some(&cookie))?;
        }

        // The source's QEMU has flushed each mirror before it closed it.
        for layer in &mirrored_layers {
            layer.sync()?;
        }
        changed_files.write(self.worker, spec)
    }

    /// Receives an idle disk through qemu-nbd, and syncs it.
    fn receive_disk(&self, disk: &Disk) -> Result<()> {
        self.link.send(&Message::Listening);
        let layers = volumes::open(self.worker, &disk.chain)?;
        let socket = self.sockets.path(DataChannel::Copy);
        let server = QemuImg::new(&self.worker.channel, &disk.path())?;
        server.receive(&layers, &socket, &disk.name(), CacheMode::of(disk))?;
        layers[0].sync()
    }

    /// Runs libvirt's Prepare phase, which starts the QEMU that receives the VM. Returns the
    /// arguments for the Finish phase.
    fn prepare_qemu(&self, running: &VmSpec) -> Result<MigrationParameters> {
        let worker = self.worker;
        let Arrival { spec, copied, .. } = &self.arrival;
        let begin_cookie = sanitize_cookie(&self.expect_cookie()?, spec, &self.offer.id)?;
        let parameters =
            self.sockets.parameters(&worker.state, running, |index| copied.contains(&index));
        self.sockets.give_to_qemu(self.qemu_user)?;

        let prepare_cookie =
            worker.hypervisor.migration().prepare_migration(&parameters, &begin_cookie)?;
        self.link.send(&Message::Cookie(prepare_cookie));
        Ok(parameters)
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
        worker.hypervisor.disconnect();
        for disk in spec.disks.iter_mut().filter(|disk| copied.contains(&disk.index)) {
            volumes::create(worker, disk, &Fill::Empty, self.qemu_user)?;
        }

        // Creating a volume has shown whether its storage allows direct I/O.
        if let Some(running) = running {
            for (running_disk, disk) in running.disks.iter_mut().zip(&spec.disks) {
                running_disk.is_direct = disk.is_direct;
            }
        }

        write_record(worker, spec, self.qemu_user)?;
        files.write(worker, spec)?;
        define(worker, &VmSpec { onboot: false, ..spec.clone() })
    }

    /// Ends a QEMU that waits for the migration. If QEMU has exited by itself, its error goes into
    /// the output, since the source sees only a broken connection.
    fn end_qemu(&mut self) {
        let Some(parameters) = self.prepared.take() else { return };
        let hypervisor = &self.worker.hypervisor;
        let run_state = hypervisor.run_state(&parameters.id);
        let has_exited = run_state == Ok(RunState::Off);

        let finished = hypervisor.migration().finish_migration(&parameters, None);
        if let Err(error) = &finished {
            warn!(vm = %parameters.id, %error, "the incoming migration ended with an error");
        }
        if has_exited && let Err(why) = finished {
            self.worker.channel.report(format_args!("the target's QEMU has exited: {why}"));
        }
    }
}

/// Returns the error for a message that ends the transfer. A report means that the source has
/// aborted and knows why, so it becomes a cancellation, which is not sent back.
fn stopped_by(message: Message) -> VmError {
    match message {
        Message::Report(_) => VmErrorKind::Cancelled.error(message.into_error()),
        _ => message.into_error(),
    }
}
