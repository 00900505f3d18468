//! The later snapshots that a rollback destroys, because ZFS returns only to a volume's newest one.

use std::collections::BTreeMap;

use peerage_guest::vm::snapshot::Snapshot;
use peerage_vm::spec::Disk;
use peerage_vm::{Result, fail};

use crate::storage::snapshots::{check_deletable, list_linear, newer_than};
use crate::worker::Worker;

/// Returns, for each of `snapshots`, the names of those that a rollback to it would destroy. They
/// include the snapshots of other programs.
pub(crate) fn find(
    worker: &Worker,
    disks: &[Disk],
    snapshots: &[Snapshot],
) -> Result<BTreeMap<String, Vec<String>>> {
    let mut later = BTreeMap::<String, Vec<String>>::new();
    if snapshots.is_empty() {
        return Ok(later);
    }
    for disk in disks {
        let on_disk = list_linear(worker, disk)?;
        for snapshot in snapshots {
            for newer in newer_than(&on_disk, &snapshot.name) {
                let names = later.entry(snapshot.name.clone()).or_default();
                if !names.contains(&newer.name) {
                    names.push(newer.name.clone());
                }
            }
        }
    }
    Ok(later)
}

/// Returns the snapshots that a rollback of these disks destroys. Fails unless the user has
/// `confirmed` each, and the storage would delete it.
pub(crate) fn check_confirmed(
    worker: &Worker,
    disks: &[Disk],
    name: &str,
    confirmed: &[String],
) -> Result<Vec<String>> {
    let mut destroyed = Vec::new();
    for disk in disks {
        let on_disk = list_linear(worker, disk)?;
        let newer = newer_than(&on_disk, name);
        check_deletable(disk, newer)?;
        for snapshot in newer {
            if !destroyed.contains(&snapshot.name) {
                destroyed.push(snapshot.name.clone());
            }
        }
    }

    if destroyed.iter().any(|snapshot| !confirmed.contains(snapshot)) {
        fail!(
            Refused,
            "a rollback to {name} would destroy the later snapshots {names}: remove them first, or \
             roll this VM back by itself and confirm that",
            names = destroyed.join(", ")
        );
    }
    Ok(destroyed)
}

/// Fails if a disk has a snapshot after `name` that is not among the `confirmed` ones. A rollback
/// may be retried long after its confirmation.
pub(super) fn check_none_added(
    worker: &Worker,
    disk: &Disk,
    name: &str,
    confirmed: &[String],
) -> Result<()> {
    let on_disk = list_linear(worker, disk)?;
    let newer = newer_than(&on_disk, name).iter().map(|snapshot| snapshot.name.as_str());
    let added: Vec<&str> =
        newer.filter(|later| !confirmed.iter().any(|accepted| accepted == later)).collect();
    if !added.is_empty() {
        fail!(
            Refused,
            "the rollback would destroy snapshots of {path} that were taken after its confirmation: \
             {names}; save what you need of them, and remove them with `zfs destroy`",
            path = disk.path(),
            names = added.join(", ")
        );
    }
    Ok(())
}
