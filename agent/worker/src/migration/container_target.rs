//! The target's part in the migration of a container. It unpacks each tree into the staging instance,
//! and takes a snapshot after each but the last.

use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use peerage_guest::vm::snapshot::SNAPSHOTS_MAX;
use peerage_guest::vm::{CheckKind, MigrationChecks, MigrationPhase, printable};
use peerage_vm::container::{ContainerHost as _, ContainerSpec, Plan, plan_arrival};
use peerage_vm::format::NEWEST_FORMAT;
use peerage_vm::{Result, fail};
use tracing::info;

use super::container::ContainerHandover;
use super::container_offer::ContainerOffer;
use super::container_source::first_journal;
use super::link::{Link, Message, request_stream};
use super::side::Side;
use super::target_transfer::{unexpected_message_error, vote_or_abort};
use crate::channel::Channel;
use crate::container::record::{Record, staging_name};
use crate::container::tree::Layout;
use crate::container::{Containers, Root};
use crate::firewall;
use crate::replica::container::{ContainerReplica, ContainerReplicaRecord};
use crate::state::LOCK_TIMEOUT;
use crate::state::migration_journal::{self as journal, Journal};
use crate::system::memory::free_memory;
use crate::worker::Worker;

/// Takes the target's part from the offer on. `streams` yields the data connections.
pub(super) fn receive(
    worker: &Worker,
    link: &Link,
    peer: &str,
    offer: &ContainerOffer,
    streams: &Receiver<UnixStream>,
) -> Result<MigrationChecks> {
    let containers = Containers::new(worker)?;
    let (plan, checks) = plan_and_check(&containers, offer)?;
    let uses_replica = offer.has_replica
        && ContainerReplicaRecord::read(&worker.state, &offer.spec.id)
            .is_ok_and(|record| record.is_some_and(|record| record.point.is_some()));
    link.send(&Message::Answer {
        newest_format: Some(NEWEST_FORMAT),
        takes_snapshots: true,
        lease_owner: None,
        // The index of the container's only disk. The marks are compared with the changes.
        reused: uses_replica.then(|| (0, String::new())).into_iter().collect(),
        checks: checks.clone(),
        copied: BTreeSet::new(),
        shared: BTreeSet::new(),
    });
    let plan = match (link.receive()?, plan) {
        (Message::Start(_), Some(plan)) if !worker.context.is_dry_run => plan,
        (Message::Decline, _) => return Ok(checks),
        (message, _) => return Err(message.into_error()),
    };

    // The record comes first, so that an abort never deletes a container that was here before. A
    // recovery undoes a record that has no journal.
    let _migration_lock = journal::lock(&worker.state, &offer.id, Duration::ZERO)?;
    Journal::check_id_is_unused(&worker.state, &offer.id)?;
    let mut record = Record {
        snapshots: offer.snapshots.clone(),
        current_snapshot: offer.current_snapshot.clone(),
        ..Record::new(plan.spec)
    };
    let lock = containers.lock_new(&record.spec.id)?;
    containers.reserve(&mut record)?;
    let journal = first_journal(offer, peer, MigrationPhase::Receiving);
    let mut side = Side::begin(worker, &ContainerHandover, link, journal)?;
    drop(lock);

    let transferred =
        transfer(&containers, link, &record, streams, uses_replica.then_some(&offer.spec));
    vote_or_abort(link, &mut side, transferred)?;
    Ok(checks)
}

/// Returns the container as it would be here, unless one of the checks has failed.
fn plan_and_check(
    containers: &Containers<'_>,
    offer: &ContainerOffer,
) -> Result<(Option<Plan>, MigrationChecks)> {
    containers.worker.policy.check_containers_allowed()?;
    let names: BTreeSet<_> = offer.snapshots.iter().map(|snapshot| &snapshot.name).collect();
    let expected_unique_names = offer.snapshots.len().min(SNAPSHOTS_MAX);
    if offer.format > NEWEST_FORMAT || names.len() != expected_unique_names {
        fail!(
            Failed,
            "the other node has sent an unexpected message: upgrade both nodes to the same version"
        );
    }
    let mut checks = MigrationChecks { checks: Vec::new(), free_memory: Some(free_memory()) };
    let storage = offer.storage.as_ref().unwrap_or(&offer.spec.root.storage);
    let mut plan = None;
    let mut failure = None;
    if let Err(why) = containers.location(storage) {
        failure = Some(CheckKind::Storage.failed(format!("{why}; --storage chooses another")));
    }
    for card in &offer.spec.cards {
        if let Err(why) = containers.bridge(&card.network) {
            failure = Some(CheckKind::Network.failed_with(&why));
        }
    }
    if failure.is_none() {
        match fit(containers, offer) {
            Ok(fitted) => plan = Some(fitted),
            Err(why) => failure = Some(CheckKind::State.failed_with(&why)),
        }
    }

    checks.checks.extend(failure);
    if let Some(plan) = &plan {
        let storage = printable(storage);
        checks.checks.push(CheckKind::Storage.ok(format!("the container is copied to {storage}")));
        checks.checks.push(CheckKind::Network.ok("the target has the container's networks"));
        checks.checks.extend(plan.warnings.iter().map(|warning| CheckKind::State.warning(warning)));
    }
    Ok((plan, checks))
}

fn fit(containers: &Containers<'_>, offer: &ContainerOffer) -> Result<Plan> {
    let mut plan = plan_arrival(containers, &offer.spec, offer.storage.as_deref())?;
    if journal::find_lock(&containers.worker.state, &plan.spec.id)?.is_some() {
        fail!(Busy, "the container is being migrated: see `peerage guest migration list`");
    }
    containers.check_no_diverged_copy(&plan.spec.id)?;
    containers.check_room(&plan.spec)?;
    firewall::check_loadable(&containers.worker.state, &plan.spec.id, plan.spec.firewall)?;
    containers.fit_disk(&mut plan, offer.used_bytes, offer.snapshots.len())?;
    Ok(plan)
}

/// Receives the container, and returns once all of it is on this host's storage. With `replicated`, the
/// source's spec, its own files come as changes to this host's replica.
fn transfer(
    containers: &Containers<'_>,
    link: &Link,
    record: &Record,
    streams: &Receiver<UnixStream>,
    replicated: Option<&ContainerSpec>,
) -> Result<()> {
    let channel = &containers.worker.channel;
    let spec = &record.spec;
    let mut root = containers.stage_empty(spec)?;
    link.send(&Message::Report(Some(MigrationPhase::Receiving)));

    for snapshot in &record.snapshots {
        receive_tree(channel, link, streams, &spec.name, &root)?;
        drop(root);
        containers.engine.take_snapshot(&staging_name(&spec.id), snapshot.name.as_str())?;
        root = containers.open_staging(spec)?;
        root.clear()?;
    }
    if let Some(offered) = replicated {
        let mut replica = ContainerReplica::lock(containers.worker, &spec.id, LOCK_TIMEOUT)?;
        replica.receive(request_stream(channel, link, streams)?, offered.clone())?;
        replica.unpack_into(&root)?;
    } else {
        receive_tree(channel, link, streams, &spec.name, &root)?;
    }
    root.check_architecture()?;
    root.sync()?;
    match link.receive()? {
        Message::Complete { .. } => Ok(()),
        message => Err(unexpected_message_error(message)),
    }
}

/// Asks the source for the next tree of files, and unpacks it.
fn receive_tree(
    channel: &Channel,
    link: &Link,
    streams: &Receiver<UnixStream>,
    name: &str,
    root: &Root,
) -> Result<()> {
    info!(container = name, "receiving files");
    root.unpack(channel, name, request_stream(channel, link, streams)?, Layout::Plain)
}
