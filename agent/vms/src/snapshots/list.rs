//! The snapshots that a VM has, what peerage has saved with each, and which kinds it can get.

use peerage_guest::vm::snapshot::{Snapshot, SnapshotList};
use peerage_guest::vm::{Firmware, ImageFormat, SnapshotName, VmId};
use peerage_vm::snapshot::parse_snapshot;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};

use crate::state::SAVED_PREFIX;
use crate::state_files::StateFiles;
use crate::vm::Vm;
use crate::worker::Worker;

/// Maximum number of snapshots of a VM. Each has a file in the state directory.
const SNAPSHOTS_MAX: usize = 100;

/// What a snapshot has outside of the disks.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedVm {
    pub(crate) format: u32,
    /// The spec, with only the disks that have the snapshot.
    pub(crate) spec: VmSpec,
    pub(crate) files: StateFiles,
}

impl SavedVm {
    /// Returns the extension of its file. With the time, it fits no later snapshot of that name.
    pub(crate) fn extension(snapshot: &Snapshot) -> String {
        let name = snapshot.name.parse::<SnapshotName>().map(|it| it.to_string());
        format!("{SAVED_PREFIX}{}-{}", name.unwrap_or_default(), snapshot.time_ms / 1000)
    }

    pub(crate) fn read(worker: &Worker, id: &VmId, name: &str) -> Result<Self> {
        match worker.state.read_json(id, &Self::extension(&read_record(worker, id, name)?))? {
            Some(saved) => Ok(saved),
            None => fail!(Refused, "{FOREIGN}"),
        }
    }
}

const FOREIGN: &str =
    "the snapshot was taken outside of peerage: roll back to it with `virsh snapshot-revert`";

pub(crate) fn read_record(worker: &Worker, id: &VmId, name: &str) -> Result<Snapshot> {
    Ok(parse_snapshot(&worker.libvirt.call(async |it| it.snapshot_xml(id, name).await)?)?.0)
}

/// Returns libvirt's records, each with whether it is external.
pub(crate) fn read_records(worker: &Worker, id: &VmId) -> Result<Vec<(Snapshot, bool)>> {
    worker
        .libvirt
        .call(async |it| it.snapshots(id).await)?
        .iter()
        .map(|it| parse_snapshot(it))
        .collect()
}

pub(crate) fn list(worker: &Worker, vm: &Vm) -> Result<SnapshotList> {
    let id = &vm.spec.id;
    let name = &vm.spec.name;
    let snapshots = Vec::from_iter(read_records(worker, id)?.into_iter().map(|(it, _)| Snapshot {
        problem: (!worker.state.has(id, &SavedVm::extension(&it))).then(|| FOREIGN.to_owned()),
        ..it
    }));
    Ok(SnapshotList {
        current: worker.libvirt.call(async |it| it.current_snapshot(id).await)?,
        unavailable: check_available(vm, snapshots.len()).err().map(|it| it.message),
        memory_unavailable: match vm.spec.platform.firmware {
            _ if vm.live.is_none() => {
                Some(format!("{name} is stopped, so it has no memory to save"))
            }
            Firmware::Bios => None,
            _ => Some(format!(
                "{name} has UEFI firmware, whose variables libvirt cannot save with the memory: take the snapshot without memory"
            )),
        },
        snapshots,
    })
}

fn check_available(vm: &Vm, count: usize) -> Result<()> {
    let name = &vm.spec.name;
    vm.check_unchanged(false)?;
    if vm.spec.template {
        fail!(
            Refused,
            "{name} is a template, whose disks cannot change: change a clone, or convert it to a VM first"
        );
    }
    if let Some(disk) = vm
        .used_disks()
        .find(|it| it.chain.format != ImageFormat::Qcow2 || it.chain.volume.as_file().is_none())
    {
        fail!(
            Refused,
            "{} is not a qcow2 file, so it cannot have snapshots: make a backup instead",
            disk.name()
        );
    }
    if vm.used_disks().next().is_none() {
        fail!(Refused, "{name} has no disk that could hold a snapshot");
    }
    if count >= SNAPSHOTS_MAX {
        fail!(
            Refused,
            "{name} has reached the limit of {SNAPSHOTS_MAX} snapshots: remove one first"
        );
    }
    Ok(())
}
