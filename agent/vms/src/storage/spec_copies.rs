//! The copies of a VM's spec that are kept beside its disks, so that the spec outlives the node.
//!
//! A copy also names the node that owns the VM. If that is another node, `check_owner` keeps this
//! node from deleting the disks. Other hosts can write a copy, so nothing else in it is trusted.

use std::collections::BTreeMap;

use peerage_guest::vm::VmId;
use peerage_model::guests::machine_id_hash;
use peerage_vm::format::Stored as _;
use peerage_vm::spec::{VmSpec, Volume};
use peerage_vm::storage::VolumeLocation;
use peerage_vm::{Result, fail};
use serde_json::json;

use crate::worker::Worker;

/// Writes a copy into each directory and volume group that has a disk.
pub(crate) fn write(worker: &Worker, spec: &VmSpec) -> Result<()> {
    for volume in volumes_by_location(spec).values() {
        check_owner(worker, &spec.id, volume)?;
    }
    take_over(worker, spec)
}

/// Writes the copies, and overwrites those of another node. That node must have released the VM.
pub(crate) fn take_over(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let copy = json!({
        "format": spec.lowest_format(),
        "node": worker.context.node,
        "host": host_id(),
        "spec": spec.without_secrets(),
    });
    for volume in volumes_by_location(spec).values() {
        worker.driver(volume).write_spec_copy(&spec.id, &copy)?;
    }
    Ok(())
}

/// Checks that no other host has adopted the VM, as after `virsh migrate` on a shared storage.
pub(crate) fn check_owner(worker: &Worker, id: &VmId, volume: &Volume) -> Result<()> {
    let Some(copy) = worker.driver(volume).read_shared_spec_copy(id)? else { return Ok(()) };

    // Renaming a node changes its name, and reinstalling its host changes the host's ID. So it is
    // enough that one of the two matches.
    let is_owner = copy["node"] == worker.context.node || copy["host"] == json!(host_id());
    if !is_owner {
        fail!(
            Refused,
            "the node {node} has adopted this VM and its disks: remove it here with --keep-disks",
            node = format!("{:.66}", copy["node"].to_string())
        );
    }
    Ok(())
}

fn host_id() -> Option<u64> {
    machine_id_hash(&std::fs::read_to_string("/etc/machine-id").ok()?)
}

/// Cleans up after a change from `former` to `current`. With `None`, no copy stays. Where
/// the VM no longer has a disk, this removes the copy, and the VM's directory if that is empty.
pub(crate) fn remove_stale(
    worker: &Worker,
    former: &VmSpec,
    current: Option<&VmSpec>,
) -> Result<()> {
    let kept_copies = current.map(volumes_by_location).unwrap_or_default();
    for (location, volume) in volumes_by_location(former) {
        if !kept_copies.contains_key(&location) {
            worker.driver(volume).remove_spec_copy(&former.id)?;
        }
    }
    Ok(())
}

/// Returns one of a VM's volumes for each location that gets a copy.
fn volumes_by_location(spec: &VmSpec) -> BTreeMap<VolumeLocation, &Volume> {
    spec.disks.iter().map(|disk| (disk.volume_id().location, &disk.chain.volume)).collect()
}
