//! Backups in a repository of restic.
//!
//! Each backup is one snapshot, whose host is the guest's UUID. The snapshot has the directory of
//! that backup and those of its whole chain, as on any storage. So it restores by itself, also after
//! others were forgotten, and restic stores a file of the chain only once.
//!
//! A node keeps a *mirror* of the repository: the same directories with their manifests, and with a
//! sparse *placeholder* for each other file. Catalogs, bases and retention work on the mirror as on a
//! directory. It is only a cache, since the list of snapshots decides which backups exist. Data is read
//! through `restic mount`.
//!
//! A new backup is *staged* in the mirror, and uploaded once the guest is unlocked. restic does not
//! read a placeholder whose size and time are those in the parent snapshot.
//!
//! # What a crash leaves
//!
//! A staged backup, which the guest's next backup uploads or discards, and a dead mount, which the next
//! mount detaches.

mod mount;
mod snapshot;
mod upkeep;
mod upload;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_base::restic::{Restic, ResticError};
use peerage_guest::vm::{BackupName, StorageBackend, StorageUse, VmError, VmErrorKind, VmId};
use peerage_vm::spec::{FileRef, StorageDir};
use peerage_vm::{Result, fail};

use self::mount::{Locking, Mount};
use self::snapshot::Snapshot;
pub(super) use self::upload::Chain;
use crate::error::{AtPath as _, optional};
use crate::storage::locations;
use crate::worker::Worker;

/// The tag of all snapshots of guests.
const TAG: &str = "peerage";
/// The files that the mirror has whole.
const METADATA: [&str; 2] = ["manifest.json", "B3SUMS"];
const METADATA_BYTES_MAX: u64 = 16 << 20;

/// This node's mirror of one repository.
pub(super) struct Mirror {
    storage: String,
    restic: Restic,
    is_append_only: bool,
    timeout: Duration,
    /// Has a directory for each guest.
    dir: String,
    /// The guest whose snapshots are listed, or `None` for all.
    vm: Option<VmId>,
    skips_locking: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Read at the first use, and after each change.
    snapshots: Option<Vec<Snapshot>>,
    mount: Option<Mount>,
    /// The directory in the mount from which the data of each backup is read.
    sources: BTreeMap<BackupName, String>,
}

impl Mirror {
    /// Returns the mirror of a storage, if its type is restic. It does not contact the server.
    pub(super) fn find(worker: &Worker, storage: &str, vm: Option<&VmId>) -> Result<Option<Self>> {
        let found = locations::find(worker, storage, StorageUse::Backups)?;
        let StorageBackend::Restic { repository: address } = &found.backend else {
            return Ok(None);
        };
        let repository = worker.context.repositories.get(storage);
        // The allowlist was checked against the address.
        let Some(repository) = repository.filter(|secret| secret.repository == *address) else {
            fail!(Refused, "the storage {storage} is not active: see `peerage storage list`");
        };

        let scratch = worker.policy.backups.scratch.as_ref().unwrap_or(&worker.state.0);
        let name = blake3::hash(address.as_bytes()).to_hex();
        let dir = locations::resolve_parent(&format!("{}/restic-{name:.16}", scratch.display()))?;
        DirBuilder::new().recursive(true).mode(0o700).create(&dir).at(&dir)?;
        let restic = Restic::new(repository).map_err(|why| storage_error(storage, &why))?;
        Ok(Some(Self {
            storage: storage.to_owned(),
            restic: restic.with_cache(&format!("{dir}/cache")),
            is_append_only: repository.append_only,
            timeout: worker.policy.stall_timeout(),
            dir,
            vm: vm.cloned(),
            skips_locking: AtomicBool::new(false),
            state: Mutex::default(),
        }))
    }

    /// Returns the directory that has a subdirectory for each guest.
    pub(super) fn root(&self) -> FileRef {
        self.storage_dir(&self.dir).file("guests")
    }

    fn storage_dir(&self, root: &str) -> StorageDir {
        StorageDir { storage: Some(self.storage.clone()), root: root.to_owned(), mount_point: None }
    }

    fn backup_dir(&self, vm: &VmId, name: &BackupName) -> String {
        format!("{}/{vm}/{name}", self.root().path())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn error(&self, why: &ResticError) -> VmError {
        storage_error(&self.storage, why)
    }

    /// Returns the snapshots of one guest or of all, the oldest first.
    fn snapshots(&self, vm: Option<&VmId>) -> Result<Vec<Snapshot>> {
        let mut state = self.state();
        if state.snapshots.is_none() {
            let mut arguments = vec!["--no-lock", "snapshots", "--json", "--tag", TAG];
            if let Some(vm) = &self.vm {
                arguments.extend(["--host", vm.as_str()]);
            }
            let json = self.restic.run(&arguments, self.timeout).map_err(|why| self.error(&why))?;
            state.snapshots = Some(Snapshot::parse_list(&json).at(&self.storage)?);
        }
        let all = state.snapshots.iter().flatten();
        Ok(all.filter(|snapshot| vm.is_none_or(|vm| snapshot.vm == *vm)).cloned().collect())
    }

    /// Fails unless the server answers. Through the mount, an outage looks like damage.
    pub(super) fn check_reachable(&self) -> Result<()> {
        let config = self.restic.run(&["--no-lock", "cat", "config"], self.timeout);
        config.map(drop).map_err(|why| self.error(&why))
    }

    /// Keeps other workers from a guest's staged backup, which they would take for abandoned.
    pub(super) fn lock_staging(&self, vm: &VmId) -> Result<File> {
        let path = format!("{}/{vm}.lock", self.dir);
        let lock = File::create(&path).at(&path)?;
        if lock.try_lock().is_err() {
            fail!(
                Busy,
                "another operation on the VM is in progress: see `peerage task list --status running`"
            );
        }
        Ok(lock)
    }

    /// Ends the mount, and drops what is known of the snapshots.
    pub(super) fn reset(&self) {
        *self.state() = State::default();
    }

    /// Returns the guests that have a backup, or only those that have had this name.
    pub(super) fn guests(&self, name: Option<&str>) -> Result<Vec<VmId>> {
        let mut snapshots = self.snapshots(None)?;
        snapshots.retain(|snapshot| name.is_none_or(|name| snapshot.has_guest_name(name)));
        let mut ids: Vec<VmId> = snapshots.into_iter().map(|snapshot| snapshot.vm).collect();
        ids.sort();
        ids.dedup();
        Ok(ids)
    }

    /// Returns each backup of a guest with a snapshot that has it: its own, unless that was forgotten.
    fn holders(&self, vm: &VmId) -> Result<BTreeMap<BackupName, Snapshot>> {
        let mut holders = BTreeMap::new();
        for snapshot in self.snapshots(Some(vm))? {
            for name in &snapshot.chain {
                if name == snapshot.tip() || !holders.contains_key(name) {
                    holders.insert(name.clone(), snapshot.clone());
                }
            }
        }
        Ok(holders)
    }

    /// Returns the backups of a guest, the oldest first, after fetching those that the mirror lacks.
    pub(super) fn names(
        &self,
        vm: &VmId,
        on_progress: &dyn Fn() -> Result<()>,
    ) -> Result<Vec<BackupName>> {
        let holders = self.holders(vm)?;
        for (name, snapshot) in &holders {
            let target = self.backup_dir(vm, name);
            if !fs::exists(&target).at(&target)? {
                on_progress()?;
                let source = self.mounted(snapshot, Locking::None)?;
                fetch(&format!("{source}/{name}"), &target)
                    // The server may only be unreachable, so this must not count as damage.
                    .map_err(|why| VmErrorKind::Refused.error(why))?;
            }
        }
        Ok(holders.into_keys().collect())
    }

    /// Returns the directory of a snapshot in the mount.
    fn mounted(&self, snapshot: &Snapshot, locking: Locking) -> Result<String> {
        let mut state = self.state();
        if let Some(mount) = state.mount.as_ref().filter(|mount| mount.locking >= locking) {
            return Ok(mount.snapshot_dir(&snapshot.id));
        }
        state.mount = None;
        let mount = self.unlocking(|| Mount::start(&self.restic, locking, self.timeout))?;
        Ok(state.mount.insert(mount).snapshot_dir(&snapshot.id))
    }

    /// Repeats a run that meets a lock, after restic has removed the locks of dead processes.
    fn unlocking<T>(
        &self,
        mut run: impl FnMut() -> std::result::Result<T, ResticError>,
    ) -> Result<T> {
        let result = match run() {
            Err(ResticError::Locked) => {
                self.restic.run(&["unlock"], self.timeout).and_then(|_| run())
            }
            result => result,
        };
        result.map_err(|why| self.error(&why))
    }

    /// Makes reads take no lock, so that a reader which stays open blocks nobody. A prune can then fail them.
    pub(super) fn skip_locking(&self) {
        self.skips_locking.store(true, Ordering::Relaxed);
    }

    /// Makes [`data_dir`](Self::data_dir) lead to the real files of a backup and of its chain.
    pub(super) fn open_for_reading(&self, vm: &VmId, name: &BackupName) -> Result<()> {
        let Some(snapshot) = self.holders(vm)?.remove(name) else { return Ok(()) };
        // A prune would move the data while it is read.
        let locking = if self.skips_locking.load(Ordering::Relaxed) {
            Locking::None
        } else {
            Locking::Shared
        };
        let source = self.mounted(&snapshot, locking)?;
        for link in snapshot.chain {
            self.state().sources.insert(link, source.clone());
        }
        Ok(())
    }

    /// Returns whether the data of a backup is read from the repository.
    pub(super) fn is_open(&self, name: &BackupName) -> bool {
        self.state().sources.contains_key(name)
    }

    /// Returns where a file of a backup is read, if that is not in the mirror.
    pub(super) fn data_dir(&self, name: &BackupName) -> Option<StorageDir> {
        Some(self.storage_dir(self.state().sources.get(name)?))
    }
}

/// Creates the mirror's directory of a backup. It appears whole, so workers need no lock for this.
fn fetch(source: &str, target: &str) -> Result<()> {
    let partial = format!("{target}.{}", std::process::id());
    DirBuilder::new().recursive(true).mode(0o700).create(&partial).at(&partial)?;
    // A snapshot without the directory lists no backup.
    for entry in optional(fs::read_dir(source).at(source))?.into_iter().flatten() {
        let entry = entry.at(source)?;
        let metadata = entry.metadata().at(source)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !metadata.is_file() || !is_backup_file(&name) {
            continue;
        }

        let path = format!("{partial}/{name}");
        let mut file = File::create(&path).at(&path)?;
        if METADATA.contains(&name.as_str()) && metadata.len() <= METADATA_BYTES_MAX {
            std::io::copy(&mut File::open(entry.path()).at(source)?, &mut file).at(source)?;
        } else {
            file.set_len(metadata.len()).at(&path)?;
        }
        file.set_modified(metadata.modified().at(source)?).at(&path)?;
        file.sync_all().at(&path)?;
    }
    if fs::rename(&partial, target).is_err() {
        // Another worker was faster.
        fs::remove_dir_all(&partial).at(&partial)?;
    }
    Ok(())
}

/// Returns whether a file belongs into a snapshot.
fn is_backup_file(name: &str) -> bool {
    METADATA.contains(&name) || peerage_vm::backup::data_files().any(|known| known == name)
}

/// No failure of restic is `NotFound` or `Failed`, which would mean that a backup is gone or damaged.
fn storage_error(storage: &str, why: &ResticError) -> VmError {
    let kind = match why {
        ResticError::Locked => VmErrorKind::Busy,
        _ => VmErrorKind::Refused,
    };
    kind.error(format_args!("{storage}: {why}"))
}
