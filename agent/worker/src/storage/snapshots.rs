//! The steps on the snapshots that a storage takes, which are the same for every storage driver.
//!
//! A volume can also have *foreign* snapshots, such as those of a replication tool. A *link* is
//! the snapshot of a template from which a linked clone was made. The storage deletes it with the
//! clone.

use std::panic::resume_unwind;
use std::thread;

use peerage_vm::spec::{Disk, Volume};
use peerage_vm::storage::SnapshotMethod;
use peerage_vm::{Result, fail};

use crate::storage_driver::{SnapshotStore, StorageSnapshot};
use crate::worker::Worker;

/// How the names of links begin. A user's snapshot has no dot in its name.
const LINK_PREFIX: &str = "peerage.link.";

/// Returns a name for a link, which no other clone of the template has.
pub(crate) fn new_link_name() -> String {
    format!("{LINK_PREFIX}{:016x}", rand::random::<u64>())
}

/// Deletes the links that interrupted clones have left. They would keep old data once the disk is
/// written to. The caller holds the VM's lock, so no clone is being made.
pub(crate) fn delete_links(worker: &Worker, disk: &Disk) -> Result<()> {
    for snapshot in list(worker, disk)? {
        if snapshot.name.starts_with(LINK_PREFIX) {
            delete(worker, disk, &snapshot.name)?;
        }
    }
    Ok(())
}

/// Returns a warning if the volume of a disk that moves has snapshots, which are then foreign.
pub(crate) fn foreign_loss_warning(worker: &Worker, disk: &Disk) -> Result<Option<String>> {
    let snapshots = list(worker, disk)?;
    let Some(first) = snapshots.iter().find(|snapshot| !snapshot.name.starts_with(LINK_PREFIX))
    else {
        return Ok(None);
    };
    Ok(Some(format!(
        "the old volume of {disk} is deleted with the snapshots that other programs have taken, \
         such as {name}",
        disk = disk.name(),
        name = first.name
    )))
}

fn store<'a>(worker: &'a Worker, disk: &'a Disk) -> Option<Box<dyn SnapshotStore + 'a>> {
    worker.drivers.snapshots(&disk.chain.volume)
}

/// Returns a disk's snapshots, or none if its storage takes none.
pub(crate) fn list(worker: &Worker, disk: &Disk) -> Result<Vec<StorageSnapshot>> {
    match store(worker, disk) {
        Some(store) => store.list(),
        None => Ok(Vec::new()),
    }
}

/// Takes a snapshot of each of these disks whose storage takes them.
pub(crate) fn take(worker: &Worker, disks: &[&Disk], name: &str) -> Result<()> {
    let stores: Vec<_> = disks.iter().filter_map(|disk| store(worker, disk)).collect();
    let has_rbd_disk = disks.iter().any(|disk| matches!(disk.chain.volume, Volume::Rbd(_)));
    if !has_rbd_disk {
        return stores.iter().try_for_each(|store| store.take(name));
    }

    // These run in parallel, because the guest may be paused or frozen meanwhile, and Ceph can need
    // a second for each.
    thread::scope(|scope| {
        let threads: Vec<_> = stores.iter().map(|store| scope.spawn(|| store.take(name))).collect();
        let mut outcome = Ok(());
        for thread in threads {
            outcome = outcome.and(thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        outcome
    })
}

/// Rolls a disk back, if its storage takes the snapshots. No QEMU may have it open.
pub(crate) fn roll_back(worker: &Worker, disk: &Disk, name: &str) -> Result<()> {
    match store(worker, disk) {
        Some(store) => store.roll_back(name),
        None => Ok(()),
    }
}

/// Deletes a snapshot, if the disk's storage has it.
pub(crate) fn delete(worker: &Worker, disk: &Disk, name: &str) -> Result<()> {
    let Some(store) = store(worker, disk) else { return Ok(()) };
    if store.list()?.iter().any(|snapshot| snapshot.name == name) {
        store.delete(name)?;
    }
    Ok(())
}

/// Returns the snapshots of a disk that must all be deleted before it can return to an earlier one,
/// oldest first.
pub(crate) fn list_linear(worker: &Worker, disk: &Disk) -> Result<Vec<StorageSnapshot>> {
    if disk.capabilities().snapshots == SnapshotMethod::LinearStorage {
        list(worker, disk)
    } else {
        Ok(Vec::new())
    }
}

/// Returns those of `snapshots`, which are in the order of their age, that are newer than `name`.
pub(crate) fn newer_than<'s>(
    snapshots: &'s [StorageSnapshot],
    name: &str,
) -> &'s [StorageSnapshot] {
    match snapshots.iter().position(|snapshot| snapshot.name == name) {
        Some(position) => &snapshots[position + 1..],
        None => &[],
    }
}

/// Checks that the storage would delete these snapshots of a disk.
pub(crate) fn check_deletable<'s>(
    disk: &Disk,
    snapshots: impl IntoIterator<Item = &'s StorageSnapshot>,
) -> Result<()> {
    for snapshot in snapshots {
        if let Some(why) = &snapshot.obstacle {
            fail!(
                Refused,
                "{disk} has a snapshot that cannot be deleted: {why}",
                disk = disk.name()
            );
        }
    }
    Ok(())
}

/// Checks that a disk's volume can be deleted together with its snapshots.
pub(crate) fn check_volume_deletable(worker: &Worker, disk: &Disk) -> Result<()> {
    check_deletable(disk, &list(worker, disk)?)
}
