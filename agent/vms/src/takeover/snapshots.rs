//! Checks the snapshots of a recorded VM. Their data is in its disks, but the former host had
//! libvirt's records of them.

use peerage_guest::vm::snapshot::Snapshot;
use peerage_guest::vm::{SnapshotName, TakeoverOptions, VmId};
use peerage_vm::Result;
use peerage_vm::migration::{ArrivalHost, plan_takeover};
use peerage_vm::ownership::OwnerRecord;
use peerage_vm::spec::VmSpec;

use super::read_part;
use crate::ownership::parts::snapshot_name;
use crate::ownership::reading::Records;
use crate::snapshot_records::SavedVm;
use crate::snapshots::list::SNAPSHOTS_MAX;
use crate::staged_snapshots::StagedSnapshots;
use crate::worker::Worker;

pub(super) struct PlannedSnapshots {
    staged: StagedSnapshots,
    /// The hardware of each staged snapshot.
    saved: Vec<SavedVm>,
}

impl PlannedSnapshots {
    /// Reads and checks the snapshots of the VM that gets `spec`.
    pub(super) fn read(
        host: &dyn ArrivalHost,
        records: &Records,
        record: &OwnerRecord,
        spec: &VmSpec,
        warnings: &mut Vec<String>,
    ) -> Result<Self> {
        let mut snapshots = Vec::new();
        let mut saved = Vec::new();
        for snapshot in record.snapshots.iter().take(SNAPSHOTS_MAX) {
            let Ok(name) = snapshot.name.parse::<SnapshotName>() else { continue };
            let part_name = snapshot_name(record, snapshot);
            let localized = match read_part(records, |part| part == part_name)? {
                Some(recorded) => localize(host, recorded, spec),
                None => None,
            };
            let Some(localized) = localized else {
                warnings.push(format!(
                    "the snapshot {name} cannot be used on this node, and remains only inside the \
                     disks"
                ));
                continue;
            };
            // Loading the memory needs the former host's exact definition, which cannot be trusted.
            if snapshot.memory {
                warnings.push(format!("the snapshot {name} is recovered without its memory"));
            }
            snapshots.push(Snapshot { memory: false, problem: None, ..snapshot.clone() });
            saved.push(localized);
        }
        let staged = StagedSnapshots { snapshots, current: record.current_snapshot.clone() };
        Ok(Self { staged, saved })
    }

    pub(super) fn stage(self, worker: &Worker, id: &VmId) -> Result<()> {
        for (snapshot, saved) in self.staged.snapshots.iter().zip(&self.saved) {
            worker.state.write_json(id, &SavedVm::extension(snapshot), saved)?;
        }
        self.staged.write(worker, id)
    }
}

/// Gives the hardware of a snapshot this host's paths, if it passes the same checks as the VM.
fn localize(host: &dyn ArrivalHost, saved: SavedVm, vm: &VmSpec) -> Option<SavedVm> {
    let mut recorded = VmSpec { id: vm.id.clone(), name: vm.name.clone(), ..saved.spec };
    // A rollback brings back no host device that the VM has lost, so its snapshots need none.
    recorded.retain_devices(|device| vm.devices.iter().any(|own| own.name == device.name));
    let volumes = vm.disks.iter().map(|disk| (disk.index, disk.chain.volume.clone())).collect();
    let (mut spec, _warnings) =
        plan_takeover(host, &recorded, &volumes, &TakeoverOptions::default()).ok()?;
    for disk in &mut spec.disks {
        let current = vm.disk_on(&disk.volume_id())?;
        disk.chain.format = current.chain.format;
        disk.is_direct = current.is_direct;
    }
    saved.files.check_for(&spec).ok()?;
    Some(SavedVm { spec, files: saved.files })
}
