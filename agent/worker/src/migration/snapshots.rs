//! Passes the snapshots of a VM from the source of a migration to its target.
//!
//! Their data is in the disks. The offer has their hardware, which the target checks. Once the target
//! has defined the VM, it gets the firmware state of each, and gives its libvirt new records. So all
//! that can fail comes before its vote, and an abort removes the records with the definition.

use std::collections::BTreeMap;

use peerage_guest::vm::snapshot::SNAPSHOTS_MAX;
use peerage_vm::migration::{Offer, SnapshotOffer, localize_snapshot};
use peerage_vm::snapshot::{rolled_back_spec, running_hardware};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};

use super::link::{Link, Message};
use super::target_host::TargetHost;
use crate::records::snapshot_records::{SavedVm, libvirt_snapshots};
use crate::records::staged_snapshots::record_staged;
use crate::snapshots::arrived::{save_arrived, stage_arrived};
use crate::storage::disk_metadata::DiskEditor;
use crate::storage::whole_file;
use crate::worker::Worker;

/// Adds the snapshots of the offered VM to `offer`.
pub(super) fn add_to_offer(worker: &Worker, offer: &mut Offer) -> Result<()> {
    let vm = &offer.spec;
    let id = &vm.id;
    for entry in libvirt_snapshots(worker, id)? {
        let saved: Option<SavedVm> =
            worker.state.read_json(id, &SavedVm::extension(&entry.snapshot))?;
        // A snapshot that cannot be rolled back to still moves, so that it can be removed there.
        let restorable_spec = match saved {
            Some(saved) if rolled_back_spec(vm, &saved.spec).is_ok() => Some(saved.spec),
            _ => None,
        };
        let running = running_hardware(&entry.xml, restorable_spec.as_ref().unwrap_or(vm))?;
        let spec = restorable_spec.map(|spec| spec.without_secrets());
        offer.snapshots.push(SnapshotOffer { snapshot: entry.snapshot, spec, running });
    }
    offer.current_snapshot = worker.hypervisor.current_snapshot(id)?;
    offer.file_lengths = file_lengths(worker, vm)?;
    Ok(())
}

/// Returns the file length in bytes of each disk whose image has snapshots, by the disk's index.
fn file_lengths(worker: &Worker, vm: &VmSpec) -> Result<BTreeMap<u8, u64>> {
    let editor = DiskEditor::new(worker, &vm.id)?;
    let mut lengths = BTreeMap::new();
    for disk in &vm.disks {
        if !editor.inspect(disk)?.snapshots.is_empty() {
            lengths.insert(disk.index, whole_file::open(worker, &disk.chain)?.size.0);
        }
    }
    Ok(lengths)
}

/// Sends the firmware state of each snapshot that has a spec. One message could not hold all of them.
pub(super) fn send(worker: &Worker, link: &Link, offer: &Offer) -> Result<()> {
    for offered in offer.snapshots.iter().filter(|offered| offered.spec.is_some()) {
        match link.receive()? {
            Message::Listening => {}
            message => return Err(message.into_error()),
        }
        let saved = SavedVm::read(worker, &offer.spec.id, &offered.snapshot.name)?;
        link.send(&Message::Snapshot(saved.files));
    }
    Ok(())
}

/// Receives what [`send`] sends, and records the snapshots for the VM, which is defined as `spec`.
pub(super) fn receive(worker: &Worker, link: &Link, offer: &Offer, spec: &VmSpec) -> Result<()> {
    if offer.snapshots.is_empty() {
        return Ok(());
    }
    let host = TargetHost::without_source(worker, offer)?;
    let mut arrived = Vec::new();
    for offered in offer.snapshots.iter().take(SNAPSHOTS_MAX) {
        let (localized, _warnings) = localize_snapshot(&host, spec, offered, &offer.processor)?;
        if offered.spec.is_some() {
            link.send(&Message::Listening);
            match link.receive()? {
                Message::Snapshot(files) => save_arrived(worker, &localized, files)?,
                Message::Report(_) => fail!(Cancelled, "the other node has given the migration up"),
                message => return Err(message.into_error()),
            }
        }
        arrived.push(localized);
    }
    stage_arrived(worker, spec, &arrived, offer.current_snapshot.as_deref())?;
    record_staged(worker, &spec.id)
}
