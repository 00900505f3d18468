//! Removes this host's records from the storages.

use peerage_vm::Result;
use peerage_vm::ownership::Ownership;
use peerage_vm::spec::VmSpec;

use super::local::{self, LocalOwnership};
use super::parts;
use super::reading::{Location, Records, volumes_by_location};
use crate::storage_driver::{IfExists, PartName};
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

/// Removes this host's generation after a migration. A target on 0.3 would neither replace the
/// record nor ever delete the secrets.
pub(crate) fn release(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let id = &spec.id;
    let _lock = local::lock(&worker.state, id)?;
    let own_generation = LocalOwnership::read(&worker.state, id)?.generation;
    let records = Records::read(worker.drivers.as_ref(), id, &spec.disks).complete()?;
    if own_generation == 0 || records.highest_generation() != own_generation {
        return Ok(());
    }

    let marker = PartName::new(own_generation, parts::RELEASED);
    for Location { store, parts: names, .. } in &records.locations {
        store.write(&marker, &[], IfExists::Replace)?;
        for name in names.iter().filter(|name| **name != marker) {
            store.remove(name)?;
        }
    }
    Ok(())
}
