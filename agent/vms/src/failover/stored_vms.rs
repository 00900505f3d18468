//! Finds the owner record of a VM whose lease is on a storage. It is on that storage too, or on an `rbd`
//! storage that names it. Ceph is asked last, so that its loss does not delay the other VMs.

use std::collections::BTreeMap;

use peerage_guest::vm::{StorageUse, StoredVm, VmError, VmId};
use peerage_vm::{Result, fail};

use crate::error::optional;
use crate::storage::locations;
use crate::takeover::scan;
use crate::worker::Worker;

/// Returns the IDs of the storages whose VMs have their leases on `lease_storage`.
fn disk_storages<'w>(worker: &'w Worker, lease_storage: &'w str) -> Vec<&'w str> {
    let mut ids = Vec::new();
    for storage in &worker.context.storages {
        if storage.lease_storage() == Some(lease_storage) {
            ids.push(storage.id.as_str());
        }
    }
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

/// For many VMs, with each storage listed at most once.
pub(super) struct StoredVms<'w> {
    worker: &'w Worker,
    storages: Vec<&'w str>,
    lists: BTreeMap<String, Result<Vec<StoredVm>>>,
}

impl<'w> StoredVms<'w> {
    pub(super) fn new(worker: &'w Worker, lease_storage: &'w str) -> Self {
        Self { worker, storages: disk_storages(worker, lease_storage), lists: BTreeMap::new() }
    }

    pub(super) fn find(&mut self, id: &VmId) -> Result<Option<StoredVm>> {
        search(&self.storages, |storage| {
            let read = || scan::list(self.worker, storage);
            let list = self.lists.entry(storage.to_owned()).or_insert_with(read);
            Ok(list.as_ref().map_err(Clone::clone)?.iter().find(|vm| vm.id == *id).cloned())
        })
    }
}
