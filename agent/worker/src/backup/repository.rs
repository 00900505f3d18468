//! The directory with the backups of one VM on one storage: `dump/peerage-vms/UUID/NAME/`.
//!
//! A backup is *committed* once its `manifest.json` exists. While a backup is being written or
//! deleted, it has a file named `incomplete` instead, its *mark*. One atomic rename turns the mark
//! into the manifest, or back. Files are deleted only from a directory that has the mark, and only
//! if their names are those of a backup's files.

use std::fs::{File, TryLockError};
use std::io::{Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use peerage_guest::vm::{BackupName, StorageUse, VmError, VmErrorKind, VmId};
use peerage_vm::backup::{BackupFile, Manifest, data_files, disk_file};
use peerage_vm::format::Stored as _;
use peerage_vm::spec::{Disk, FileRef, StorageDir};
use peerage_vm::{Result, fail};
use rustix::fs::{OFlags, renameat};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::offsite::Mirror;
use crate::channel::Channel;
use crate::error::AtPath as _;
use crate::image_tool::ImageTool;
use crate::records::state_files::FILE_BYTES_MAX;
use crate::state::durable;
use crate::storage::files::{IfMissing, OpenStorage};
use crate::storage::{files, locations};
use crate::worker::Worker;

pub(super) const MANIFEST: &str = "manifest.json";
const INCOMPLETE_MARK: &str = "incomplete";
/// The checksums of the files and of the manifest, for `b3sum --check`.
pub(super) const CHECKSUMS: &str = "B3SUMS";
pub(super) const VERDICT: &str = "verified.json";

/// The result of the last verification of a backup's own files.
#[derive(Serialize, Deserialize)]
pub(super) struct Verdict {
    pub(super) time_ms: u64,
    pub(super) damage: Option<String>,
}

/// The backups of one VM on one storage.
pub(super) struct Repository {
    vm_dir: FileRef,
    pub(super) storage: String,
    pub(super) vm: VmId,
    /// For a restic storage, the mirror that `vm_dir` is in.
    pub(super) mirror: Option<Arc<Mirror>>,
    /// The storage of `vm_dir`, while many repositories without a mirror are listed.
    pub(super) listed_storage: Option<Arc<OpenStorage>>,
    /// The VM's lock file on the storage, which stays locked for as long as it is kept here.
    lock: Option<File>,
    /// For a mirror, the lock of the worker that writes or uploads a staged backup.
    staging_lock: Option<File>,
    pub(super) channel: Arc<Channel>,
    pub(super) images: Arc<dyn ImageTool>,
    /// Set when the storage answers. The main thread clears it, to detect a stall.
    pub(super) has_progressed: Arc<AtomicBool>,
}

/// The name of [`root_dir`] within a storage's directory for backups.
pub(crate) const ROOT_NAME: &str = "peerage-vms";

/// Returns the directory that has a subdirectory for each VM. It does not touch the storage.
pub(super) fn root_dir(worker: &Worker, storage: &str) -> Result<FileRef> {
    let FileRef { dir, file } = locations::content_dir(worker, storage, StorageUse::Backups)?;
    Ok(dir.file(format!("{file}/{ROOT_NAME}")))
}

impl Repository {
    pub(super) fn new(worker: &Worker, storage: &str, vm: &VmId) -> Result<Self> {
        Self::with_mirror(
            worker,
            storage,
            vm,
            Mirror::find(worker, storage, Some(vm))?.map(Arc::new),
        )
    }

    /// Like [`new`](Self::new), with the storage's mirror, which several repositories can share.
    pub(super) fn with_mirror(
        worker: &Worker,
        storage: &str,
        vm: &VmId,
        mirror: Option<Arc<Mirror>>,
    ) -> Result<Self> {
        let FileRef { dir, file } = match &mirror {
            Some(mirror) => mirror.root(),
            None => root_dir(worker, storage)?,
        };
        Ok(Self {
            vm_dir: dir.file(format!("{file}/{vm}")),
            storage: storage.to_owned(),
            mirror,
            vm: vm.clone(),
            listed_storage: None,
            lock: None,
            staging_lock: None,
            channel: worker.channel.clone(),
            images: worker.images.clone(),
            has_progressed: Arc::default(),
        })
    }

    /// Signals the main thread that the storage is not hung. Fails if the task has been cancelled.
    pub(super) fn note_progress_and_check_cancelled(&self) -> Result<()> {
        self.has_progressed.store(true, Ordering::Relaxed);
        self.channel.check_cancelled()
    }

    pub(super) fn file(&self, backup: &BackupName, name: &str) -> FileRef {
        match self.mounted_dir(backup) {
            Some(dir) if ![MANIFEST, CHECKSUMS, VERDICT].contains(&name) => {
                dir.file(format!("{backup}/{name}"))
            }
            _ => self.vm_dir.dir.file(format!("{}/{backup}/{name}", self.vm_dir.file)),
        }
    }

    /// Returns the directory that has the data of a backup in place of its mirror.
    fn mounted_dir(&self, backup: &BackupName) -> Option<StorageDir> {
        self.mirror.as_ref()?.data_dir(backup)
    }

    pub(super) fn open_dir(&self) -> Result<OwnedFd> {
        files::open_dir(&self.vm_dir.dir, &self.vm_dir.file, IfMissing::Fail)
    }

    /// Returns the same file as `file`, but with the VM's directory as its root instead of the
    /// storage's. The backing file names in qcow2 headers are derived from this, so they stay valid
    /// when the VM's directory is copied elsewhere.
    pub(super) fn image_file(&self, backup: &BackupName, name: &str) -> FileRef {
        let vm_dir = StorageDir { root: self.vm_dir.path(), ..self.vm_dir.dir.clone() };
        self.mounted_dir(backup).unwrap_or(vm_dir).file(format!("{backup}/{name}"))
    }

    /// Returns the name by which a disk's image in `backup` refers to its image in `base`.
    pub(super) fn backing_name(
        &self,
        backup: &BackupName,
        base: &BackupName,
        disk: &Disk,
    ) -> String {
        let file_name = disk_file(disk);
        self.image_file(backup, &file_name).backing_name(&self.image_file(base, &file_name))
    }

    /// Keeps all nodes from deleting backups while a new one is written. The shared lock is enough
    /// for that, because a deletion needs the exclusive lock.
    pub(super) fn lock_for_writing(&mut self) -> Result<()> {
        if let Some(mirror) = &self.mirror {
            self.staging_lock = Some(mirror.lock_staging(&self.vm)?);
        }
        self.lock = Some(self.lock_shared(OFlags::RDWR | OFlags::CREATE)?);
        Ok(())
    }

    /// Takes the shared lock if possible. Reading must also work without the lock, since the
    /// storage may be read-only.
    pub(super) fn lock_for_reading(&mut self) {
        match self.lock_shared(OFlags::RDONLY) {
            Ok(lock) => self.lock = Some(lock),
            Err(error) => warn!(vm = %self.vm, %error, "reading the backups without their lock"),
        }
    }

    /// Lets other tasks delete backups again.
    pub(super) fn unlock(&mut self) {
        self.lock = None;
    }

    fn lock_shared(&self, flags: OFlags) -> Result<File> {
        let file = self.open_lock(flags)?;
        file.lock_shared().at(self.vm_dir.path())?;
        Ok(file)
    }

    /// Releases the shared lock and takes the exclusive lock. Fails with `Busy` instead of waiting.
    pub(super) fn lock_for_deletion(&mut self) -> Result<()> {
        if let Some(shared_lock) = self.lock.take() {
            shared_lock.unlock().at(self.vm_dir.path())?;
        }

        let file = self.open_lock(OFlags::RDWR | OFlags::CREATE)?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => {
                fail!(Busy, "another task is using the backups of this VM, so none was deleted")
            }
            locked => locked.at(self.vm_dir.path())?,
        }
        self.lock = Some(file);
        Ok(())
    }

    fn open_lock(&self, flags: OFlags) -> Result<File> {
        files::open(&self.vm_dir.dir.file(format!("{}/lock", self.vm_dir.file)), flags)
    }

    /// Returns the names of all directories of backups, whole or not, the oldest first.
    pub(super) fn names(&self) -> Result<Vec<BackupName>> {
        if let Some(mirror) = &self.mirror {
            return mirror.names(&self.vm, &|| self.note_progress_and_check_cancelled());
        }
        let entries = match &self.listed_storage {
            Some(storage) => storage.list(&self.vm_dir)?,
            None => files::list(&self.vm_dir.dir, &self.vm_dir.file)?,
        };
        Ok(entries.iter().filter_map(|entry| entry.parse().ok()).collect())
    }

    /// Reads a file that is not a disk.
    pub(super) fn read(&self, backup: &BackupName, name: &str) -> Result<Vec<u8>> {
        let file = self.file(backup, name);
        let mut bytes = Vec::new();
        self.open(&file)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).at(file.path())?;
        Ok(bytes)
    }

    /// Opens a result of [`file`](Self::file) for reading.
    pub(super) fn open(&self, file: &FileRef) -> Result<File> {
        match &self.listed_storage {
            Some(storage) => storage.open(file),
            None => files::open(file, OFlags::RDONLY),
        }
    }

    /// Writes and syncs a file that is not a disk. Returns its length and its checksum.
    pub(super) fn write(
        &self,
        backup: &BackupName,
        name: &str,
        bytes: &[u8],
    ) -> Result<BackupFile> {
        let file = self.file(backup, name);
        let mut opened = files::open(&file, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
        opened.write_all(bytes).at(file.path())?;
        durable::sync_file(&opened, &file.path())?;
        Ok(BackupFile { bytes: bytes.len() as u64, blake3: blake3::hash(bytes).to_string() })
    }

    /// Creates the directory of a backup, marked as incomplete.
    pub(super) fn begin(&self, name: &BackupName) -> Result<()> {
        self.write(name, INCOMPLETE_MARK, &[])?;
        self.mirror.as_ref().map_or(Ok(()), |mirror| mirror.stage(&self.vm, name))
    }

    /// Commits a backup: writes the manifest into the mark, and then renames the mark.
    pub(super) fn commit(&self, name: &BackupName, manifest: &Manifest) -> Result<()> {
        let manifest = Manifest { format: manifest.lowest_format(), ..manifest.clone() };
        let json = serde_json::to_vec_pretty(&manifest).at(name)?;
        let manifest_file = self.write(name, INCOMPLETE_MARK, &json)?;

        let mut checksums = checksum_line(MANIFEST, &manifest_file);
        for (file_name, file) in &manifest.files {
            checksums += &checksum_line(file_name, file);
        }
        self.write(name, CHECKSUMS, checksums.as_bytes())?;

        files::sync_parents(&self.file(name, INCOMPLETE_MARK))?;
        self.note_progress_and_check_cancelled()?;
        self.rename_and_sync(name, INCOMPLETE_MARK, MANIFEST)
    }

    /// Deletes a committed backup. Its manifest first becomes the mark again, so that a crash
    /// leaves an incomplete backup and not a damaged one.
    pub(super) fn delete(&self, name: &BackupName) -> Result<()> {
        if let Some(mirror) = &self.mirror {
            return mirror.forget(&self.vm, slice::from_ref(name));
        }
        self.rename_and_sync(name, MANIFEST, INCOMPLETE_MARK)?;
        self.discard(name)
    }

    /// Deletes a backup's files if it is marked as incomplete, and then its directory if that is
    /// empty.
    pub(super) fn discard(&self, name: &BackupName) -> Result<()> {
        if files::exists(&self.file(name, INCOMPLETE_MARK))?
            && !files::exists(&self.file(name, MANIFEST))?
        {
            info!(vm = %self.vm, backup = %name, "deleting the files of a backup");
            files::remove_json(&self.file(name, VERDICT))?;
            for file in data_files() {
                files::unlink(&self.file(name, &file))?;
                self.has_progressed.store(true, Ordering::Relaxed);
            }
            // Unlike `unlink`, `remove` syncs the directory. The mark therefore outlasts the other
            // files, and an interrupted deletion can be repeated.
            files::remove(&self.file(name, CHECKSUMS))?;
            files::remove(&self.file(name, INCOMPLETE_MARK))?;
        }
        files::remove_parent(&self.file(name, INCOMPLETE_MARK));
        Ok(())
    }

    /// Makes a backup's commit, or the start of its deletion, durable.
    pub(super) fn sync(&self, name: &BackupName) -> Result<()> {
        files::sync_parent(&self.file(name, MANIFEST))
    }

    fn rename_and_sync(&self, name: &BackupName, from: &str, to: &str) -> Result<()> {
        let file = self.file(name, from);
        let (backup_dir, _) = file.split();
        let dir = files::open_dir(&file.dir, backup_dir, IfMissing::Fail)?;
        renameat(&dir, from, &dir, to).at(file.path())?;
        self.sync(name)
    }
}

pub(super) fn unreadable_manifest(name: &BackupName) -> VmError {
    VmErrorKind::Refused.error(format_args!(
        "the manifest of the backup {name} cannot be read, so no older backup is deleted: repair \
         or remove it"
    ))
}

/// Returns a line in the format of `b3sum`.
fn checksum_line(name: &str, file: &BackupFile) -> String {
    format!("{}  {name}\n", file.blake3)
}
