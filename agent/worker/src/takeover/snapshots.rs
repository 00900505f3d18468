//! Checks the snapshots of a recorded VM. Their data is in its disks, but the former host had
//! libvirt's records of them.

use peerage_guest::vm::SnapshotName;
use peerage_guest::vm::snapshot::{SNAPSHOTS_MAX, Snapshot};
use peerage_vm::Result;
use peerage_vm::host::capabilities::Processor;
use peerage_vm::migration::{ArrivalHost, SnapshotOffer, localize_snapshot};
use peerage_vm::ownership::OwnerRecord;
use peerage_vm::spec::VmSpec;

use super::read_part;
use crate::ownership::parts::snapshot_name;
use crate::ownership::reading::Records;
use crate::records::snapshot_records::SavedVm;
use crate::records::state_files::StateFiles;
use crate::snapshots::arrived::{save_arrived, stage_arrived};
use crate::worker::Worker;

pub(super) struct PlannedSnapshots {
    snapshots: Vec<SnapshotOffer>,
    /// The firmware state of each.
    files: Vec<StateFiles>,
    current: Option<String>,
}

impl PlannedSnapshots {
    /// Reads and checks the snapshots of the VM that gets `spec`.
    pub(super) fn read(
        worker: &Worker,
        host: &dyn ArrivalHost,
        records: &Records,
        record: &OwnerRecord,
        spec: &VmSpec,
        warnings: &mut Vec<String>,
    ) -> Result<Self> {
        let current = record.current_snapshot.clone();
        let mut planned = Self { snapshots: Vec::new(), files: Vec::new(), current };
        for snapshot in record.snapshots.iter().take(SNAPSHOTS_MAX) {
            let Ok(name) = snapshot.name.parse::<SnapshotName>() else { continue };
            if record.unfinished_snapshot.as_ref() == Some(&snapshot.name) {
                continue;
            }
            let part_name = snapshot_name(record, snapshot);
            let saved = read_part(worker, &spec.id, records, |part| part == part_name)?;
            match saved.and_then(|saved| localize(host, snapshot, saved, spec)) {
                Some((localized, files, losses)) => {
                    planned.snapshots.push(localized);
                    planned.files.push(files);
                    warnings.extend(losses);
                }
                None => warnings.push(format!(
                    "the snapshot {name} cannot be used on this node, and remains only inside the \
                     disks"
                )),
            }
        }
        Ok(planned)
    }

    pub(super) fn stage(self, worker: &Worker, spec: &VmSpec) -> Result<()> {
        for (snapshot, files) in self.snapshots.iter().zip(self.files) {
            save_arrived(worker, snapshot, files)?;
        }
        stage_arrived(worker, spec, &self.snapshots, self.current.as_deref())
    }
}

/// Returns the snapshot with this host's paths, its firmware state, and the warnings about it.
fn localize(
    host: &dyn ArrivalHost,
    snapshot: &Snapshot,
    SavedVm { spec, files, running }: SavedVm,
    vm: &VmSpec,
) -> Option<(SnapshotOffer, StateFiles, Vec<String>)> {
    let recorded = SnapshotOffer { snapshot: snapshot.clone(), spec: Some(spec), running };
    // The records do not describe the former host's processor.
    let (localized, warnings) =
        localize_snapshot(host, vm, &recorded, &Processor::default()).ok()?;
    files.check_for(localized.spec.as_ref()?).ok()?;
    Some((localized, files, warnings))
}
