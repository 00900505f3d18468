//! Marks on a storage for the disk files that a migration may have to delete.
//!
//! A node that was down during a migration deletes its copy late. By then the VM could have a new
//! disk at the same path of a shared storage. So a copy is deleted only while its mark exists, and
//! no disk is created at a marked path.

use peerage_guest::vm::{MigrationId, VmId};
use peerage_vm::spec::{Disk, FileRef, Volume};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use super::dependents::DIR;
use super::files;

const EXTENSION: &str = ".cleanup";

/// The mark of one disk in one migration. A volume that only this host can reach needs none.
pub(crate) struct CleanupMark(Option<FileRef>);

impl CleanupMark {
    pub(crate) fn new(vm: &VmId, disk: &Disk, migration: &MigrationId) -> Self {
        let name = format!("{DIR}/{}{migration}{EXTENSION}", prefix(vm, disk.index));
        Self(on_storage(&disk.chain.volume).map(|file| file.dir.file(name)))
    }

    pub(crate) fn write(&self) -> Result<()> {
        let Some(file) = &self.0 else { return Ok(()) };
        files::open(file, OFlags::WRONLY | OFlags::CREATE)?;
        files::sync_parents(file);
        Ok(())
    }

    /// Returns whether the disk may be deleted: either its mark still exists, or it needs no mark.
    pub(crate) fn permits_deletion(&self) -> Result<bool> {
        let Some(file) = &self.0 else { return Ok(true) };
        files::exists(file)
    }

    pub(crate) fn remove(&self) -> Result<()> {
        let Some(file) = &self.0 else { return Ok(()) };
        files::remove(file)
    }
}

/// Checks that no migration has yet to delete the file at which a disk would be created.
pub(crate) fn check_unmarked(volume: &Volume, vm: &VmId, index: u8) -> Result<()> {
    let Some(FileRef { dir, .. }) = on_storage(volume) else { return Ok(()) };
    let names = files::list(dir, DIR)?;
    let prefix = prefix(vm, index);
    let mark = names.iter().find(|name| name.starts_with(&prefix) && name.ends_with(EXTENSION));
    if let Some(name) = mark {
        fail!(
            Exists,
            "an earlier migration has yet to delete {}: wait for its other node, or if that is \
             gone, delete {} and that file",
            volume.path(),
            dir.file(format!("{DIR}/{name}")).path().escape_debug()
        );
    }
    Ok(())
}

/// Returns the file of a volume, if the volume is a file on a configured storage.
fn on_storage(volume: &Volume) -> Option<&FileRef> {
    volume.as_file().filter(|file| file.dir.storage.is_some())
}

/// Returns the start of the names of a disk's marks. The ID of the migration follows it.
fn prefix(vm: &VmId, index: u8) -> String {
    format!("{vm}.disk{index}.")
}
