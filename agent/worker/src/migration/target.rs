//! The target's part of a migration: it checks the VM, receives it, votes, and obeys the source.
//!
//! The target's agent starts one worker for this. The target votes by reporting that it has the
//! whole VM. The parent module explains the phases, the journal that stores them, and the locks.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use peerage_guest::vm::{CheckKind, DataChannel, MigrationChecks, MigrationPhase, VmEvent};
use peerage_inventory::Kind;
use peerage_vm::failover::LeaseOwner;
use peerage_vm::format::NEWEST_FORMAT;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::migration::{Arrival, ArrivalHost as _, Offer, plan_arrival};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};

use super::container_target;
use super::lease::{check_arrival, join_for_arrival};
use super::link::{Link, Message};
use super::side::Side;
use super::target_host::TargetHost;
use super::target_transfer::{ReplicaReuse, Transfer, abort, vote_or_abort, write_record};
use super::vm::VmHandover;
use crate::export::sockets::Sockets;
use crate::new_guest::{diverged_copy_error, lock_names};
use crate::operations::create::check_room;
use crate::ownership::local::LocalOwnership;
use crate::records::state_files;
use crate::replica::{Replica, ReplicaRecord};
use crate::state::migration_journal::Journal;
use crate::state::{LOCK_TIMEOUT, LockMode, REPLICA, migration_journal as journal};
use crate::worker::Worker;

/// Takes the target's part in a migration from the node `peer`. `frames` is the agent's input.
/// Returns the results of the checks, also if the source declines because one has failed.
pub(crate) fn receive(
    worker: &Worker,
    peer: &str,
    frames: Receiver<Vec<u8>>,
) -> Result<MigrationChecks> {
    let _worker_lock = journal::lock_as_worker(&worker.state)?;
    // The link's thread needs the paths of the data sockets, which are not known until later.
    let sockets_cell = Arc::new(OnceLock::<Sockets>::new());
    let streams_cell = Arc::new(OnceLock::new());
    let (sender, streams) = sync_channel(1);
    let link = start_link(worker, frames, sockets_cell.clone(), streams_cell.clone());

    match link.receive()? {
        // The UUID chooses the back end of all later requests, so it must be of the offered kind.
        Message::Offer(offer) if offer.spec.id.kind() == Kind::Vm => {
            streams_cell.get_or_init(|| (DataChannel::Changes, sender));
            receive_vm(worker, &link, peer, &offer, &sockets_cell, &streams)
        }
        Message::ContainerOffer(offer) => {
            streams_cell.get_or_init(|| (DataChannel::Copy, sender));
            container_target::receive(worker, &link, peer, &offer, &streams)
        }
        message => Err(message.into_error()),
    }
}

fn receive_vm(
    worker: &Worker,
    link: &Link,
    peer: &str,
    offer: &Offer,
    sockets_cell: &OnceLock<Sockets>,
    streams: &Receiver<UnixStream>,
) -> Result<MigrationChecks> {
    // Check the offer, and wait for the source to start or to decline.
    worker.policy.check_vms_allowed()?;
    let id = &offer.spec.id;
    let mut replica = None;
    if !worker.context.is_dry_run && worker.state.has(id, REPLICA)? {
        replica = Some(Replica::open(worker, id, LOCK_TIMEOUT)?);
    }
    let host = TargetHost::new(
        worker,
        offer,
        &ReplicaRecord::read(&worker.state, id)?.unwrap_or_default(),
    )?;
    let mut arrival = plan_and_check(worker, &host, offer);
    let lease_owner = check_failover(worker, offer, &mut arrival);
    let shared = shared_storages(&host, &offer.spec);
    let checks = arrival.checks.clone();
    let reused = host.reused_disks(&arrival.spec);
    link.send(&Message::Answer {
        newest_format: Some(NEWEST_FORMAT),
        takes_snapshots: true,
        lease_owner,
        reused: reused.clone(),
        checks: checks.clone(),
        copied: arrival.copied.clone(),
        shared: shared.clone(),
    });
    let may_start = checks.failure().is_none() && !worker.context.is_dry_run;
    let initial_files = match link.receive()? {
        Message::Start(files) if may_start => files,
        Message::Decline => return Ok(checks),
        message => return Err(message.into_error()),
    };

    let _lockspace_lock = join_for_arrival(worker, &arrival.spec)
        .inspect_err(|cause| link.send(&Message::Failed(cause.clone())))?;

    // Store the journal and the spec. The hook, which libvirt runs before it starts a VM, reads the
    // journal. Until the transfer is complete, a failure goes through `abort`, which removes it.
    worker.system.install_hook(&worker.state)?;
    let _migration_lock = journal::lock(&worker.state, &offer.id, Duration::ZERO)?;
    let reservation = Reservation::take(worker, offer, &arrival.spec)?;
    let journal = Journal {
        copied: arrival.copied.clone(),
        shared,
        was_running: offer.running.is_some() && !offer.is_paused,
        ..Journal::new(
            &offer.id,
            &arrival.spec.id,
            &arrival.spec.name,
            peer,
            MigrationPhase::Receiving,
        )
    };
    let mut side = Side::begin(worker, &VmHandover, link, journal)?;
    let qemu_user = host.qemu_user();
    if let Err(cause) = reservation.store_spec_and_unlock(worker, offer, &arrival.spec, qemu_user) {
        abort(link, &mut side, &cause)?;
        return Err(cause);
    }

    // Receive the disks and the memory.
    let sockets = sockets_cell.get_or_init(|| Sockets::new(worker, &offer.id, &arrival.spec.name));
    let transfer = Transfer::new(worker, link, offer, arrival, sockets, qemu_user);
    let reuse = replica.map(|replica| ReplicaReuse {
        replica,
        disks: reused.into_keys().collect(),
        streams,
    });
    let transferred = transfer.run(&side, &initial_files, reuse);
    vote_or_abort(link, &mut side, transferred)?;
    Ok(checks)
}

/// Returns the plan for the offered VM: its spec on this host, the disks that must be copied, and
/// the results of the checks that say whether it can move here.
fn plan_and_check(worker: &Worker, host: &TargetHost<'_>, offer: &Offer) -> Arrival {
    let mut arrival = plan_arrival(host, offer);
    if let Err(why) = check_no_conflict(worker, offer, &arrival.spec) {
        arrival.checks.checks.push(CheckKind::State.failed_with(&why));
    }
    arrival
}

/// Adds the check that a VM with failover keeps it here, and returns this host's name for its lease.
fn check_failover(worker: &Worker, offer: &Offer, arrival: &mut Arrival) -> Option<LeaseOwner> {
    match check_arrival(worker, &offer.spec, arrival) {
        Ok(owner) => owner,
        Err(why) => {
            let name = &arrival.spec.name;
            let node = &worker.context.node;
            arrival.checks.checks.push(CheckKind::State.failed(format!(
                "{name} would lose its failover on {node}, so set --failover false first, or \
                 correct this: {why}"
            )));
            None
        }
    }
}

/// The locks that keep other workers from taking the VM's name or UUID until its spec is stored.
struct Reservation {
    _names_lock: File,
    _vm_lock: File,
}

impl Reservation {
    /// Takes the locks, and repeats the check that `plan_and_check` made without them.
    fn take(worker: &Worker, offer: &Offer, spec: &VmSpec) -> Result<Self> {
        let names_lock = lock_names(worker)?;
        let vm_lock = worker.state.lock(&spec.id, LockMode::Exclusive, LOCK_TIMEOUT)?;
        check_no_conflict(worker, offer, spec)?;
        Journal::check_id_is_unused(&worker.state, &offer.id)?;
        Ok(Self { _names_lock: names_lock, _vm_lock: vm_lock })
    }

    /// Stores the VM's spec, and then releases the locks, even if that has failed.
    fn store_spec_and_unlock(
        self,
        worker: &Worker,
        offer: &Offer,
        spec: &VmSpec,
        qemu_user: QemuUser,
    ) -> Result<()> {
        write_record(worker, spec, qemu_user)?;
        // From now on, the source's record counts as outdated here. So this host is not locked out
        // if an operator keeps its copy while the storage cannot be written.
        // Generation 0 is the default of a VM for which the source has stored none.
        let generation = if offer.generation == 0 { 0 } else { u64::from(offer.generation) + 1 };
        let local = LocalOwnership { generation, stores_secrets: offer.stores_secrets };
        local.write(&worker.state, &spec.id)
    }
}

/// Starts the link, which carries the messages to and from the source.
///
/// The link's thread also serves this host's agent, which asks for a connection to the local QEMU
/// or qemu-nbd for each data stream. A reply without a socket means that there is no connection.
/// The worker itself reads the streams of the kind in `streams_cell`, which it gets through that.
fn start_link(
    worker: &Worker,
    frames: Receiver<Vec<u8>>,
    sockets_cell: Arc<OnceLock<Sockets>>,
    streams_cell: Arc<OnceLock<(DataChannel, SyncSender<UnixStream>)>>,
) -> Link {
    let channel = worker.channel.clone();
    Link::start(&worker.channel, frames, move |kind| {
        if let Some((_, streams)) = streams_cell.get().filter(|(own_kind, _)| *own_kind == kind)
            && let Ok(stream) = channel.open_stream()
        {
            // A connection that nobody expects is closed.
            let _ = streams.try_send(stream);
        } else if let Some(sockets) = sockets_cell.get()
            && let Some(stream) = sockets.connect(kind)
        {
            channel.send_socket(&VmEvent::Stream(kind), stream.as_fd());
        } else {
            channel.send(&VmEvent::Stream(kind));
        }
    })
}

/// Returns the storages of a VM's disks and CD on which this host sees the source's probe, a
/// marker that the source has just written to each of them.
fn shared_storages(host: &TargetHost<'_>, spec: &VmSpec) -> BTreeSet<String> {
    let disk_storages = spec.disks.iter().filter_map(|disk| disk.chain.volume.storage());
    let cd_storage = spec.cd_images().filter_map(|cd| cd.dir.storage.as_deref());
    let seen = disk_storages.chain(cd_storage).filter(|storage| host.sees_probe(storage));
    seen.map(str::to_owned).collect()
}

/// Checks that the VM's UUID, files and name are unused on this host, and that the host may have
/// one more VM.
fn check_no_conflict(worker: &Worker, offer: &Offer, spec: &VmSpec) -> Result<()> {
    let domains = worker.hypervisor.list()?;
    let name = &spec.name;
    let is_migrating = journal::find_lock(&worker.state, &spec.id)?.is_some();
    if !is_migrating && let Some(copy) = worker.state.read_spec(&spec.id)? {
        return Err(diverged_copy_error(worker, &copy.name));
    }
    if is_migrating
        || domains.iter().any(|(id, _)| *id == spec.id)
        || worker.state.read(&spec.id)?.is_some()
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
    if let Some((id, _)) = domains.iter().find(|(_, other)| other.eq_ignore_ascii_case(name)) {
        let node = &worker.context.node;
        let other_spec = worker.state.read_spec(id)?;
        let was_renamed = other_spec.is_some_and(|other| !other.name.eq_ignore_ascii_case(name));
        if !was_renamed {
            fail!(
                Exists,
                "{node} already has another VM named {name}: rename one of them, or choose another \
                 node"
            );
        }
        // Only a stopped VM can arrive under another name of its domain.
        if offer.running.is_some() {
            fail!(
                Exists,
                "libvirt on {node} still knows a renamed VM as {name}: stop that VM and change any \
                 of its settings, or migrate this one while it is stopped"
            );
        }
    }
    check_room(worker, name, &domains)
}
