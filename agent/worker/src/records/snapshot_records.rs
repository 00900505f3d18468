//! What libvirt and the state directory have recorded of a VM's snapshots.

use std::ops::Not;

use peerage_guest::vm::snapshot::Snapshot;
use peerage_guest::vm::{SnapshotName, VmId};
use peerage_vm::format::{FIRST_FORMAT, Stored, VOLUMES_FORMAT};
use peerage_vm::snapshot::{includes_disk, parse_snapshot};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};

use super::state_files::StateFiles;
use crate::state::{SAVED_PREFIX, SNAPSHOT_INTENT, StateDir};
use crate::worker::Worker;

/// The hardware description and the firmware state of a VM at the time of a snapshot. They are
/// stored in the state directory, in a file named `UUID.extension`.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedVm {
    /// The spec, with only the disks that have the snapshot.
    pub(crate) spec: VmSpec,
    pub(crate) files: StateFiles,
    /// The hardware into which the snapshot's memory is loaded. It is for a takeover: this host has
    /// the same in libvirt's record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) running: Option<VmSpec>,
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
pub(crate) const FOREIGN: &str =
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
    /// Whether it uses separate files. peerage takes no such snapshots.
    pub(crate) is_external: bool,
    pub(crate) xml: String,
}

pub(crate) fn libvirt_snapshots(worker: &Worker, id: &VmId) -> Result<Vec<LibvirtSnapshot>> {
    let mut snapshots = Vec::new();
    for xml in worker.hypervisor.snapshots(id)? {
        let (snapshot, is_external) = parse_snapshot(&xml)?;
        snapshots.push(LibvirtSnapshot { snapshot, is_external, xml });
    }
    Ok(snapshots)
}

/// Returns whether one of the VM's snapshots includes any of these disks.
pub(crate) fn is_in_a_snapshot(worker: &Worker, id: &VmId, disks: &[&Disk]) -> Result<bool> {
    if disks.is_empty() {
        return Ok(false);
    }
    let records = worker.hypervisor.snapshots(id)?;
    Ok(records.iter().any(|xml| disks.iter().any(|disk| includes_disk(xml, disk))))
}

/// What must become of a snapshot. A snapshot that is being taken has the intent `Delete` until it
/// is complete.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    Delete,
    Rollback,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Intent {
    pub(crate) action: Action,
    pub(crate) name: String,
    /// Whether the guest may have been paused for the snapshot.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) must_resume: bool,
    /// The later snapshots that a rollback deletes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) discard: Vec<String>,
    /// The later snapshots of other programs that a rollback may destroy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) foreign: Vec<String>,
}

impl Intent {
    pub(crate) fn new(action: Action, name: &str) -> Self {
        let name = name.to_owned();
        Self { action, name, must_resume: false, discard: Vec::new(), foreign: Vec::new() }
    }
}

impl Stored for Intent {
    fn lowest_format(&self) -> u32 {
        let destroys_snapshots = !self.discard.is_empty() || !self.foreign.is_empty();
        if self.must_resume || destroys_snapshots { VOLUMES_FORMAT } else { FIRST_FORMAT }
    }
}

/// Returns whether the VM's disks may be from different points in time.
pub(crate) fn is_rolling_back(state: &StateDir, id: &VmId) -> Result<bool> {
    let intent = state.read_json::<Intent>(id, SNAPSHOT_INTENT)?;
    Ok(intent.is_some_and(|intent| intent.action == Action::Rollback))
}

/// Returns the name of the snapshot that is being taken or removed.
pub(crate) fn unfinished_snapshot(state: &StateDir, id: &VmId) -> Result<Option<String>> {
    let intent = state.read_json::<Intent>(id, SNAPSHOT_INTENT)?;
    Ok(intent.filter(|intent| intent.action == Action::Delete).map(|intent| intent.name))
}
