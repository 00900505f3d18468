//! Replicas: copies of other nodes' guests, each as it was at one point in time. Those of containers are in
//! [`container`].
//!
//! The replica of a VM consists of ordinary volumes and a [record](record). In a *round*, the VM's node (the
//! source) sends the blocks that have changed, and the replica's node (the target) *stages* them in a log.
//! One write of the record commits the new point in time. Only then is the log *merged* into the volumes.
//! A new volume is no part of the replica until that commit, so it is written directly.
//!
//! The source keeps no state but its dirty bitmaps. The record names, for each disk, the
//! [marks](tracking) by which the source can tell what has changed since. Without a valid one, both sides
//! hash the disk, and the blocks that differ are sent.
//!
//! A migration to the target makes the replica's volumes those of the VM (`live`, `handover`).
//!
//! # Lock order
//!
//! The source holds the VM's lock, and yields it to any other operation. The target holds the replica's
//! own lock, which comes before `names` and the VM's.
//!
//! # What a crash leaves
//!
//! | When | What is left | What the next [`Replica::open`] or round does |
//! | --- | --- | --- |
//! | while a volume is created | garbage | deletes it |
//! | during the transfer | a log, and partial volumes | deletes the log, and resumes the volumes |
//! | after the commit | torn volumes, and their log | merges the log again |
//! | before the reply | a source with two bitmaps | uses the one that the record names |
//! | during a migration | torn volumes, and an undo log | merges that log |

pub(crate) mod container;
mod frames;
mod handover;
pub(crate) mod live;
mod record;
mod sender;
mod sink;
mod source;
mod store;
mod target;
#[cfg(test)]
mod tests;
pub(crate) mod tracking;

use std::sync::mpsc::Receiver;

use peerage_guest::vm::replica::{ReplicaRequest, StoredReplica};
use peerage_guest::vm::{VmId, VmUsage, VolumeUsage};
use peerage_vm::Result;
use tracing::warn;

use self::container::{ContainerReplica, ContainerReplicaRecord};
pub(crate) use self::handover::{can_keep, end, end_if_taken, keep};
pub(crate) use self::record::ReplicaRecord;
pub(crate) use self::store::Replica;
use crate::channel::peer::unexpected_message;
use crate::operations::usage::volume_usage;
use crate::state::{LOCK_TIMEOUT, REPLICA};
use crate::worker::Worker;

/// Carries out any request but a promotion, which is a takeover.
pub(crate) fn serve(
    worker: &Worker,
    request: ReplicaRequest,
    frames: Receiver<Vec<u8>>,
) -> Result<Vec<StoredReplica>> {
    let is_container = request.guest().is_some_and(VmId::is_container);
    match request {
        ReplicaRequest::List => {
            return Ok(read_all(worker)?.into_iter().map(|(replica, _)| replica).collect());
        }
        _ if worker.context.is_dry_run => {}
        ReplicaRequest::Send(order) => source::send(worker, &order, frames)?,
        ReplicaRequest::Receive(id, peer) if is_container => {
            container::receive_round(worker, &id, &peer, &frames)?
        }
        ReplicaRequest::Receive(id, peer) => target::receive(worker, &id, &peer, &frames)?,
        ReplicaRequest::Untrack(id, peer) if is_container => {
            worker.state.remove_file(&id, &container::index_extension(&peer))?
        }
        ReplicaRequest::Untrack(id, peer) => source::untrack(worker, &id, &peer)?,
        ReplicaRequest::Discard(id) if is_container => {
            ContainerReplica::lock(worker, &id, LOCK_TIMEOUT)?.discard()?
        }
        ReplicaRequest::Discard(id) => Replica::lock(worker, &id, LOCK_TIMEOUT)?.discard()?,
        ReplicaRequest::Promote(..) => return Err(unexpected_message()),
    }
    Ok(Vec::new())
}

/// Finishes the work on a replica that a dead or cancelled worker has left.
pub(crate) fn recover(worker: &Worker, id: &VmId) -> Result<()> {
    if id.is_container() { container::recover(worker, id) } else { store::recover(worker, id) }
}

/// Returns the storages that each replica uses, without sizes, which would make them count as disks.
pub(crate) fn list_usage(worker: &Worker) -> Result<Vec<VmUsage>> {
    let usages = read_all(worker)?.into_iter().map(|(replica, volumes)| VmUsage {
        id: Some(replica.uuid),
        name: format!("{} (replica)", replica.name),
        volumes,
        bridges: Vec::new(),
        is_replica: true,
    });
    Ok(usages.collect())
}

/// Describes the replicas of this host. One that cannot be read must not hide the others.
fn read_all(worker: &Worker) -> Result<Vec<(StoredReplica, Vec<VolumeUsage>)>> {
    let mut replicas = Vec::new();
    for id in worker.state.list(REPLICA)? {
        match read(worker, &id) {
            Ok(replica) => replicas.extend(replica),
            Err(error) => warn!(vm = %id, %error, "cannot read the record of a replica"),
        }
    }
    Ok(replicas)
}

fn read(worker: &Worker, id: &VmId) -> Result<Option<(StoredReplica, Vec<VolumeUsage>)>> {
    if id.is_container() {
        return Ok(ContainerReplicaRecord::read(&worker.state, id)?.map(|record| {
            let storage = Some(record.storage.clone());
            (record.describe(id.clone()), vec![VolumeUsage { storage, ..VolumeUsage::default() }])
        }));
    }
    Ok(ReplicaRecord::read(&worker.state, id)?.map(|record| {
        let volumes = record.chains().map(|chain| volume_usage(worker, &chain.volume)).collect();
        (record.describe(id.clone()), volumes)
    }))
}
