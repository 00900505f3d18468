//! The source's part of a migration: it offers the VM, sends it, and decides.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use peerage_engines::RunState;
use peerage_guest::vm::{
    ByteSize, CheckKind, CheckResult, DataChannel, Departure, HandoverInput, MigrationCheck,
    MigrationChecks, MigrationPhase, MigrationState, VmErrorKind, VmEvent, VmId,
};
use peerage_vm::migration::{Offer, advance, downtime_ms, sanitize_cookie};
use peerage_vm::spec::{Chain, Disk, VmSpec, Volume};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use super::link::{Link, Message};
use super::monitor;
use super::side::{REPORT_TIMEOUT, Side};
use crate::error::AtPath as _;
use crate::hook_script;
use crate::host::Host;
use crate::libvirt::qemu_pid;
use crate::migration_journal::{self as journal, Journal, boot_id};
use crate::sockets::Sockets;
use crate::state::{FORMAT, LOCK_TIMEOUT, LockMode};
use crate::state_files::SentFiles;
use crate::storage::probes::Probes;
use crate::storage::qemu_img::QemuImg;
use crate::storage::{chain, dependents, files, lvm, spec_copies};
use crate::vm::Vm;
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

/// A backstop for libvirt's Perform phase, which the agent ends if it stalls.
const PERFORM_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

/// Checks a migration and, unless it is a dry run, carries it out.
pub(crate) fn send(
    worker: &Worker,
    departure: &Departure,
    frames: Receiver<Vec<u8>>,
) -> Result<MigrationChecks> {
    let _worker_lock = journal::lock_as_worker(&worker.state)?;
    let link = Link::start(&worker.channel, frames, |_| {});
    let (vm, vm_lock) = lock_vm(worker, &departure.vm, LockMode::Shared)?;
    // The lock keeps the VM from starting, which a dry run must not do for long.
    let vm_lock = (!worker.context.is_dry_run).then_some(vm_lock);
    let mut own_checks =
        Vec::from_iter(check_vm(worker, &vm)?.into_iter().map(MigrationCheck::for_any_target));
    let offer = build_offer(worker, &vm, departure)?;
    let probes = Probes::write(&offer.spec, &offer.id);
    link.send(&Message::Offer(offer.clone().into()));
    let (mut checks, copied, shared) = match link.receive()? {
        Message::Answer { checks, copied, shared } => (checks, copied, shared),
        message => return Err(message.into_error()),
    };
    drop(probes);
    own_checks.extend(
        check_copied(worker, &offer.spec, &copied)
            .err()
            .map(|why| CheckKind::LinkedClones.failed_with(&why)),
    );
    checks.checks.splice(..0, own_checks);
    if worker.context.is_dry_run || checks.failure().is_some() {
        link.send(&Message::Decline);
        return Ok(checks);
    }

    let warnings = checks.checks.iter().filter(|it| it.result == CheckResult::Warning);
    warnings.for_each(|it| worker.channel.warn(&it.message));
    hook_script::install(&worker.state)?;
    let _lock = journal::lock(&worker.state, &offer.id, Duration::ZERO)?;
    let state = MigrationState {
        id: offer.id.clone(),
        vm: offer.spec.id.clone(),
        name: offer.spec.name.clone(),
        peer: departure.peer.clone(),
        phase: MigrationPhase::Sending,
        is_active: false,
        problem: None,
    };
    let was_running = offer.running.is_some() && !offer.is_paused;
    let journal = Journal { format: FORMAT, state, copied, shared, was_running, boot: boot_id() };
    let mut side = begin_exclusively(worker, &link, journal)?;
    drop(vm_lock);

    let sockets = Sockets::new(&offer.id, &offer.spec.name);
    let transferred = transfer(worker, &link, &offer, &sockets, &mut side);
    sockets.remove_dir();
    match transferred {
        Ok(paused_at) => release(worker, &link, &mut side, paused_at).map(|()| checks),
        Err(mut cause) => {
            // The reports that follow lead to another attempt.
            let _ = advance(&mut side, HandoverInput::Interrupted);
            let _ = side.follow_reports(&link, |message| {
                // The source may have seen only a broken data connection, or its own cancellation.
                if matches!(message, Message::Failed(_)) {
                    cause = message.into_error();
                }
            });
            Err(cause)
        }
    }
}

/// Stores the record, unless another migration has done so under the same shared lock of the VM.
fn begin_exclusively<'a>(worker: &'a Worker, link: &'a Link, journal: Journal) -> Result<Side<'a>> {
    let _lock = worker.state.lock("migrations", LockMode::Exclusive, LOCK_TIMEOUT)?;
    Vm::check_not_migrating(worker, &journal.state.vm)?;
    Side::begin(worker, link, journal)
}

fn check_vm(worker: &Worker, vm: &Vm) -> Result<Vec<MigrationCheck>> {
    let spec = &vm.spec;
    let name = &vm.spec.name;
    let check_state = || {
        vm.check_unchanged(false)?;
        let Some(live) = &vm.live else {
            return Ok(
                CheckKind::State.ok("the VM is stopped, so only its disks and settings move")
            );
        };
        let differences = live.differences(&live.running_spec(spec))?.into_iter().map(|it| it.item);
        let differences = Vec::from_iter(differences).join(", ");
        if !differences.is_empty() {
            fail!(
                Refused,
                "{name} runs with hardware that its spec does not have ({differences}): stop and start it"
            );
        }
        match worker.libvirt.call(async |it| it.run_state(&spec.id).await)? {
            RunState::Running => Ok(CheckKind::State.ok("the VM is running, and is migrated live")),
            RunState::PausedByUser | RunState::PausedByMigration => {
                check_disks_are_active(name)?;
                Ok(CheckKind::State.warning(
                    "the VM stays paused, and cannot be migrated again until it is resumed",
                ))
            }
            _ => fail!(
                Refused,
                "{name} is halted, asleep or changing its state: resume it or stop it first"
            ),
        }
    };
    Ok(vec![
        check_state().unwrap_or_else(|why| CheckKind::State.failed_with(&why)),
        match vm.has_snapshots {
            true => CheckKind::Snapshots.failed(format!(
                "{name} has snapshots: delete them first, with `peerage guest snapshot remove`"
            )),
            false => CheckKind::Snapshots.ok("the VM has no snapshots"),
        },
    ])
}

/// Refuses a paused VM that may not have run since it arrived. Its disks are then still inactive, and
/// QEMU 7.2 crashes at the end of another migration.
fn check_disks_are_active(name: &str) -> Result<()> {
    let arguments = qemu_pid(name)
        .and_then(|pid| fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).ok());
    let has_arrived =
        arguments.is_none_or(|it| it.split(|byte| *byte == 0).any(|it| it == b"-incoming"));
    if has_arrived {
        fail!(
            Refused,
            "{name} is paused after an earlier migration, and its QEMU could crash in another one: resume it first"
        );
    }
    Ok(())
}

/// Checks that the disks which are copied can be deleted afterwards.
fn check_copied(worker: &Worker, spec: &VmSpec, copied: &BTreeSet<u8>) -> Result<()> {
    let disks = spec.disks.iter().filter(|it| copied.contains(&it.index));
    let volumes = Vec::from_iter(disks.map(|it| &it.chain.volume));
    match dependents::check_unused(worker, &volumes, Some(&spec.id)) {
        Err(why) if why.kind == VmErrorKind::Refused && spec.template => fail!(
            Refused,
            "{} has linked clones, so it can move only if its disks stay on a shared storage",
            spec.name
        ),
        unused => unused?,
    }
    spec.disks
        .iter()
        .try_for_each(|it| spec_copies::check_owner(worker, &spec.id, &it.chain.volume))
}

fn build_offer(worker: &Worker, vm: &Vm, departure: &Departure) -> Result<Offer> {
    let mut spec = vm.spec.clone();
    let mut allocated = BTreeMap::new();
    for disk in &mut spec.disks {
        disk.chain.size = chain::observed_size(&disk.chain)?;
        allocated.insert(disk.index, allocated_bytes(&disk.chain)?);
    }
    let cd_size =
        |file| Some(ByteSize(files::open(file, OFlags::RDONLY).ok()?.metadata().ok()?.len()));
    Ok(Offer {
        id: VmId::from_random(rand::random()),
        running: vm.live.as_ref().map(|live| live.running_spec(&spec)),
        is_paused: worker.libvirt.call(async |it| it.run_state(&spec.id).await)?
            != RunState::Running,
        storage: departure.storage.clone(),
        allocated,
        cd_sizes: spec.cd.iter().filter_map(|it| Some((it.label(), cd_size(it)?))).collect(),
        qemu_user: Host::new(worker)?.capabilities.qemu_user.0,
        qemu_version: worker.libvirt.call(async |it| it.qemu_version().await)?,
        spec,
    })
}

/// Estimates the size of a copy. `qemu-img measure` cannot open a disk that is in use.
fn allocated_bytes(chain: &Chain) -> Result<u64> {
    if let Volume::Logical(it) = &chain.volume {
        return Ok(lvm::find(&it.group, &it.name)?.map_or(chain.size.0, |it| it.used));
    }
    let layers = chain::open_verified(chain)?;
    layers.iter().map(|it| Ok(it.file.metadata().at(&it.path)?.blocks() * 512)).sum()
}

/// Sends the VM, and waits for the target's vote. Returns since when a running VM has been paused.
fn transfer(
    worker: &Worker,
    link: &Link,
    offer: &Offer,
    sockets: &Sockets,
    side: &mut Side<'_>,
) -> Result<Option<Instant>> {
    let spec = &offer.spec;
    let mut sent = SentFiles::default();
    let copied = side.journal.copied.clone();
    side.write_marks(spec)?;
    link.send(&Message::Start(sent.read_changes(&worker.state, spec)?));
    expect_report(link.receive()?, MigrationPhase::Receiving)?;
    for disk in idle_disks(spec, offer.running.as_ref(), &copied) {
        match link.receive()? {
            Message::Listening => copy_disk(worker, disk)?,
            message => return Err(message.into_error()),
        }
    }
    let mut cookie = None;
    let mut paused_at = None;
    if let Some(running) = &offer.running {
        let parameters =
            sockets.parameters(&worker.state, running, |index| copied.contains(&index));
        sockets.create_dir()?;
        sockets.listen(&worker.channel, Host::new(worker)?.capabilities.qemu_user)?;
        link.send(&Message::Cookie(
            worker.libvirt.call(async |it| it.begin_migration(&parameters).await)?,
        ));
        let prepared = match link.receive()? {
            Message::Cookie(cookie) => sanitize_cookie(&cookie, spec, &offer.id)?,
            message => return Err(message.into_error()),
        };
        worker.channel.report(match parameters.disks.is_empty() {
            true => "sending the memory of the running VM",
            false => "sending the disks and then the memory of the running VM",
        });
        let (performed, ended_at) =
            monitor::watch(&worker.channel, &spec.id, !offer.is_paused, || {
                let cookie = worker.libvirt.call_within(PERFORM_TIMEOUT, async |it| {
                    it.perform_migration(&parameters, &prepared).await
                })?;
                Ok((cookie, Instant::now()))
            })?;
        if !offer.is_paused {
            worker.channel.send(&VmEvent::Paused);
        }
        paused_at =
            downtime_ms(&performed).and_then(|it| ended_at.checked_sub(Duration::from_millis(it)));
        (cookie, side.performed) = (Some(performed), Some(parameters));
    }
    link.send(&Message::Complete { cookie, files: sent.read_changes(&worker.state, spec)? });
    // A stopped VM can wait while the target writes its disks out.
    let vote =
        if offer.running.is_some() { link.receive_within(REPORT_TIMEOUT) } else { link.receive() };
    expect_report(vote?, MigrationPhase::Ready)?;
    worker.channel.check_cancelled()?;
    // A VM that has been resumed or started with virsh is ahead of the target's copy.
    if worker.libvirt.call(async |it| it.run_state(&spec.id).await)? == RunState::Running {
        fail!(Failed, "{} was resumed on its source during the migration", spec.name);
    }
    Ok(paused_at)
}

/// Returns the disks that are copied and that no QEMU has open, in the order in which they are sent.
pub(super) fn idle_disks<'s>(
    spec: &'s VmSpec,
    running: Option<&VmSpec>,
    copied: &BTreeSet<u8>,
) -> Vec<&'s Disk> {
    let is_open = |disk: &Disk| {
        running.iter().flat_map(|it| it.attached_disks()).any(|it| it.index == disk.index)
    };
    spec.disks.iter().filter(|it| copied.contains(&it.index) && !is_open(it)).collect()
}

fn expect_report(message: Message, expected: MigrationPhase) -> Result<()> {
    match message {
        Message::Report(Some(phase)) if phase == expected => Ok(()),
        message => Err(message.into_error()),
    }
}

fn copy_disk(worker: &Worker, disk: &Disk) -> Result<()> {
    worker.channel.report(format_args!("sending {} ({})", disk.name(), disk.chain.size));
    // The agent's stall timeout depends on the size, so this report is not rate-limited.
    worker.channel.send(&VmEvent::Progress(0, disk.chain.size.0));
    let (ours, theirs) = UnixStream::pair().at("NBD")?;
    worker.channel.send_socket(&VmEvent::Stream(DataChannel::Copy), theirs.as_fd());
    drop(theirs);
    QemuImg::new(&worker.channel, &disk.name())?.send(
        &chain::open_verified(&disk.chain)?,
        ours.into(),
        &disk.name(),
    )
}

fn release(
    worker: &Worker,
    link: &Link,
    side: &mut Side<'_>,
    paused_at: Option<Instant>,
) -> Result<()> {
    let on_message = |message| {
        if let (Message::Resumed(at), Some(paused_at)) = (message, paused_at) {
            worker
                .channel
                .send(&VmEvent::Downtime(at.duration_since(paused_at).as_millis() as u64));
        }
    };
    advance(side, HandoverInput::Peer(Some(MigrationPhase::Ready)))?;
    side.follow_reports(link, on_message)
}
