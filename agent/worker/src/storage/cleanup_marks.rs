//! Marks on a storage for the volumes that a migration may have to delete.
//!
//! A migration that copies a disk ends by deleting the copy that is no longer needed. If a node is
//! down at that time, it deletes its copy when it returns. By then the VM could have a new disk at
//! the same path of a shared storage. So a copy is deleted only while its *mark*, an empty file on
//! that storage, exists. No disk is created at a marked path.

use peerage_guest::vm::{MigrationId, VmId};
use peerage_vm::spec::{Disk, Volume};
use peerage_vm::{Result, fail};

use crate::storage_driver::MarkerStore;
use crate::worker::Worker;

const EXTENSION: &str = ".cleanup";

/// The mark of one disk in one migration.
pub(crate) struct CleanupMark {
    /// Where the mark is kept. `None` if only this host can reach the volume, which needs no mark.
    markers: Option<Box<dyn MarkerStore>>,
    name: String,
}

impl CleanupMark {
    pub(crate) fn new(worker: &Worker, vm: &VmId, disk: &Disk, migration: &MigrationId) -> Self {
        let name = format!("{}{migration}{EXTENSION}", prefix(vm, disk.index));
        Self { markers: worker.driver(&disk.chain.volume).markers(), name }
    }

    pub(crate) fn write(&self) -> Result<()> {
        let Some(markers) = &self.markers else { return Ok(()) };
        markers.create(&self.name)?;
        markers.sync(&self.name)
    }

    /// Returns whether the disk may be deleted: either its mark still exists, or it needs no mark.
    pub(crate) fn permits_deletion(&self) -> Result<bool> {
        let Some(markers) = &self.markers else { return Ok(true) };
        markers.exists(&self.name)
    }

    pub(crate) fn remove(&self) -> Result<()> {
        let Some(markers) = &self.markers else { return Ok(()) };
        markers.remove(&self.name)
    }
}

/// Checks that no migration has yet to delete the file at which a disk would be created.
pub(crate) fn check_unmarked(worker: &Worker, volume: &Volume, vm: &VmId, index: u8) -> Result<()> {
    let Some(markers) = worker.driver(volume).markers() else { return Ok(()) };
    let names = markers.names()?;
    let prefix = prefix(vm, index);
    let mark = names.iter().find(|name| name.starts_with(&prefix) && name.ends_with(EXTENSION));
    if let Some(name) = mark {
        fail!(
            Exists,
            "an earlier migration has yet to delete {}: wait for its other node, or if that is \
             gone, delete {} and that file",
            volume.path(),
            markers.path(name).escape_debug()
        );
    }
    Ok(())
}

/// Returns the start of the names of a disk's marks. The ID of the migration follows it.
fn prefix(vm: &VmId, index: u8) -> String {
    format!("{vm}.disk{index}.")
}
