//! The source's part in the migration of a container: it sends the snapshots, shuts the container
//! down, and sends its files. Each tree is a tar stream on a data connection of its own.

use std::collections::BTreeSet;
use std::io::{self, BufWriter};
use std::net::Shutdown;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use peerage_guest::vm::{
    CheckKind, Departure, MigrationCheck, MigrationChecks, MigrationPhase, VmId,
};
use peerage_vm::Result;
use peerage_vm::format::Stored as _;

use super::container::{ContainerHandover, stop_and_lock};
use super::container_offer::ContainerOffer;
use super::link::{Link, Message};
use super::source::transfer::expect_report;
use super::source::{abort, accept_or_decline, commit_and_report_downtime, store_journal};
use crate::channel::Channel;
use crate::container::record::Record;
use crate::container::{Containers, Root};
use crate::error::AtPath as _;
use crate::records::state_files::StateFiles;
use crate::replica::container::send_changes;
use crate::state::migration_journal::Journal;
use crate::state::{LockMode, migration_journal as journal};
use crate::worker::Worker;

const BUFFER_BYTES: usize = 256 << 10;

/// Checks a migration and, unless it is a dry run or a check fails, carries it out.
pub(crate) fn send(
    worker: &Worker,
    departure: &Departure,
    frames: Receiver<Vec<u8>>,
) -> Result<MigrationChecks> {
    let _worker_lock = journal::lock_as_worker(&worker.state)?;
    let link = Link::start(&worker.channel, frames, |_data_channel| {});
    let containers = Containers::new(worker)?;
    let (record, lock) = containers.lock(&departure.vm, LockMode::Shared)?;
    // The lock keeps the container from starting, which a dry run must not do for long.
    let lock = if worker.context.is_dry_run {
        drop(lock);
        None
    } else {
        Some(lock)
    };

    let spec = &record.spec;
    let offer = ContainerOffer {
        id: VmId::from_random(rand::random()),
        format: spec.lowest_format(),
        spec: spec.clone(),
        snapshots: record.snapshots.clone(),
        current_snapshot: record.current_snapshot.clone(),
        storage: departure.storage.clone(),
        used_bytes: containers.used_bytes(spec)?,
        is_running: !containers.engine.require(&spec.instance_name())?.is_stopped(),
        has_replica: departure.has_replica,
    };
    let own_checks = check(&containers, &record)?;
    link.send(&Message::ContainerOffer(offer.clone().into()));
    let (mut checks, uses_replica) = match link.receive()? {
        Message::Answer { checks, reused, .. } => (checks, !reused.is_empty()),
        message => return Err(message.into_error()),
    };
    checks.checks.splice(0..0, own_checks);
    if !accept_or_decline(worker, &link, &checks) {
        return Ok(checks);
    }

    let _migration_lock = journal::lock(&worker.state, &offer.id, Duration::ZERO)?;
    let journal = first_journal(&offer, &departure.peer, MigrationPhase::Sending);
    let mut side = store_journal(worker, &ContainerHandover, &link, journal)?;
    drop(lock);
    let replica_node = uses_replica.then_some(departure.peer.as_str());
    if let Err(cause) = transfer(&containers, &link, &offer, replica_node) {
        return Err(abort(&link, &mut side, cause));
    }
    commit_and_report_downtime(worker, &link, &mut side, None)?;
    Ok(checks)
}

/// Returns the first journal of either side.
pub(super) fn first_journal(offer: &ContainerOffer, peer: &str, phase: MigrationPhase) -> Journal {
    Journal {
        // The index of the container's only disk.
        copied: BTreeSet::from([0]),
        was_running: offer.is_running,
        ..Journal::new(&offer.id, &offer.spec.id, &offer.spec.name, peer, phase)
    }
}

/// Returns the checks that need nothing of the target.
fn check(containers: &Containers<'_>, record: &Record) -> Result<Vec<MigrationCheck>> {
    let spec = &record.spec;
    let name = &spec.name;
    let instance = containers.engine.require(&spec.instance_name())?;
    let state = if let Err(why) = containers.check_unedited(spec) {
        CheckKind::State.failed_with(&why)
    } else if instance.is_frozen() {
        CheckKind::State
            .failed(format!("{name} is paused, so it cannot shut down: resume it first"))
    } else if instance.is_stopped() {
        CheckKind::State.ok(format!("{name} is stopped"))
    } else {
        CheckKind::State.warning(format!(
            "{name} is restarted: it is shut down, copied, and started on the target"
        ))
    };
    let mut checks = vec![state.for_any_target()];

    for snapshot in containers.list_snapshots(record)?.snapshots {
        if let Some(why) = snapshot.problem {
            let message = format!("the snapshot {} cannot move, because {why}", snapshot.name);
            checks.push(CheckKind::Snapshots.failed(message).for_any_target());
        }
    }
    if !spec.mounts.is_empty() && !containers.worker.context.may_pass_devices {
        checks.push(CheckKind::Permission.failed(format!(
            "{name} would get directories of the target, so it moves only with `peerage guest \
             migrate`, by a user who has guest.passthrough on that node"
        )));
    }
    if !spec.devices.is_empty() && !containers.worker.context.may_pass_devices {
        checks.push(CheckKind::Permission.failed(format!(
            "{name} would get devices of the target, so it moves only with `peerage guest \
             migrate`, by a user who has guest.passthrough on that node"
        )));
    }
    Ok(checks)
}

/// Sends the container, and waits for the target's vote. `replica_node` is the target's ID if that uses
/// its replica.
fn transfer(
    containers: &Containers<'_>,
    link: &Link,
    offer: &ContainerOffer,
    replica_node: Option<&str>,
) -> Result<()> {
    let channel = &containers.worker.channel;
    let spec = &offer.spec;
    link.send(&Message::Start(StateFiles::default()));
    expect_report(link.receive()?, MigrationPhase::Receiving)?;

    // The total is an estimate: each snapshot counts as much as the current files.
    let tree_count = offer.snapshots.len() as u64 + 1;
    let total = offer.used_bytes.saturating_mul(tree_count);
    let mut done = 0;

    for snapshot in &offer.snapshots {
        wait_until_listening(link)?;
        channel.report(format_args!("sending the snapshot {}", snapshot.name));
        let root = containers.open_snapshot(spec, snapshot.name.as_str())?;
        send_tree(channel, root, &mut done, total)?;
        containers.close_snapshot(spec)?;
    }
    wait_until_listening(link)?;
    stop_and_lock(containers, spec)?;
    if let Some(peer) = replica_node {
        channel.report("sending the changes since the replica");
        send_changes(containers, &mut containers.load(&spec.id)?, peer, &channel.open_stream()?)?;
    } else {
        channel.report(format_args!("sending the files of {}", spec.name));
        send_tree(channel, containers.open_own_root(spec)?, &mut done, total)?;
    }

    link.send(&Message::Complete { cookie: None, files: StateFiles::default() });
    expect_report(link.receive()?, MigrationPhase::Ready)?;
    channel.check_cancelled()?;
    containers.check_stopped(spec)
}

/// Sends the files on a new data connection, and closes `root`. `done` and `total` count the bytes
/// of all trees.
fn send_tree(channel: &Channel, root: Root, done: &mut u64, total: u64) -> Result<()> {
    let stream = channel.open_stream()?;
    let output = BufWriter::with_capacity(BUFFER_BYTES, &stream);
    let output = root.pack(output, "the target", &mut |bytes| {
        *done += bytes;
        channel.progress(*done, total.max(*done));
        channel.check_cancelled()
    })?;
    output.into_inner().map_err(io::Error::from).at("the target")?;
    // The target closes its end once it has read everything.
    stream.shutdown(Shutdown::Write).at("the target")?;
    io::copy(&mut &stream, &mut io::sink()).at("the target").map(drop)
}

fn wait_until_listening(link: &Link) -> Result<()> {
    match link.receive()? {
        Message::Listening => Ok(()),
        message => Err(message.into_error()),
    }
}
