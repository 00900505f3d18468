//! The source's part of a migration: it offers the VM, sends it, and decides whether to commit.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use peerage_engines::{MigrationParameters, RunState};
use peerage_guest::vm::{
    ByteSize, CheckKind, CheckResult, DataChannel, Departure, HandoverInput, MigrationCheck,
    MigrationChecks, MigrationPhase, MigrationState, VmError, VmErrorKind, VmEvent, VmId,
};
use peerage_vm::migration::{Offer, advance, downtime_ms, sanitize_cookie};
use peerage_vm::spec::{Disk, VmSpec, Volume};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use tracing::warn;

use super::handover::REPORT_TIMEOUT;
use super::link::{Link, Message};
use super::monitor::{self, GuestState};
use super::side::Side;
use crate::error::AtPath as _;
use crate::host::Host;
use crate::libvirt::qemu_pid;
use crate::migration_journal::{self as journal, Journal, boot_id};
use crate::sockets::Sockets;
use crate::state::{LOCK_TIMEOUT, LockMode};
use crate::state_files::SentFiles;
use crate::storage::probes::Probes;
use crate::storage::qemu_img::QemuImg;
use crate::storage::{dependents, files, spec_copies, volumes};
use crate::vm::{ExternalEdits, Vm};
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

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
    let vm_lock = if worker.context.is_dry_run {
        drop(vm_lock);
        None
    } else {
        Some(vm_lock)
    };

    // Both sides check the migration. The probes must exist until the target has answered.
    let mut source_checks = check_vm(worker, &vm);
    let offer = build_offer(worker, &vm, departure)?;
    let probes = Probes::write(worker, &offer.spec, &offer.id);
    link.send(&Message::Offer(offer.clone().into()));
    let (mut checks, copied, shared) = match link.receive()? {
        Message::Answer { checks, copied, shared } => (checks, copied, shared),
        message => return Err(message.into_error()),
    };
    drop(probes);
    if let Err(why) = check_copied(worker, &offer.spec, &copied) {
        source_checks.push(CheckKind::LinkedClones.failed_with(&why));
    }
    checks.checks.splice(..0, source_checks);
    if worker.context.is_dry_run || checks.failure().is_some() {
        link.send(&Message::Decline);
        return Ok(checks);
    }

    for check in &checks.checks {
        if check.result == CheckResult::Warning {
            worker.channel.warn(&check.message);
        }
    }

    // Store the journal, which then protects the VM in place of its lock.
    worker.system.install_hook(&worker.state)?;
    let _migration_lock = journal::lock(&worker.state, &offer.id, Duration::ZERO)?;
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
    let journal = Journal { state, copied, shared, was_running, boot: boot_id() };
    let mut side = begin_exclusively(worker, &link, journal)?;
    drop(vm_lock);

    let sockets = Sockets::new(worker, &offer.id, &offer.spec.name);
    let transferred = transfer(worker, &link, &offer, &sockets, &mut side);
    sockets.remove_dir();
    match transferred {
        Ok(paused_at) => {
            release(worker, &link, &mut side, paused_at)?;
            Ok(checks)
        }
        Err(cause) => Err(abort(&link, &mut side, cause)),
    }
}

/// Aborts the migration after a failed transfer. Returns the target's error if it sends one, and
/// otherwise `cause`.
fn abort(link: &Link, side: &mut Side<'_>, mut cause: VmError) -> VmError {
    warn!(vm = %side.vm(), error = %cause, "transfer failed");
    // If this fails, each report of the target leads to another attempt.
    if let Err(error) = advance(side, HandoverInput::Interrupted) {
        warn!(vm = %side.vm(), %error, "cannot abort the migration yet");
    }
    // If this fails too, the journal stays, and a later worker continues from it.
    let followed = side.follow_reports(link, |message| {
        // The source may have seen only a broken data connection, or its own cancellation.
        if matches!(message, Message::Failed(_)) {
            cause = message.into_error();
        }
    });
    if let Err(error) = followed {
        warn!(vm = %side.vm(), %error, "leaving the abort to a later worker");
    }
    cause
}

/// Stores the journal, unless another migration has done so under the same shared lock of the VM.
fn begin_exclusively<'a>(worker: &'a Worker, link: &'a Link, journal: Journal) -> Result<Side<'a>> {
    let _lock = worker.state.lock("migrations", LockMode::Exclusive, LOCK_TIMEOUT)?;
    Vm::check_not_migrating(worker, &journal.state.vm)?;
    Side::begin(worker, link, journal)
}

/// Returns the checks whose results do not depend on the target.
fn check_vm(worker: &Worker, vm: &Vm) -> Vec<MigrationCheck> {
    let name = &vm.spec.name;
    let state_check = match check_state(worker, vm) {
        Ok(check) => check,
        Err(why) => CheckKind::State.failed_with(&why),
    };
    let snapshots_check = if vm.has_snapshots {
        CheckKind::Snapshots.failed(format!(
            "{name} has snapshots: delete them first, with `peerage guest snapshot remove`"
        ))
    } else {
        CheckKind::Snapshots.ok("the VM has no snapshots")
    };
    vec![state_check.for_any_target(), snapshots_check.for_any_target()]
}

/// Checks that the VM matches its spec, and that it is stopped, running or safely paused.
fn check_state(worker: &Worker, vm: &Vm) -> Result<MigrationCheck> {
    let spec = &vm.spec;
    let name = &spec.name;
    vm.check_unchanged(ExternalEdits::Refuse)?;
    let Some(live) = &vm.live else {
        return Ok(CheckKind::State.ok("the VM is stopped, so only its disks and settings move"));
    };

    let changes = live.differences(&live.running_spec(spec))?;
    let changed_items: Vec<_> = changes.into_iter().map(|change| change.item.to_string()).collect();
    let differences = changed_items.join(", ");
    if !differences.is_empty() {
        fail!(
            Refused,
            "{name} runs with hardware that its spec does not have ({differences}): stop and \
             start it"
        );
    }

    match worker.hypervisor.run_state(&spec.id)? {
        RunState::Running => Ok(CheckKind::State.ok("the VM is running, and is migrated live")),
        RunState::PausedByUser | RunState::PausedByMigration => {
            check_disks_are_active(name)?;
            Ok(CheckKind::State
                .warning("the VM stays paused, and cannot be migrated again until it is resumed"))
        }
        _ => fail!(
            Refused,
            "{name} is halted, asleep or changing its state: resume it or stop it first"
        ),
    }
}

/// Refuses a paused VM that may not have run since it arrived. Its disks are then still inactive,
/// and QEMU 7.2 crashes at the end of another migration.
fn check_disks_are_active(name: &str) -> Result<()> {
    if may_have_arrived_by_migration(name) {
        fail!(
            Refused,
            "{name} is paused after an earlier migration, and its QEMU could crash in another \
             one: resume it first"
        );
    }
    Ok(())
}

/// Returns whether a VM's QEMU was started to receive a migration, or `true` if that is unknown.
fn may_have_arrived_by_migration(name: &str) -> bool {
    let Some(pid) = qemu_pid(name) else { return true };
    let path = format!("/proc/{}/cmdline", pid.as_raw_nonzero());
    let Ok(command_line) = fs::read(path) else { return true };
    command_line.split(|byte| *byte == 0).any(|argument| argument == b"-incoming")
}

/// Checks that the disks which are copied can be deleted afterwards.
fn check_copied(worker: &Worker, spec: &VmSpec, copied: &BTreeSet<u8>) -> Result<()> {
    let disks = spec.disks.iter().filter(|disk| copied.contains(&disk.index));
    let volumes: Vec<&Volume> = disks.map(|disk| &disk.chain.volume).collect();
    match dependents::check_unused(worker, &volumes, Some(&spec.id)) {
        Err(why) if why.kind == VmErrorKind::Refused && spec.template => fail!(
            Refused,
            "{} has linked clones, so it can move only if its disks stay on a shared storage",
            spec.name
        ),
        result => result?,
    }

    for disk in &spec.disks {
        spec_copies::check_owner(worker, &spec.id, &disk.chain.volume)?;
    }
    Ok(())
}

/// Describes the VM for the target, under a new migration ID.
fn build_offer(worker: &Worker, vm: &Vm, departure: &Departure) -> Result<Offer> {
    let mut spec = vm.spec.clone();
    let mut allocated = BTreeMap::new();
    for disk in &mut spec.disks {
        disk.chain.size = volumes::observed_size(worker, &disk.chain)?;
        let driver = worker.driver(&disk.chain.volume);
        allocated.insert(disk.index, driver.allocated_bytes(&disk.chain)?);
    }

    let run_state = worker.hypervisor.run_state(&spec.id)?;
    let mut cd_sizes = BTreeMap::new();
    if let Some(cd) = &spec.cd
        && let Ok(file) = files::open(cd, OFlags::RDONLY)
        && let Ok(metadata) = file.metadata()
    {
        cd_sizes.insert(cd.label(), ByteSize(metadata.len()));
    }
    let qemu_user = Host::new(worker)?.capabilities.qemu_user.uid;

    Ok(Offer {
        id: VmId::from_random(rand::random()),
        running: vm.live.as_ref().map(|live| live.running_spec(&spec)),
        is_paused: run_state != RunState::Running,
        storage: departure.storage.clone(),
        allocated,
        cd_sizes,
        qemu_user,
        qemu_version: worker.hypervisor.migration().qemu_version()?,
        spec,
    })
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
    let mut sent_files = SentFiles::default();
    let copied = side.journal.copied.clone();
    side.write_marks(spec)?;
    link.send(&Message::Start(sent_files.read_changes(worker, spec)?));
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
        let outcome = migrate_live(worker, link, offer, &parameters)?;
        cookie = Some(outcome.cookie);
        paused_at = outcome.paused_at;
        side.performed = Some(parameters);
    }

    let files = sent_files.read_changes(worker, spec)?;
    link.send(&Message::Complete { cookie, files });
    // A stopped VM can wait while the target writes its disks out.
    let vote =
        if offer.running.is_some() { link.receive_within(REPORT_TIMEOUT) } else { link.receive() };
    expect_report(vote?, MigrationPhase::Ready)?;

    worker.channel.check_cancelled()?;
    // A VM that has been resumed or started with virsh is ahead of the target's copy.
    let run_state = worker.hypervisor.run_state(&spec.id)?;
    if run_state == RunState::Running {
        fail!(Failed, "{} was resumed on its source during the migration", spec.name);
    }
    Ok(paused_at)
}

/// The result of libvirt's Perform phase.
struct PerformOutcome {
    /// The cookie for the target's Finish phase.
    cookie: String,
    /// When the VM was paused, if the cookie has the downtime.
    paused_at: Option<Instant>,
}

/// Runs libvirt's Begin and Perform phases. The target runs Prepare between them.
fn migrate_live(
    worker: &Worker,
    link: &Link,
    offer: &Offer,
    parameters: &MigrationParameters,
) -> Result<PerformOutcome> {
    let begin_cookie = worker.hypervisor.migration().begin_migration(parameters)?;
    link.send(&Message::Cookie(begin_cookie));
    let prepare_cookie = match link.receive()? {
        Message::Cookie(cookie) => sanitize_cookie(&cookie, &offer.spec, &offer.id)?,
        message => return Err(message.into_error()),
    };

    if parameters.disks.is_empty() {
        worker.channel.report("sending the memory of the running VM");
    } else {
        worker.channel.report("sending the disks and then the memory of the running VM");
    }
    let guest = if offer.is_paused { GuestState::Paused } else { GuestState::Running };
    let (cookie, ended_at) = monitor::watch(&worker.channel, &offer.spec.id, guest, || {
        let cookie =
            worker.hypervisor.migration().perform_migration(parameters, &prepare_cookie)?;
        Ok((cookie, Instant::now()))
    })?;
    if guest == GuestState::Running {
        worker.channel.send(&VmEvent::Paused);
    }

    let paused_at = match downtime_ms(&cookie) {
        Some(paused_ms) => ended_at.checked_sub(Duration::from_millis(paused_ms)),
        None => None,
    };
    Ok(PerformOutcome { cookie, paused_at })
}

/// Returns the copied disks that no QEMU has open, in the order in which they are sent.
pub(super) fn idle_disks<'s>(
    spec: &'s VmSpec,
    running: Option<&VmSpec>,
    copied: &BTreeSet<u8>,
) -> Vec<&'s Disk> {
    let mut idle = copied.clone();
    if let Some(running) = running {
        for disk in running.attached_disks() {
            idle.remove(&disk.index);
        }
    }
    spec.disks.iter().filter(|disk| idle.contains(&disk.index)).collect()
}

fn expect_report(message: Message, expected: MigrationPhase) -> Result<()> {
    match message {
        Message::Report(Some(phase)) if phase == expected => Ok(()),
        message => Err(message.into_error()),
    }
}

/// Sends an idle disk to the target's qemu-nbd, over a connection that the agents relay.
fn copy_disk(worker: &Worker, disk: &Disk) -> Result<()> {
    worker.channel.report(format_args!("sending {} ({})", disk.name(), disk.chain.size));
    // The agent's stall timeout depends on the size, so this report is not rate-limited.
    worker.channel.send(&VmEvent::Progress(0, disk.chain.size.0));

    let (qemu_end, agent_end) = UnixStream::pair().at("NBD")?;
    worker.channel.send_socket(&VmEvent::Stream(DataChannel::Copy), agent_end.as_fd());
    drop(agent_end);

    let qemu_img = QemuImg::new(&worker.channel, &disk.name())?;
    let layers = volumes::open(worker, &disk.chain)?;
    qemu_img.send(&layers, qemu_end.into(), &disk.name())
}

/// Commits the migration after the target's vote, and follows the handover to its end.
fn release(
    worker: &Worker,
    link: &Link,
    side: &mut Side<'_>,
    paused_at: Option<Instant>,
) -> Result<()> {
    advance(side, HandoverInput::Peer(Some(MigrationPhase::Ready)))?;
    side.follow_reports(link, |message| {
        if let Message::Resumed(resumed_at) = message
            && let Some(paused_at) = paused_at
        {
            let downtime = resumed_at.duration_since(paused_at);
            worker.channel.send(&VmEvent::Downtime(downtime.as_millis() as u64));
        }
    })
}
