//! Removes this host's records from the storages.

use peerage_vm::Result;
use peerage_vm::ownership::Ownership;
use peerage_vm::spec::VmSpec;

use super::local::{self};
use super::reading::{Records, volumes_by_location};
use crate::worker::Worker;

/// Cleans up the locations in which `former` has a disk and `current` has none. Removes the records
/// unless they are another host's, and the VM's directory if that is empty.
pub(crate) fn remove_stale(
    worker: &Worker,
    former: &VmSpec,
    current: Option<&VmSpec>,
) -> Result<()> {
    let id = &former.id;
    let mut skipped = volumes_by_location(current.iter().flat_map(|spec| &spec.disks));
    for disk in &former.disks {
        let volume = &disk.chain.volume;
        if skipped.insert(volume.id().location, volume).is_some() {
            continue;
        }

        let _lock = local::lock(&worker.state, id)?;
        let records = Records::read(worker.drivers.as_ref(), id, [disk]).complete()?;
        if records.ownership(worker, id)? != Ownership::Owned {
            continue;
        }
        for location in &records.locations {
            for name in &location.parts {
                location.store.remove(name)?;
            }
        }
        worker.driver(volume).remove_spec_copy(id)?;
    }
    Ok(())
}
