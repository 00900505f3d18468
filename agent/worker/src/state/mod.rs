//! The state directory, which only root can write: a record, a lock and a cloud-init disk for each
//! VM, and a journal for each operation that a recovery may have to finish.

pub(crate) mod durable;
pub(crate) mod migration_journal;
pub(crate) mod yielding_lock;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use peerage_base::atomic_file::Replacement;
use peerage_guest::vm::{VmErrorKind, VmId};
use peerage_helper::vms::{LOCK_EXTENSION, RECORD_EXTENSION};
use peerage_vm::format::{FIRST_FORMAT, NEWEST_FORMAT, Stored, lowest_format_of};
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{AtPath as _, optional};

// A file is named `UUID.extension`. These are the extensions.
pub(crate) const LOCK: &str = LOCK_EXTENSION;
/// The cloud-init disk.
pub(crate) const SEED: &str = "seed.img";
/// A domain's definition from before its adoption.
pub(crate) const ORIGINAL_XML: &str = "xml";
/// An empty file that a removed VM leaves.
pub(crate) const TOMBSTONE: &str = "removed";
/// Locked while the holder of the VM's lock would give that up: see [`yielding_lock`].
const YIELDS: &str = "yields";
/// The journal of an image's upload.
pub(crate) const UPLOAD: &str = "upload";
/// The journal of a backup's NBD export.
pub(crate) const EXPORT: &str = "export";
/// Exists while the guest's file systems may be frozen.
pub(crate) const FREEZE: &str = "freeze";
/// The journal of a change to the snapshots.
pub(crate) const SNAPSHOT_INTENT: &str = "intent";
/// The devices that the running VM has yet to get or to lose.
pub(crate) const HOTPLUG_INTENT: &str = "hotplug";
/// The journal of the move of a running VM's disk.
pub(crate) const MIRROR: &str = "mirror";
/// The ID of the boot whose shutdown has saved the memory of a paused VM.
pub(crate) const SAVED_BOOT: &str = "saved-boot";
/// The UEFI variables and TPM state that a restore writes after its commit.
pub(crate) const STAGED_FIRMWARE: &str = "firmware";
/// The records of snapshots that libvirt has yet to get, or to get back.
pub(crate) const STAGED_SNAPSHOTS: &str = "staged-snapshots";
/// What this host knows of its ownership. It is also the prefix of the related extensions.
pub(crate) const OWNER: &str = "owner";
/// The record of a guest's replica. It is also the prefix of the related extensions.
pub(crate) const REPLICA: &str = "replica";
/// The prefix of the extension of the file that lists what a replica of a container has.
pub(crate) const INDEX_PREFIX: &str = "index-";
/// The prefix of the extension of the file that is saved with each snapshot.
pub(crate) const SAVED_PREFIX: &str = "snapshot-";
/// A file has this extension until it is complete and is renamed into place.
const TEMPORARY: &str = "new";
const REPLICA_TEMPORARY: &str = "replica.new";

/// How long an operation waits for another on the same VM.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits for one that has been asked to yield.
const YIELD_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_INTERVAL: Duration = Duration::from_millis(20);

/// The spec of a VM, and the write-ahead log of its current transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The user and group that run QEMU on this host. They are stored for the hook that libvirt
    /// runs at each start, because a hook must not call libvirt.
    pub(crate) qemu_user: QemuUser,
    /// The description of the VM that is in effect. It is `None` while the VM is being created, and
    /// once its removal is committed.
    pub(crate) spec: Option<VmSpec>,
    /// The spec that a recovery discards, together with the disks that only this spec has. It is
    /// the new spec before the commit, the old spec after it, and `None` outside of a transaction.
    pub(crate) other: Option<VmSpec>,
}

impl Record {
    /// Returns the record of a VM that has no transaction.
    pub(crate) fn settled(qemu_user: QemuUser, spec: VmSpec) -> Self {
        Self { qemu_user, spec: Some(spec), other: None }
    }

    /// Returns a record that a recovery rolls back to `old`. A new VM has no `old`.
    pub(crate) fn begun(qemu_user: QemuUser, old: Option<VmSpec>, new: VmSpec) -> Self {
        Self { qemu_user, spec: old, other: Some(new) }
    }

    /// Returns a record that a recovery rolls forward to `new`. A new VM has no `old`.
    pub(crate) fn committed(qemu_user: QemuUser, old: Option<VmSpec>, new: VmSpec) -> Self {
        Self { qemu_user, spec: Some(new), other: old }
    }

    /// Returns a record for which a recovery deletes the VM, and the disks of `old`.
    pub(crate) fn removed(old: VmSpec) -> Self {
        Self { qemu_user: QemuUser::default(), spec: None, other: Some(old) }
    }

    /// Returns whether a transaction is in progress or was interrupted.
    pub(crate) fn has_transaction(&self) -> bool {
        self.other.is_some()
    }

    pub(crate) fn specs(&self) -> impl Iterator<Item = &VmSpec> {
        self.spec.iter().chain(&self.other)
    }
}

impl Stored for Record {
    fn lowest_format(&self) -> u32 {
        lowest_format_of(self.specs())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockMode {
    Shared,
    Exclusive,
}

/// A value with the version number of its file format. The number is the lowest that can express
/// the value, so that older releases can read the file whenever possible.
#[derive(Serialize)]
pub(crate) struct WithFormat<'v, T> {
    format: u32,
    #[serde(flatten)]
    value: &'v T,
}

impl<'v, T: Stored> WithFormat<'v, T> {
    pub(crate) fn new(value: &'v T) -> Self {
        Self { format: value.lowest_format(), value }
    }
}

pub(crate) struct StateDir(pub(crate) PathBuf);

impl StateDir {
    pub(crate) fn path(&self, name: impl Display, extension: &str) -> String {
        format!("{}/{name}.{extension}", self.0.display())
    }

    pub(crate) fn read(&self, id: &VmId) -> Result<Option<Record>> {
        self.read_json(id, RECORD_EXTENSION)
    }

    /// Reads a VM's committed spec, if this host has one.
    pub(crate) fn read_spec(&self, id: &VmId) -> Result<Option<VmSpec>> {
        Ok(self.read(id)?.and_then(|record| record.spec))
    }

    /// Reads a JSON file, if it exists. Fails unless this version knows its format.
    pub(crate) fn read_json<T: DeserializeOwned>(
        &self,
        id: &VmId,
        extension: &str,
    ) -> Result<Option<T>> {
        let path = self.path(id, extension);
        let Some(bytes) = optional(fs::read(&path).at(&path))? else { return Ok(None) };
        let value: serde_json::Value = serde_json::from_slice(&bytes).at(&path)?;
        let is_known = (FIRST_FORMAT..=NEWEST_FORMAT).any(|format| value["format"] == format);
        if !is_known {
            fail!(Refused, "{path} was written by a newer version of peerage: upgrade this node");
        }
        serde_json::from_value(value).at(&path)
    }

    pub(crate) fn write(&self, id: &VmId, record: &Record) -> Result<()> {
        self.write_json(id, RECORD_EXTENSION, record)
    }

    pub(crate) fn write_json(
        &self,
        id: &VmId,
        extension: &str,
        value: &(impl Serialize + Stored),
    ) -> Result<()> {
        let json = serde_json::to_vec_pretty(&WithFormat::new(value)).at(id)?;
        self.write_file(id, extension, &json)
    }

    pub(crate) fn has(&self, id: &VmId, extension: &str) -> Result<bool> {
        let path = self.path(id, extension);
        fs::exists(&path).at(&path)
    }

    /// Removes a file durably, if it exists.
    pub(crate) fn remove_file(&self, id: &VmId, extension: &str) -> Result<()> {
        let has_existed = durable::unlink(&self.path(id, extension))?;
        if has_existed {
            self.sync()?;
        }
        Ok(())
    }

    /// Removes the files of a VM whose extensions match.
    pub(crate) fn remove_files(&self, id: &VmId, matches: impl Fn(&str) -> bool) -> Result<()> {
        for name in self.names()? {
            if let Some(extension) = name.strip_prefix(&format!("{id}."))
                && matches(extension)
            {
                self.remove_file(id, extension)?;
            }
        }
        Ok(())
    }

    /// Returns the extensions of a VM's files that start with `prefix`.
    pub(crate) fn extensions(&self, id: &VmId, prefix: &str) -> Result<BTreeSet<String>> {
        let stem = format!("{id}.");
        let names = self.names()?;
        let extensions = names.iter().filter_map(|name| name.strip_prefix(&stem));
        Ok(extensions.filter(|found| found.starts_with(prefix)).map(str::to_owned).collect())
    }

    /// Creates or replaces a file atomically.
    pub(crate) fn write_file(&self, id: &VmId, extension: &str, bytes: &[u8]) -> Result<()> {
        let path = self.path(id, extension);
        // A replica has its own lock.
        let temporary = if extension.starts_with(REPLICA) { REPLICA_TEMPORARY } else { TEMPORARY };
        let replacement = Replacement::new(&path).temp_path(self.path(id, temporary));
        durable::replace(replacement, bytes, &path)?;
        self.sync()
    }

    /// Removes the files of a VM or an upload, except for a tombstone. The record, the upload's
    /// journal and the lock file go last, because a recovery finds unfinished work by them.
    pub(crate) fn remove(&self, id: &VmId) -> Result<()> {
        let prefixes = [
            EXPORT,
            FREEZE,
            HOTPLUG_INTENT,
            INDEX_PREFIX,
            MIRROR,
            SNAPSHOT_INTENT,
            STAGED_FIRMWARE,
            STAGED_SNAPSHOTS,
            SAVED_BOOT,
            SAVED_PREFIX,
            OWNER,
        ];
        self.remove_files(id, |extension| {
            prefixes.iter().any(|prefix| extension.starts_with(prefix))
        })?;
        for extension in [SEED, ORIGINAL_XML, TEMPORARY, YIELDS, RECORD_EXTENSION, UPLOAD, LOCK] {
            durable::unlink(&self.path(id, extension))?;
        }
        Ok(())
    }

    /// Makes the replacement and the removal of files durable.
    pub(crate) fn sync(&self) -> Result<()> {
        let path = self.0.to_string_lossy();
        durable::sync_dir(File::open(&self.0).at(&path)?, &path)
    }

    /// Returns the UUIDs that have a file with this extension.
    pub(crate) fn list(&self, extension: &str) -> Result<Vec<VmId>> {
        Ok(self.names()?.iter().filter_map(|name| parse_file_name(name, extension)).collect())
    }

    /// Returns the names of all files. A directory that does not exist yet has none.
    pub(crate) fn names(&self) -> Result<Vec<String>> {
        let Some(entries) = optional(fs::read_dir(&self.0).at(self.0.display()))? else {
            return Ok(Vec::new());
        };
        let mut names = Vec::new();
        for entry in entries {
            if let Ok(name) = entry.at(self.0.display())?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Returns the time since a file was written, if it exists.
    pub(crate) fn age(&self, id: &VmId, extension: &str) -> Option<Duration> {
        let metadata = fs::metadata(self.path(id, extension)).ok()?;
        let modified = metadata.modified().ok()?;
        Some(modified.elapsed().unwrap_or_default())
    }

    /// Takes a lock, which ends with the returned file or with the process.
    pub(crate) fn lock(&self, name: impl Display, mode: LockMode, wait: Duration) -> Result<File> {
        let mut deadline = Instant::now() + wait;
        let mut is_retry = false;
        let mut has_asked = false;
        loop {
            match self.try_lock(&name, mode) {
                // A holder that yields can have ended between the first attempt and the question.
                Err(error)
                    if error.kind == VmErrorKind::Busy
                        && (!is_retry || Instant::now() < deadline) => {}
                result => return result,
            }
            if yielding_lock::ask_to_yield(&self.path(&name, YIELDS)) && !has_asked {
                deadline = deadline.max(Instant::now() + YIELD_TIMEOUT);
                has_asked = true;
            }
            if is_retry {
                thread::sleep(LOCK_INTERVAL);
            }
            is_retry = true;
        }
    }

    fn try_lock(&self, name: impl Display, mode: LockMode) -> Result<File> {
        let path = self.path(name, LOCK);
        let mut file = open_lock_file(&path)?;
        loop {
            let attempt = match mode {
                LockMode::Shared => file.try_lock_shared(),
                LockMode::Exclusive => file.try_lock(),
            };
            match attempt {
                Err(TryLockError::WouldBlock) => fail!(
                    Busy,
                    "another operation on the VM is in progress: see `peerage task list --status \
                     running`"
                ),
                Ok(()) => {
                    let is_deleted = file.metadata().at(&path)?.nlink() == 0;
                    if !is_deleted {
                        return Ok(file);
                    }
                    // The previous holder has deleted the file, so a lock on it excludes nobody.
                    file = open_lock_file(&path)?;
                }
                Err(error) => return Err(error).at(&path),
            }
        }
    }
}

/// Returns the UUID in a name of the form `UUID.extension`.
fn parse_file_name(name: &str, extension: &str) -> Option<VmId> {
    let stem = name.strip_suffix(extension)?.strip_suffix('.')?;
    stem.parse().ok()
}

fn open_lock_file(path: &str) -> Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path).at(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_each_format_is_read_whole() {
        for text in [
            include_str!("../golden/record-1.json"),
            include_str!("../golden/record-2.json"),
            include_str!("../golden/record-3.json"),
            include_str!("../golden/record-4.json"),
            include_str!("../golden/record-5.json"),
            include_str!("../golden/record-8.json"),
            include_str!("../golden/record-9.json"),
        ] {
            let golden: serde_json::Value = serde_json::from_str(text).unwrap();
            let record = Record::deserialize(&golden).unwrap();
            assert_eq!(serde_json::to_value(WithFormat::new(&record)).unwrap(), golden);
        }
    }
}
