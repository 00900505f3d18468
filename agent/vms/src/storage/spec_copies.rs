//! The copies of a spec beside its disks, which outlive the node. They can forbid a deletion, but are
//! otherwise not trusted.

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
    places(spec).values().try_for_each(|place| check_owner(worker, &spec.id, place))?;
    take_over(worker, spec)
}

/// Writes the copies, even where another node's is. That node has released the VM.
pub(crate) fn take_over(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let copy = json!({"format": FORMAT, "node": worker.context.node, "host": host_id(), "spec": spec.without_secrets()});
    places(spec).into_iter().try_for_each(|(path, place)| match &place {
        Volume::File(file) => files::write_json(file, &copy),
        Volume::Logical(volume) => {
            if lvm::find(&volume.group, &volume.name)?.is_none() {
                lvm::create(volume, VOLUME_SIZE)?;
            }
            let mut device = open_volume(&place, OFlags::WRONLY)?;
            let mut bytes = format!("{copy:#}\n").into_bytes();
            bytes.resize(VOLUME_SIZE.0 as usize, 0);
            device.write_all(&bytes).and_then(|()| device.sync_all()).at(path)
        }
    })
}

/// Checks that no other host has adopted the VM, as after `virsh migrate` on a shared storage. A
/// node can be renamed and a host reinstalled, so either match is enough.
pub(crate) fn check_owner(worker: &Worker, id: &VmId, volume: &Volume) -> Result<()> {
    let copy = volume
        .as_file()
        .and_then(|it| files::read_json::<Value>(&it.sibling(&format!("{id}.json"))).ok());
    match copy.filter(|it| it["node"] != worker.context.node && it["host"] != json!(host_id())) {
        Some(copy) => fail!(
            Refused,
            "the node {node} has adopted this VM and its disks: remove it here with --keep-disks",
            node = format!("{:.66}", copy["node"].to_string())
        ),
        None => Ok(()),
    }
}

fn host_id() -> Option<u64> {
    machine_id_hash(&std::fs::read_to_string("/etc/machine-id").ok()?)
}

/// Removes the copies of `former` where `spec` has no disk, and the VM's empty directories.
pub(crate) fn remove_stale(former: &VmSpec, spec: Option<&VmSpec>) -> Result<()> {
    let kept = spec.map(places).unwrap_or_default();
    for (_, place) in places(former).iter().filter(|(path, _)| !kept.contains_key(*path)) {
        match place {
            Volume::Logical(volume) => lvm::remove(volume)?,
            Volume::File(file) => {
                files::remove_json(file)?;
                if file.split().0.ends_with(former.id.as_str()) {
                    files::remove_parent(file);
                }
            }
        }
    }
    Ok(())
}

fn places(spec: &VmSpec) -> BTreeMap<String, Volume> {
    let places = spec.disks.iter().map(|disk| match &disk.chain.volume {
        Volume::File(file) => Volume::File(file.sibling(&format!("{}.json", spec.id))),
        Volume::Logical(it) => {
            Volume::Logical(LogicalVolume { name: format!("vm-{}-spec", spec.id), ..it.clone() })
        }
    });
    places.map(|place| (place.path(), place)).collect()
}
