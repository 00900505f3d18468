//! Tests whether the two hosts of a migration share a storage. The source host creates a *probe*,
//! which is an empty file (a marker) with a random name, and the target host looks for it.

use std::time::Duration;

use peerage_guest::vm::{MigrationId, VmId};
use peerage_vm::spec::{VmSpec, Volume};
use tracing::warn;

use crate::storage_driver::MarkerStore;
use crate::worker::Worker;

const EXTENSION: &str = ".probe";

/// A probe that is older than this was left by a worker that has died.
const STALE_AFTER: Duration = Duration::from_secs(24 * 3600);

/// The probes on a VM's storages, which are removed when this is dropped.
pub(crate) struct Probes {
    storages: Vec<Box<dyn MarkerStore>>,
    name: String,
}

impl Probes {
    /// Creates a probe on the storage of each disk and of each CD, and removes the stale probes
    /// there. A storage that cannot be written gets no probe, and so counts as not shared.
    pub(crate) fn write(worker: &Worker, spec: &VmSpec, migration: &MigrationId) -> Self {
        let name = probe_name(&spec.id, migration);
        let cds: Vec<Volume> = spec.cd_images().cloned().map(Volume::File).collect();
        let mut storages = Vec::new();
        for volume in spec.disks.iter().map(|disk| &disk.chain.volume).chain(&cds) {
            let Some(markers) = worker.driver(volume).markers() else { continue };
            remove_stale(markers.as_ref());
            match markers.create(&name) {
                Ok(()) => storages.push(markers),
                Err(error) => warn!(vm = %spec.id, %error, "cannot create a probe"),
            }
        }
        Self { storages, name }
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        for markers in &self.storages {
            // A later migration removes a leftover probe once it is stale.
            if let Err(error) = markers.remove(&self.name) {
                warn!(%error, "cannot remove the probe");
            }
        }
    }
}

/// Returns whether this host sees the source's probe on the storage of a volume.
pub(crate) fn exists(worker: &Worker, volume: &Volume, vm: &VmId, migration: &MigrationId) -> bool {
    let Some(markers) = worker.driver(volume).markers() else { return false };
    match markers.exists(&probe_name(vm, migration)) {
        Ok(exists) => exists,
        Err(error) => {
            warn!(%vm, %error, "cannot look for the probe");
            false
        }
    }
}

fn probe_name(vm: &VmId, migration: &MigrationId) -> String {
    format!("{vm}.{migration}{EXTENSION}")
}

fn remove_stale(markers: &dyn MarkerStore) {
    let Ok(names) = markers.names() else { return };
    for name in names.iter().filter(|name| name.ends_with(EXTENSION)) {
        if markers.age(name).is_some_and(|age| age > STALE_AFTER) {
            // The next migration tries again.
            if let Err(error) = markers.remove(name) {
                warn!(%error, "cannot remove a stale probe");
            }
        }
    }
}
