//! The target's part of a migration: it checks the VM, receives it, votes, and obeys the source.

use std::collections::BTreeSet;
use std::os::fd::AsFd as _;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use peerage_guest::vm::{
    CheckKind, HandoverInput, MigrationChecks, MigrationPhase, MigrationState, VmErrorKind, VmEvent,
};
use peerage_vm::migration::{ArrivalHost as _, advance, plan_arrival};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::warn;

use super::link::{Link, Message};
use super::side::Side;
use super::target_host::TargetHost;
use super::target_transfer::{Transfer, write_record};
use crate::migration_journal::{self as journal, Journal, boot_id};
use crate::operations::create::{NAMES_TIMEOUT, check_room};
use crate::sockets::Sockets;
use crate::state::{LOCK_TIMEOUT, LockMode};
use crate::state_files;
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
