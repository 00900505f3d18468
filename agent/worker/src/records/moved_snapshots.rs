//! Makes the snapshots of a VM follow a disk that has moved to another storage.

use peerage_guest::vm::VmId;
use peerage_vm::Result;
use peerage_vm::snapshot::with_moved_disk;
use peerage_vm::spec::Disk;

use super::snapshot_records::{SavedVm, libvirt_snapshots};
use crate::worker::Worker;

/// Replaces the volume of `old` by that of `new` in libvirt's records and in the saved specs. It can
/// be repeated after a crash, and changes nothing if no snapshot names the old volume.
pub(crate) fn follow_disk(worker: &Worker, id: &VmId, old: &Disk, new: &Disk) -> Result<()> {
    let hypervisor = &worker.hypervisor;
    let entries = libvirt_snapshots(worker, id)?;
    if entries.is_empty() {
        return Ok(());
    }

    let current = hypervisor.current_snapshot(id)?;
    for entry in entries {
        let moved_xml = with_moved_disk(&entry.xml, old, new);
        if moved_xml != entry.xml {
            hypervisor.record_snapshot(id, &moved_xml)?;
            // Recording a snapshot has made it the current one.
            if let Some(name) = &current {
                hypervisor.record_snapshot(id, &hypervisor.snapshot_xml(id, name)?)?;
            }
        }

        let extension = SavedVm::extension(&entry.snapshot);
        let Some(mut saved) = worker.state.read_json::<SavedVm>(id, &extension)? else { continue };
        let mut disks = saved.spec.disks.iter_mut();
        if let Some(disk) = disks.find(|disk| disk.volume_id() == old.volume_id()) {
            disk.chain.volume = new.chain.volume.clone();
            disk.is_direct = new.is_direct;
            worker.state.write_json(id, &extension, &saved)?;
        }
    }
    Ok(())
}
