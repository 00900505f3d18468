//! The part of a backup that depends on the kind of guest: what is read, and how it is put back.
//! Repositories, catalogs, verification and retention are the same for all.

use std::fs::File;
use std::sync::mpsc::Receiver;

use peerage_guest::vm::{BackupRef, RestoreOptions, VmDetails, VmId};
use peerage_vm::Result;
use peerage_vm::backup::Catalog;

use super::draft::Draft;
use crate::worker::Worker;

/// Writes and commits the backup of a locked guest.
pub(crate) type WriteBackup<'a> = Box<dyn FnOnce(&Draft<'_>, &Catalog) -> Result<()> + 'a>;

/// Where a restore reads its backup.
pub(crate) enum BackupSource {
    ThisNode,
    /// Another node [sends](BackupContents::send) it. These are the frames that the agent relays.
    OtherNode(Receiver<Vec<u8>>),
}

pub(crate) trait BackupContents {
    /// Checks that a backup could begin.
    fn check(&self, worker: &Worker, id: &VmId) -> Result<()>;

    /// Locks the guest. Returns what backs it up, and the lock to hold until then.
    fn lock<'a>(&self, worker: &'a Worker, id: &VmId) -> Result<(WriteBackup<'a>, File)>;

    /// Returns whether a guest that was restored and started shows signs of life.
    fn has_booted(&self, worker: &Worker, id: &VmId) -> Result<bool>;

    fn restore(
        &self,
        worker: &Worker,
        id: &BackupRef,
        options: &RestoreOptions,
        source: BackupSource,
    ) -> Result<VmDetails>;

    /// Sends a backup to the node that restores it.
    fn send(&self, worker: &Worker, id: &BackupRef, frames: &Receiver<Vec<u8>>) -> Result<()>;
}
