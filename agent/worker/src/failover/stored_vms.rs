//! Finds the owner record of a VM whose lease is on a storage. It is on that storage too, or on an `rbd`
//! storage that names it. Ceph is asked last, so that its loss does not delay the other VMs.

use std::time::{Duration, Instant};

use peerage_guest::vm::{StorageBackend, StorageUse, StoredVm, VmError, VmId, VmStorage};
use peerage_vm::{Result, fail};

use crate::error::optional;
use crate::storage::locations;
use crate::takeover::scan;
use crate::worker::Worker;

/// How long the VMs on RBD are checked. Each takes several programs, and the caller must get an answer
/// for the others.
const RBD_TIME_MAX: Duration = Duration::from_secs(12);

/// Returns the IDs of the storages that may have a VM whose lease is on `lease_storage`, the likeliest
/// first. An `rbd` storage may have named it earlier, which the VM's plan then explains.
fn disk_storages<'w>(worker: &'w Worker, lease_storage: &'w str) -> Vec<&'w str> {
    let mut pools: Vec<&VmStorage> = worker.context.storages.iter().collect();
    pools.retain(|storage| matches!(storage.backend, StorageBackend::Rbd(_)));
    pools.retain(|storage| locations::find(worker, &storage.id, StorageUse::Disks).is_ok());
    pools.sort_by_key(|storage| storage.lease_storage() != Some(lease_storage));

    let mut ids: Vec<&str> = pools.iter().map(|storage| storage.id.as_str()).collect();
    // A storage that is only for leases need not allow disks.
    if ids.is_empty() || locations::find(worker, lease_storage, StorageUse::Disks).is_ok() {
        ids.insert(0, lease_storage);
    }
    ids
}

/// Looks for a VM on each storage in turn. A storage that fails does not hide the others.
fn search(
    storages: &[&str],
    mut look: impl FnMut(&str) -> Result<Option<StoredVm>>,
) -> Result<Option<StoredVm>> {
    let mut first_error: Option<VmError> = None;
    for storage in storages {
        match look(storage) {
            Ok(None) => {}
            Err(error) => first_error = first_error.or(Some(error)),
            found => return found,
        }
    }
    first_error.map_or(Ok(None), Err)
}

/// Returns one VM.
pub(super) fn find_one(worker: &Worker, lease_storage: &str, id: &VmId) -> Result<StoredVm> {
    let storages = disk_storages(worker, lease_storage);
    match search(&storages, |storage| optional(scan::find(worker, storage, id)))? {
        Some(vm) => Ok(vm),
        None => fail!(
            NotFound,
            "the storage {storage} has no record of the VM's hardware",
            storage = storages.join(", ")
        ),
    }
}

/// Finds the records of many VMs, within a deadline. The storage of the leases is listed at most once.
pub(super) struct StoredVms<'w> {
    worker: &'w Worker,
    lease_storage: &'w str,
    listed: Option<Result<Vec<StoredVm>>>,
    rbd_deadline: Instant,
}

impl<'w> StoredVms<'w> {
    pub(super) fn new(worker: &'w Worker, lease_storage: &'w str) -> Self {
        Self { worker, lease_storage, listed: None, rbd_deadline: Instant::now() + RBD_TIME_MAX }
    }

    pub(super) fn find(&mut self, id: &VmId) -> Result<Option<StoredVm>> {
        let worker = self.worker;
        search(&disk_storages(worker, self.lease_storage), |storage| {
            if storage == self.lease_storage {
                let list = self.listed.get_or_insert_with(|| scan::list(worker, storage));
                let vms = list.as_ref().map_err(Clone::clone)?;
                return Ok(vms.iter().find(|vm| vm.id == *id).cloned());
            }
            if Instant::now() > self.rbd_deadline {
                fail!(Failed, "that is unknown, because there was no time to check it");
            }
            optional(scan::find(worker, storage, id))
        })
    }
}
