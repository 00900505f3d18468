//! The source's part of a migration: it offers the VM, sends it, and decides whether to commit.
//!
//! The source's agent starts one worker for this. The target votes by reporting that it has the
//! whole VM. The parent module explains the phases, the journal that stores them, and the locks.

mod checks;
pub(crate) mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use peerage_engines::RunState;
use peerage_guest::vm::{
    ByteSize, CheckKind, CheckResult, Departure, HandoverInput, MigrationChecks, MigrationPhase,
    VmError, VmEvent, VmId,
};
use peerage_vm::Result;
use peerage_vm::failover::LeaseOwner;
use peerage_vm::migration::{Offer, advance};
use rustix::fs::OFlags;
use tracing::warn;

use self::checks::{check_disks_can_be_deleted, check_vm};
use self::transfer::Transfer;
use super::link::{Link, Message};
use super::side::{HandoverActions, Side};
use super::snapshots;
use super::vm::VmHandover;
use crate::channel::peer::unexpected_message;
use crate::error::interrupted;
use crate::export::sockets::Sockets;
use crate::host::Host;
use crate::ownership::local::LocalOwnership;
use crate::replica::tracking::current_marks;
use crate::state::migration_journal::{FutureReplica, Journal};
use crate::state::{LOCK_TIMEOUT, LockMode, migration_journal as journal};
use crate::storage::probes::Probes;
use crate::storage::{files, volumes};
use crate::vm::Vm;
use crate::vm_lock::lock_vm;
use crate::worker::{Worker, now_ms};
use crate::{lease, replica};

/// Checks a migration and, unless it is a dry run or a check fails, carries it out. `departure` is
/// the request, and `frames` is the input from this host's agent. Returns the checks' results.
pub(crate) fn send(
    worker: &Worker,
    departure: &Departure,
    frames: Receiver<Vec<u8>>,
) -> Result<MigrationChecks> {
    let _worker_lock = journal::lock_as_worker(&worker.state)?;
    // Only the target's agent asks its worker for data connections.
    let link = Link::start(&worker.channel, frames, |_data_channel| {});
    replica::end_if_taken(worker, &departure.vm)?;
    let (vm, vm_lock) = lock_vm(worker, &departure.vm, LockMode::Shared)?;
    // The lock keeps the VM from starting, which a dry run must not do for long.
    let vm_lock = if worker.context.is_dry_run {
        drop(vm_lock);
        None
    } else {
        // A diverged copy must not move.
        lease::require(&worker.state, &vm.spec)?;
        Some(vm_lock)
    };

    let Plan { offer, checks, disks_to_copy, shared_storages, lease_owner, reused } =
        negotiate(worker, &link, &vm, departure)?;
    if !accept_or_decline(worker, &link, &checks) {
        return Ok(checks);
    }

    // Once it is stored, the journal protects the VM in place of the VM's lock: other operations
    // check for it, and so does the hook that libvirt runs before it starts a VM.
    worker.system.install_hook(&worker.state)?;
    let _migration_lock = journal::lock(&worker.state, &offer.id, Duration::ZERO)?;
    let journal = Journal {
        uses_replica: !reused.is_empty(),
        future_replica: plan_replica(worker, &offer, departure),
        copied: disks_to_copy,
        shared: shared_storages,
        was_running: offer.running.is_some() && !offer.is_paused,
        ..Journal::new(
            &offer.id,
            &offer.spec.id,
            &offer.spec.name,
            &departure.peer,
            MigrationPhase::Sending,
        )
    };
    let mut side = store_journal(worker, &VmHandover, &link, journal)?;
    drop(vm_lock);

    let domain_name = vm.domain_name();
    let sockets = Sockets::new(worker, &offer.id, domain_name);
    let transfer = Transfer {
        worker,
        link: &link,
        offer: &offer,
        sockets: &sockets,
        domain_name,
        reused: &reused,
    };
    let mut transfer_result = transfer.run(&mut side);
    sockets.remove_dir();
    sockets.for_changes().remove_dir();
    // For a VM with failover, offering the lease is the commit. It can take effect despite an error.
    if transfer_result.is_ok()
        && let Err(cause) = side.offer_lease(lease_owner.as_ref())
        // If the storage cannot say, the VM stays paused, and a later worker asks again.
        && !side.is_committed_on_storage().map_err(interrupted)?
    {
        transfer_result = Err(cause);
    }
    match transfer_result {
        Ok(paused_at) => {
            commit_and_report_downtime(worker, &link, &mut side, paused_at)?;
            Ok(checks)
        }
        Err(cause) => Err(abort(&link, &mut side, cause)),
    }
}

/// What the two sides have found out before anything is transferred.
struct Plan {
    /// The description of the VM that the target has received.
    offer: Offer,
    /// The results of the source's checks, followed by those of the target's.
    checks: MigrationChecks,
    /// The indexes of the disks that need a new volume on the target.
    disks_to_copy: BTreeSet<u8>,
    shared_storages: BTreeSet<String>,
    /// The target, if the VM has failover.
    lease_owner: Option<LeaseOwner>,
    /// The disks for which the target uses its replica, each with the mark that this is at.
    reused: BTreeMap<u8, String>,
}

/// Returns the replica that this host's copy becomes, if it is to be one.
fn plan_replica(worker: &Worker, offer: &Offer, departure: &Departure) -> Option<FutureReplica> {
    let disks =
        offer.spec.disks.iter().filter(|disk| replica::can_keep(worker, &offer.spec.id, disk));
    let disks =
        disks.map(|disk| disk.index).filter(|index| !offer.file_lengths.contains_key(index));
    Some(FutureReplica {
        disks: disks.collect(),
        every_s: departure.replica_every_s?,
        time_ms: now_ms(),
    })
}

/// Checks the VM on this host, offers it to the target, and waits for the target's answer.
fn negotiate(worker: &Worker, link: &Link, vm: &Vm, departure: &Departure) -> Result<Plan> {
    let mut results = check_vm(worker, vm);
    let offer = build_offer(worker, vm, departure)?;

    // A probe is a temporary marker on a storage. If the target sees it, the hosts share that
    // storage. Dropping the probes removes them.
    let probes = Probes::write(worker, &offer.spec, &offer.id);
    link.send(&Message::Offer(offer.clone().into()));
    let answer = link.receive()?;
    let Message::Answer {
        checks: target_checks,
        copied: disks_to_copy,
        shared: shared_storages,
        lease_owner,
        reused,
        ..
    } = answer
    else {
        return Err(answer.into_error());
    };
    drop(probes);
    if !reused
        .iter()
        .all(|(index, mark)| offer.marks.get(index).is_some_and(|marks| marks.contains(mark)))
    {
        return Err(unexpected_message());
    }

    if let Err(why) = check_disks_can_be_deleted(worker, &offer.spec, &disks_to_copy) {
        results.push(CheckKind::LinkedClones.failed_with(&why));
    }
    results.extend(target_checks.checks);
    let checks = MigrationChecks { checks: results, free_memory: target_checks.free_memory };
    Ok(Plan { offer, checks, disks_to_copy, shared_storages, lease_owner, reused })
}

/// Returns whether the migration goes ahead. If so, shows the warnings of its checks. Otherwise
/// sends the target a refusal.
pub(super) fn accept_or_decline(worker: &Worker, link: &Link, checks: &MigrationChecks) -> bool {
    if worker.context.is_dry_run || checks.failure().is_some() {
        link.send(&Message::Decline);
        return false;
    }
    for check in checks.checks.iter().filter(|check| check.result == CheckResult::Warning) {
        worker.channel.warn(&check.message);
    }
    true
}

/// Aborts the migration after a failed transfer. Returns the target's error if it sends one, and
/// otherwise `cause`.
pub(super) fn abort(link: &Link, side: &mut Side<'_>, mut cause: VmError) -> VmError {
    warn!(vm = %side.vm(), error = %cause, "transfer failed");
    // If this fails, each report of the target leads to another attempt.
    if let Err(error) = advance(side, HandoverInput::Interrupted) {
        warn!(vm = %side.vm(), %error, "cannot abort the migration yet");
    }
    // If this fails too, the journal stays, and a later worker continues from it.
    let handover_result = side.finish_handover(link, |message| {
        // The target's error says more. The source may have seen only its consequence, such as a
        // broken data connection.
        if matches!(message, Message::Failed(_)) {
            cause = message.into_error();
        }
    });
    if let Err(error) = handover_result {
        warn!(vm = %side.vm(), %error, "leaving the abort to a later worker");
    }
    cause
}

/// Stores the journal, and returns this host's side of the migration. Fails if the VM is already
/// migrating: its lock is shared, so two workers can get this far at once.
pub(super) fn store_journal<'a>(
    worker: &'a Worker,
    actions: &'static dyn HandoverActions,
    link: &'a Link,
    journal: Journal,
) -> Result<Side<'a>> {
    let _lock = worker.state.lock("migrations", LockMode::Exclusive, LOCK_TIMEOUT)?;
    Vm::check_not_migrating(worker, &journal.state.vm)?;
    Side::begin(worker, actions, link, journal)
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
    let running = vm.live.as_ref().map(|live| live.running_spec(&spec));
    for cd in spec.cd_images() {
        if let Ok(file) = files::open(cd, OFlags::RDONLY)
            && let Ok(metadata) = file.metadata()
        {
            cd_sizes.insert(cd.label(), ByteSize(metadata.len()));
        }
    }
    let capabilities = Host::new(worker)?.capabilities;

    let local = LocalOwnership::read(&worker.state, &spec.id)?;
    let marks = if departure.has_replica {
        current_marks(worker, &spec, &departure.peer)?
    } else {
        BTreeMap::new()
    };
    let mut offer = Offer {
        id: VmId::from_random(rand::random()),
        is_paused: run_state != RunState::Running,
        storage: departure.storage.clone(),
        allocated,
        cd_sizes,
        qemu_user: capabilities.qemu_user.uid,
        qemu_version: worker.hypervisor.migration().qemu_version()?,
        format: Offer::format_of(&spec, running.as_ref()),
        generation: local.generation.try_into().unwrap_or(u32::MAX),
        stores_secrets: local.stores_secrets,
        processor: capabilities.processor,
        snapshots: Vec::new(),
        current_snapshot: None,
        file_lengths: BTreeMap::new(),
        marks,
        becomes_replica: departure.replica_every_s.is_some(),
        running,
        spec,
    };
    if vm.has_snapshots {
        snapshots::add_to_offer(worker, &mut offer)?;
    }
    Ok(offer)
}

/// Commits the migration after the target's vote, and runs the handover to its end. The downtime
/// lasts from `paused_at`, when the VM was paused here, until the target has resumed it.
pub(super) fn commit_and_report_downtime(
    worker: &Worker,
    link: &Link,
    side: &mut Side<'_>,
    paused_at: Option<Instant>,
) -> Result<()> {
    advance(side, HandoverInput::Peer(Some(MigrationPhase::Ready)))?;
    side.finish_handover(link, |message| {
        if let Message::Resumed(resumed_at) = message
            && let Some(paused_at) = paused_at
        {
            let downtime = resumed_at.duration_since(paused_at);
            worker.channel.send(&VmEvent::Downtime(downtime.as_millis() as u64));
        }
    })
}
