//! The snapshots that a VM has, what peerage has saved with each, and which kinds it can get.

use peerage_guest::vm::snapshot::{Snapshot, SnapshotList};
use peerage_guest::vm::{Firmware, SnapshotName, VmId};
use peerage_vm::format::Stored;
use peerage_vm::snapshot::parse_snapshot;
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::storage::SnapshotMethod;
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};

use crate::state::SAVED_PREFIX;
use crate::state_files::StateFiles;
use crate::vm::{ExternalEdits, Vm};
use crate::worker::Worker;

/// Maximum number of snapshots of a VM. Each has a file in the state directory.
pub(crate) const SNAPSHOTS_MAX: usize = 100;

/// The hardware description and the firmware state of a VM at the time of a snapshot. They are
/// stored in the state directory, in a file named `UUID.extension`.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedVm {
    /// The spec, with only the disks that have the snapshot.
    pub(crate) spec: VmSpec,
    pub(crate) files: StateFiles,
}

impl Stored for SavedVm {
    fn lowest_format(&self) -> u32 {
        self.spec.lowest_format()
    }
}

impl SavedVm {
    /// Returns the extension of a snapshot's file. The extension includes the time in seconds, so
    /// that a later snapshot of the same name does not match a stale file.
    pub(crate) fn extension(snapshot: &Snapshot) -> String {
        // A name that was given with virsh may be unsafe in a path, and is then left out.
        let name = snapshot.name.parse::<SnapshotName>().map(|name| name.to_string());
        format!("{SAVED_PREFIX}{}-{}", name.unwrap_or_default(), snapshot.time_ms / 1000)
    }

    pub(crate) fn read(worker: &Worker, id: &VmId, name: &str) -> Result<Self> {
        let listed = read_snapshot(worker, id, name)?;
        match worker.state.read_json(id, &Self::extension(&listed))? {
            Some(saved) => Ok(saved),
            None => fail!(Refused, "{FOREIGN}"),
        }
    }
}

/// The reason why peerage cannot roll back to a snapshot that has no [`SavedVm`].
const FOREIGN: &str =
    "the snapshot was taken outside of peerage: roll back to it with `virsh snapshot-revert`";

/// Returns libvirt's record of one snapshot.
pub(crate) fn read_snapshot(worker: &Worker, id: &VmId, name: &str) -> Result<Snapshot> {
    let xml = worker.hypervisor.snapshot_xml(id, name)?;
    let (snapshot, _is_external) = parse_snapshot(&xml)?;
    Ok(snapshot)
}

/// A snapshot as libvirt lists it, whoever has taken it.
pub(crate) struct LibvirtSnapshot {
    pub(crate) snapshot: Snapshot,
    /// Whether it uses separate files. peerage takes only snapshots inside of the qcow2 disks.
    pub(crate) is_external: bool,
}

pub(crate) fn libvirt_snapshots(worker: &Worker, id: &VmId) -> Result<Vec<LibvirtSnapshot>> {
    let mut snapshots = Vec::new();
    for xml in worker.hypervisor.snapshots(id)? {
        let (snapshot, is_external) = parse_snapshot(&xml)?;
        snapshots.push(LibvirtSnapshot { snapshot, is_external });
    }
    Ok(snapshots)
}

/// Returns a VM's snapshots, with the reasons why it cannot get another one.
pub(crate) fn list(worker: &Worker, vm: &Vm) -> Result<SnapshotList> {
    let id = &vm.spec.id;
    let mut snapshots = Vec::new();
    for LibvirtSnapshot { snapshot, .. } in libvirt_snapshots(worker, id)? {
        let is_ours = worker.state.has(id, &SavedVm::extension(&snapshot))?;
        let problem = if is_ours { None } else { Some(FOREIGN.to_owned()) };
        snapshots.push(Snapshot { problem, ..snapshot });
    }
    Ok(SnapshotList {
        current: worker.hypervisor.current_snapshot(id)?,
        unavailable: check_can_take_snapshot(vm, snapshots.len()).err().map(|error| error.message),
        memory_unavailable: memory_obstacle(vm),
        snapshots,
    })
}

/// Returns why a snapshot cannot include the VM's memory, or `None` if it can.
fn memory_obstacle(vm: &Vm) -> Option<String> {
    let name = &vm.spec.name;
    if vm.live.is_none() {
        return Some(format!("{name} is stopped, so it has no memory to save"));
    }
    if vm.spec.platform.firmware != Firmware::Bios {
        return Some(format!(
            "{name} has UEFI firmware, whose variables libvirt cannot save with the memory: take \
             the snapshot without memory"
        ));
    }
    None
}

/// Checks that a VM with `count` snapshots can get another one.
fn check_can_take_snapshot(vm: &Vm, count: usize) -> Result<()> {
    let name = &vm.spec.name;
    vm.check_unchanged(ExternalEdits::Refuse)?;
    if vm.spec.template {
        fail!(
            Refused,
            "{name} is a template, whose disks cannot change: change a clone, or convert it to a \
             VM first"
        );
    }
    let lacks_snapshots = |disk: &&Disk| disk.capabilities().snapshots == SnapshotMethod::None;
    if let Some(disk) = vm.used_disks().find(lacks_snapshots) {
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
