//! Stores the snapshots that come with a VM, in a migration or a recovery.

use peerage_guest::vm::snapshot::Snapshot;
use peerage_vm::Result;
use peerage_vm::migration::SnapshotOffer;
use peerage_vm::snapshot::record_xml;
use peerage_vm::spec::VmSpec;

use crate::records::snapshot_records::SavedVm;
use crate::records::staged_snapshots::{StagedRecord, in_order, stage};
use crate::records::state_files::StateFiles;
use crate::transaction::definition;
use crate::worker::Worker;

/// Stores what a rollback needs of a snapshot that has arrived, besides libvirt's record.
pub(crate) fn save_arrived(
    worker: &Worker,
    arrived: &SnapshotOffer,
    files: StateFiles,
) -> Result<()> {
    let Some(spec) = &arrived.spec else { return Ok(()) };
    files.check_for(spec)?;
    let saved = SavedVm { spec: spec.clone(), files, running: arrived.running.clone() };
    worker.state.write_json(&spec.id, &SavedVm::extension(&arrived.snapshot), &saved)
}

/// Stages the records of the snapshots that have arrived with `vm`, and were checked for this host.
pub(crate) fn stage_arrived(
    worker: &Worker,
    vm: &VmSpec,
    arrived: &[SnapshotOffer],
    current: Option<&str>,
) -> Result<()> {
    if arrived.is_empty() {
        return Ok(());
    }
    // A rollback without memory takes its hardware from the saved spec, and not from the record.
    let current_definition = definition(worker, vm)?;
    let snapshots = arrived.iter().map(|one| one.snapshot.clone()).collect();
    let mut records = Vec::new();
    for snapshot in in_order(snapshots, current) {
        let plain = Snapshot { memory: false, ..snapshot.clone() };
        let plain = record_xml(&plain, &current_definition)?;
        let offer = arrived.iter().find(|one| one.snapshot.name == snapshot.name);
        records.push(match offer.and_then(|offer| offer.running.as_ref()) {
            Some(running) => {
                let xml = record_xml(&snapshot, &definition(worker, running)?)?;
                StagedRecord { xml, fallback: Some(plain) }
            }
            None => StagedRecord { xml: plain, fallback: None },
        });
    }
    stage(worker, &vm.id, records)
}
