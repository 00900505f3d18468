//! Backups of VMs, as chains of qcow2 files, and of containers, as tarballs.
//!
//! The worker pulls a VM's data over NBD, and only one of its threads writes to the backups'
//! storage. A storage that is slow, full or hung therefore never blocks the guest's writes.
//!
//! # States
//!
//! Each backup is a directory, whose files give its state:
//!
//! - **Incomplete:** it has the mark `incomplete` and no manifest, because it is being written or
//!   deleted. It is never listed, restored or used as a base.
//! - **Committed:** it has `manifest.json`. The commit renames the mark to the manifest, and a
//!   deletion starts by renaming the manifest back.
//! - **Damaged:** it is committed, but its manifest is unreadable, a file or its base is missing, a
//!   file has the wrong length, or `verified.json` records a failed verification. Neither this
//!   backup nor one that is based on it can be restored.
//!
//! # Lock order
//!
//! A backup takes these locks:
//!
//! 1. The repository's lock on the storage, shared, which keeps all nodes from deleting the VM's
//!    backups. It comes first, so that a storage that already hangs does not get to lock the VM.
//! 2. The VM's lock, exclusive. It is released before a job verifies and prunes.
//! 3. The export's lock, while the disks are exported (see `export`).
//!
//! A restore in place takes the VM's lock before the repository's. That cannot deadlock, because
//! only a deletion locks the repository exclusively. A deletion holds no other lock, and gives up
//! at once if the repository is in use. A restore as a new VM takes the repository's lock, and then
//! the locks of any creation.
//!
//! # What a crash leaves
//!
//! 1. **Once the export has begun:** the export's journal and directories, a new dirty bitmap, and
//!    for a running VM libvirt's job. The recovery, or the next operation on the VM, ends the
//!    export. The recovery also thaws a frozen guest. The next backup to this storage removes the
//!    new bitmap, and can still be incremental if the base's bitmap has survived.
//! 2. **From the copy until the commit:** also an incomplete backup, which this cluster's next
//!    backup of the VM to this storage discards.
//! 3. **After the commit:** a committed backup, and perhaps the base's obsolete bitmap, which the
//!    next backup removes. A job that repeats its run finds the backup, and makes no second one.
//! 4. **During a verification:** the previous verdict, if there was one.
//! 5. **During a deletion:** an incomplete backup, as in step 2. A backup is deleted before its
//!    base, so the remaining chains are whole.
//! 6. **During a restore:** an unfinished transaction, which the recovery undoes or, after its
//!    commit, finishes (see `transaction`).

mod backend;
mod bitmaps;
mod catalog;
mod container;
mod contents;
mod copy;
mod create;
mod destination;
mod draft;
mod files;
mod maintenance;
mod offsite;
mod offsite_repository;
mod remote;
pub(crate) mod repository;
mod requests;
mod restore;
mod steps;
mod storage_thread;
#[cfg(test)]
mod tests;
mod transfer;
mod verify;
mod vm;

pub(crate) use backend::BackupContents;
pub(crate) use bitmaps::DiskBitmaps;
pub(crate) use container::ContainerBackups;
pub(crate) use requests::serve;
pub(crate) use vm::VmBackups;
