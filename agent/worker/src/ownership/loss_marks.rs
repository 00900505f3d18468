//! Shows a returning host that it has lost a VM whose records are gone by then, because the new owner has
//! removed the VM or has moved its disks.
//!
//! A takeover leaves the marker `UUID.GENERATION.lost` on each storage, with the generation of the former
//! owner. That host removes it when it gives the VM up.

use peerage_guest::vm::VmId;
use peerage_vm::Result;
use peerage_vm::spec::{Disk, VmSpec};
use tracing::warn;

use super::local::LocalOwnership;
use super::reading::volumes_by_location;
use crate::worker::Worker;

fn name(id: &VmId, generation: u64) -> String {
    format!("{id}.{generation}.lost")
}

/// Marks the owner of a generation as replaced.
pub(crate) fn write(worker: &Worker, id: &VmId, generation: u64, disks: &[Disk]) -> Result<()> {
    let name = name(id, generation);
    for volume in volumes_by_location(disks).into_values() {
        if let Some(markers) = worker.driver(volume).markers() {
            markers.create(&name)?;
            markers.sync(&name)?;
        }
    }
    Ok(())
}

/// Returns whether a takeover has taken one of this host's volumes. A takeover that has failed leaves its
/// marker too, so the volume must also be gone.
pub(super) fn is_lost(worker: &Worker, spec: &VmSpec) -> Result<bool> {
    let name = name(&spec.id, LocalOwnership::read(&worker.state, &spec.id)?.generation);
    for disk in &spec.disks {
        let driver = worker.driver(&disk.chain.volume);
        if let Some(markers) = driver.markers()
            && !driver.exists()?
            && markers.exists(&name)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes the markers for this host, once it has given the VM up.
pub(super) fn remove(worker: &Worker, spec: &VmSpec, generation: u64) {
    for volume in volumes_by_location(&spec.disks).into_values() {
        if let Some(markers) = worker.driver(volume).markers()
            && let Err(error) = markers.remove(&name(&spec.id, generation))
        {
            warn!(vm = %spec.id, %error, "cannot remove the marker of the takeover");
        }
    }
}
