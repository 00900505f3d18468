//! The copies of a VM's spec that are kept beside its disks, so that the spec outlives the node.
//!
//! A copy also names the node that owns the VM. That can forbid a deletion, but a copy is otherwise
//! not trusted.

use std::collections::BTreeMap;
use std::io::Write as _;

use peerage_guest::vm::{ByteSize, VmId};
use peerage_model::guests::machine_id_hash;
use peerage_vm::spec::{LogicalVolume, VmSpec, Volume};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use serde_json::{Value, json};

use super::chain::open_volume;
use super::{files, lvm};
use crate::error::AtPath as _;
use crate::state::FORMAT;
use crate::worker::Worker;

/// In a volume group, the copy is a volume of this size, padded with zeros.
const VOLUME_SIZE: ByteSize = ByteSize::mib(1);

/// Writes a copy into each directory and volume group that has a disk.
pub(crate) fn write(worker: &Worker, spec: &VmSpec) -> Result<()> {
    for volume in copy_volumes(spec).values() {
        check_owner(worker, &spec.id, volume)?;
    }
    take_over(worker, spec)
}

/// Writes the copies, and overwrites those of another node. That node must have released the VM.
pub(crate) fn take_over(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let copy = json!({
        "format": FORMAT,
        "node": worker.context.node,
        "host": host_id(),
        "spec": spec.without_secrets(),
    });
    for (path, volume) in copy_volumes(spec) {
        match &volume {
            Volume::File(file) => files::write_json(file, &copy)?,
            Volume::Logical(logical) => {
                if lvm::find(&logical.group, &logical.name)?.is_none() {
                    lvm::create(logical, VOLUME_SIZE)?;
                }
                let mut device = open_volume(&volume, OFlags::WRONLY)?;
                let mut bytes = format!("{copy:#}\n").into_bytes();
                bytes.resize(VOLUME_SIZE.0 as usize, 0);
                device.write_all(&bytes).at(&path)?;
                device.sync_all().at(&path)?;
            }
        }
    }
    Ok(())
}

/// Checks that no other host has adopted the VM, as after `virsh migrate` on a shared storage.
pub(crate) fn check_owner(worker: &Worker, id: &VmId, volume: &Volume) -> Result<()> {
    let Some(file) = volume.as_file() else { return Ok(()) };
    let copy_file = file.sibling(&format!("{id}.json"));
    let Ok(copy) = files::read_json::<Value>(&copy_file) else { return Ok(()) };

    // A node can be renamed and a host reinstalled, so either match is enough.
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

/// Removes the copies of `former` where `spec` has no disk, and the VM's empty directories.
pub(crate) fn remove_stale(former: &VmSpec, spec: Option<&VmSpec>) -> Result<()> {
    let kept_copies = spec.map(copy_volumes).unwrap_or_default();
    for (path, volume) in &copy_volumes(former) {
        if kept_copies.contains_key(path) {
            continue;
        }
        match volume {
            Volume::Logical(logical) => lvm::remove(logical)?,
            Volume::File(file) => {
                files::remove_json(file)?;
                let (parent, _) = file.split();
                if parent.ends_with(former.id.as_str()) {
                    files::remove_parent(file);
                }
            }
        }
    }
    Ok(())
}

/// Returns the files and logical volumes that hold the copies of a spec, by their paths.
fn copy_volumes(spec: &VmSpec) -> BTreeMap<String, Volume> {
    let mut volumes = BTreeMap::new();
    for disk in &spec.disks {
        let volume = match &disk.chain.volume {
            Volume::File(file) => Volume::File(file.sibling(&format!("{}.json", spec.id))),
            Volume::Logical(logical) => {
                let name = format!("vm-{}-spec", spec.id);
                Volume::Logical(LogicalVolume { name, ..logical.clone() })
            }
        };
        volumes.insert(volume.path(), volume);
    }
    volumes
}
