//! The directory with the backups of one VM on one storage: `dump/peerage-vms/UUID/NAME/`.
//!
//! A backup counts from when its manifest exists. Before that, and again while it is deleted, it has
//! a mark instead. Only a marked directory of this cluster is ever emptied, and only of the files that
//! a backup can have.

use std::fs::{File, TryLockError};
use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use peerage_guest::vm::{BackupName, StorageUse, VmError, VmErrorKind, VmId};
use peerage_vm::backup::{BackupFile, Catalog, CatalogEntry, MANIFEST_FORMAT, Manifest, disk_file};
use peerage_vm::plan::DISKS_MAX;
use peerage_vm::spec::{FileRef, StorageDir};
use peerage_vm::{Result, fail};
use rustix::fs::{OFlags, fsync, renameat};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::channel::Channel;
use crate::error::{AtPath as _, optional};
use crate::state_files::{FILE_BYTES_MAX, FIRMWARE_FILES};
use crate::storage::{files, locations};
use crate::worker::Worker;

const MANIFEST: &str = "manifest.json";
const MARK: &str = "incomplete";
/// The checksums of the files and of the manifest, for `b3sum --check`.
const CHECKSUMS: &str = "B3SUMS";
pub(super) const VERDICT: &str = "verified.json";

/// The result of the last verification of a backup's own files.
#[derive(Serialize, Deserialize)]
pub(super) struct Verdict {
    pub(super) time_ms: u64,
    pub(super) damage: Option<String>,
}

pub(super) struct Repository {
    dir: FileRef,
    vm: VmId,
    lock: Option<File>,
    pub(super) channel: Arc<Channel>,
    pub(super) has_progressed: Arc<AtomicBool>,
}

/// Returns the directory that has one for each VM. It does not touch the storage.
pub(super) fn root_dir(worker: &Worker, storage: &str) -> Result<FileRef> {
    let FileRef { dir, file } = locations::content_dir(worker, storage, StorageUse::Backups)?;
    Ok(dir.file(format!("{file}/peerage-vms")))
}

impl Repository {
    pub(super) fn new(worker: &Worker, storage: &str, vm: &VmId) -> Result<Self> {
        let FileRef { dir, file } = root_dir(worker, storage)?;
        Ok(Self {
            dir: dir.file(format!("{file}/{vm}")),
            vm: vm.clone(),
            lock: None,
            channel: worker.channel.clone(),
            has_progressed: Arc::default(),
        })
    }

    /// Notes that the storage has answered, and fails if the work is to stop.
    pub(super) fn note_progress(&self) -> Result<()> {
        self.has_progressed.store(true, Ordering::Relaxed);
        self.channel.check_cancelled()
    }

    pub(super) fn file(&self, backup: &BackupName, name: &str) -> FileRef {
        self.dir.dir.file(format!("{}/{backup}/{name}", self.dir.file))
    }

    /// Returns a file relative to the VM's directory, as the headers of images name it. That
    /// directory can therefore be copied anywhere.
    pub(super) fn layer(&self, backup: &BackupName, name: &str) -> FileRef {
        StorageDir { root: self.dir.path(), ..self.dir.dir.clone() }
            .file(format!("{backup}/{name}"))
    }

    /// Keeps all nodes from deleting backups, until the worker ends. Reading works without the lock,
    /// since the storage may be read-only.
    pub(super) fn lock_shared(&mut self, writes: bool) -> Result<()> {
        let locked =
            self.open_lock(if writes { OFlags::RDWR | OFlags::CREATE } else { OFlags::RDONLY });
        let locked = locked.and_then(|file| file.lock_shared().at(self.dir.path()).map(|()| file));
        self.lock = if writes { Some(locked?) } else { locked.ok() };
        Ok(())
    }

    pub(super) fn lock_for_deletion(&mut self) -> Result<()> {
        self.lock.take().map(|it| it.unlock()).transpose().at(self.dir.path())?;
        let file = self.open_lock(OFlags::RDWR | OFlags::CREATE)?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => {
                fail!(Busy, "another task is using the backups of this VM, so none was deleted")
            }
            locked => locked.at(self.dir.path()).map(|()| self.lock = Some(file)),
        }
    }

    fn open_lock(&self, flags: OFlags) -> Result<File> {
        files::open(&self.dir.dir.file(format!("{}/lock", self.dir.file)), flags)
    }

    /// Returns the names of all directories of backups, whole or not, the oldest first.
    pub(super) fn names(&self) -> Result<Vec<BackupName>> {
        Ok(files::list(&self.dir.dir, &self.dir.file)?
            .iter()
            .filter_map(|it| it.parse().ok())
            .collect())
    }

    /// Reads the manifests, and checks that their files exist with the right lengths.
    pub(super) fn catalog(&self) -> Result<Catalog> {
        let mut catalog = Catalog::default();
        for name in self.names()? {
            self.note_progress()?;
            let entry = match self.read_manifest(&name) {
                Ok(None) => continue,
                Ok(Some(manifest)) => {
                    let verdict = files::read_json::<Verdict>(&self.file(&name, VERDICT)).ok();
                    let damage = self.check_presence(&name, &manifest).err().map(|it| it.message);
                    let verdict = verdict.filter(|it| damage.is_none() || it.damage.is_some());
                    CatalogEntry {
                        manifest: Some(manifest),
                        verified_ms: verdict.as_ref().map(|it| it.time_ms),
                        damage: damage
                            .or(verdict.and_then(|it| Some(format!("{:.400}", it.damage?)))),
                    }
                }
                Err(why) => CatalogEntry { damage: Some(why.message), ..CatalogEntry::default() },
            };
            catalog.0.insert(name, entry);
        }
        Ok(catalog)
    }

    pub(super) fn read_manifest(&self, name: &BackupName) -> Result<Option<Manifest>> {
        let Some(bytes) = optional(self.read(name, MANIFEST))? else { return Ok(None) };
        let value = serde_json::from_slice::<Value>(&bytes).unwrap_or_default();
        let path = self.file(name, MANIFEST).path();
        if value["format"].as_u64() > Some(MANIFEST_FORMAT.into()) {
            fail!(Refused, "{path} was written by a newer version of peerage: upgrade this node");
        }
        let is_intact =
            self.read(name, CHECKSUMS)?.starts_with(blake3::hash(&bytes).to_hex().as_bytes());
        let is_valid = |it: &Manifest| {
            it.spec.id == self.vm
                && it.files.keys().all(|file| data_files().any(|it| it == *file))
                && it.spec.disks.iter().all(|disk| it.files.contains_key(&disk_file(disk)))
        };
        match Manifest::deserialize(value) {
            Ok(manifest) if is_intact && is_valid(&manifest) => Ok(Some(manifest)),
            _ => fail!(Failed, "{} is damaged", path),
        }
    }

    /// Checks that a backup's base exists, and that its own files have the right lengths.
    pub(super) fn check_presence(&self, name: &BackupName, manifest: &Manifest) -> Result<()> {
        if let Some(link) = &manifest.origin.parent
            && files::exists(&self.file(link, MANIFEST)) == Ok(false)
        {
            fail!(Failed, "the backup is based on {link}, which is missing");
        }
        for (file, BackupFile { bytes, .. }) in &manifest.files {
            let file = self.file(name, file);
            let length = files::open(&file, OFlags::RDONLY)?.metadata().at(file.path())?.len();
            if length != *bytes {
                fail!(
                    Failed,
                    "{} is damaged: it has {length} bytes instead of {bytes}",
                    file.path()
                );
            }
        }
        Ok(())
    }

    /// Reads a file that is not a disk.
    pub(super) fn read(&self, backup: &BackupName, name: &str) -> Result<Vec<u8>> {
        let file = self.file(backup, name);
        let mut bytes = Vec::new();
        files::open(&file, OFlags::RDONLY)?
            .take(FILE_BYTES_MAX)
            .read_to_end(&mut bytes)
            .at(file.path())?;
        Ok(bytes)
    }

    pub(super) fn write(
        &self,
        backup: &BackupName,
        name: &str,
        bytes: &[u8],
    ) -> Result<BackupFile> {
        let file = self.file(backup, name);
        let mut opened = files::open(&file, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
        opened.write_all(bytes).and_then(|()| opened.sync_all()).at(file.path())?;
        Ok(BackupFile { bytes: bytes.len() as u64, blake3: blake3::hash(bytes).to_string() })
    }

    pub(super) fn begin(&self, name: &BackupName) -> Result<()> {
        self.write(name, MARK, &[]).map(drop)
    }

    /// Makes a backup count, by turning its mark into its manifest.
    pub(super) fn commit(&self, name: &BackupName, manifest: &Manifest) -> Result<()> {
        let own = self.write(name, MARK, &serde_json::to_vec_pretty(manifest).at(name)?)?;
        let all = [(MANIFEST, &own)]
            .into_iter()
            .chain(manifest.files.iter().map(|(name, it)| (name.as_str(), it)));
        let lines = Vec::from_iter(all.map(|(name, it)| format!("{}  {name}\n", it.blake3)));
        self.write(name, CHECKSUMS, lines.concat().as_bytes())?;
        files::sync_parents(&self.file(name, MARK));
        self.note_progress()?;
        self.rename(name, MARK, MANIFEST)
    }

    pub(super) fn delete(&self, name: &BackupName) -> Result<()> {
        self.rename(name, MANIFEST, MARK)?;
        self.discard(name)
    }

    /// Deletes a backup if it is marked as incomplete.
    pub(super) fn discard(&self, name: &BackupName) -> Result<()> {
        if files::exists(&self.file(name, MARK))? && !files::exists(&self.file(name, MANIFEST))? {
            files::remove_json(&self.file(name, VERDICT))?;
            for file in data_files().chain([CHECKSUMS, MARK].map(str::to_owned)) {
                files::remove(&self.file(name, &file))?;
                self.has_progressed.store(true, Ordering::Relaxed);
            }
        }
        files::remove_parent(&self.file(name, MARK));
        Ok(())
    }

    fn rename(&self, name: &BackupName, from: &str, to: &str) -> Result<()> {
        let file = self.file(name, from);
        let dir = files::open_dir(&file.dir, file.split().0, false)?;
        renameat(&dir, from, &dir, to).at(file.path())?;
        let _ = fsync(dir);
        Ok(())
    }
}

pub(super) fn unreadable_manifest(name: &BackupName) -> VmError {
    VmErrorKind::Refused.error(format_args!(
        "the manifest of the backup {name} cannot be read, so no older backup is deleted: repair or remove it"
    ))
}

/// Returns the names that a manifest can list.
fn data_files() -> impl Iterator<Item = String> {
    (0..DISKS_MAX)
        .map(|it| format!("disk{it}.qcow2"))
        .chain(FIRMWARE_FILES.map(|it| it.1.to_owned()))
}
