//! The record of the backups of one VM.
//!
//! The record is replicated, so that it follows a migration, and can be read after the VM's node
//! is lost.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Document, Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};

const ROOT: &str = "@vm-backup/vm/";
const FIELD: &str = "record";
/// A newer value of `last`, in which only the times of the checks differ. Any node that has a copy writes
/// it, so it is a field of its own: a concurrent write of the whole record could undo a result.
const SIGHTINGS: &str = "seen";

/// The state of a VM's backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupRecord {
    /// The newest good backup on each storage.
    pub last: BTreeMap<String, GoodBackup>,
    /// What each job has done for the VM, by job ID.
    pub runs: BTreeMap<String, JobRun>,
    /// A manual backup or a verification that has failed since the last good backup.
    pub failure: Option<BackupFailure>,
    /// A good backup that has vanished or decayed, and that no other has made up for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<LostBackup>,
    /// When any of its backups last passed a boot test, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub booted_ms: Option<u64>,
    /// Why the last boot test has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub boot_failure: Option<String>,
    /// The IDs of the storages with the VM's disks, once its node has observed them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_storages: Option<BTreeSet<String>>,
}

/// A backup that was whole when a node last looked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GoodBackup {
    /// Its name.
    pub name: String,
    /// Its point in time, in milliseconds since 1970.
    pub time_ms: u64,
    /// The node that holds the backup. On a shared storage, the node that wrote or found it.
    pub node: NodeId,
    /// When its files were last seen, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_ms: Option<u64>,
    /// When its checksums were last compared, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified_ms: Option<u64>,
}

/// A backup that was the newest good one on its storage, until a node found it gone or damaged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostBackup {
    /// The ID of its storage.
    pub storage: String,
    /// The backup as it was last seen.
    pub backup: GoodBackup,
    /// When the loss was found, in milliseconds since 1970.
    pub at_ms: u64,
}

/// How far a job has come for one VM.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRun {
    /// No scheduled run up to this time is due any more.
    pub done_ms: u64,
    /// The last [request](super::BackupJob::requested_ms) that was served.
    pub requested_ms: u64,
    /// Why the last attempt has failed.
    pub problem: Option<String>,
    /// The job's [digest](super::BackupJob::selection_digest) when it last selected the VM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selection: Option<String>,
    /// Why the VM's node cannot make the next run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

/// A failure outside of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    /// When it happened, in milliseconds since 1970.
    pub at_ms: u64,
    /// The error.
    pub message: String,
}

impl BackupRecord {
    /// Reads the record of the VM with this UUID. A missing or malformed record reads as empty.
    pub fn of(replica: &Replica, uuid: &str) -> Self {
        let Some(path) = record_path(uuid) else { return Self::default() };
        replica.document(&path).and_then(Self::read).unwrap_or_default()
    }

    fn read(document: &Document) -> Option<Self> {
        let mut record: Self = system_record::read(document, FIELD)?;
        record.apply_sightings(&system_record::read(document, SIGHTINGS).unwrap_or_default());
        Some(record)
    }

    fn apply_sightings(&mut self, sightings: &BTreeMap<String, GoodBackup>) {
        for (storage, copy) in &mut self.last {
            if let Some(seen) = sightings.get(storage).filter(|seen| seen.name == copy.name) {
                copy.seen_ms = seen.seen_ms;
                copy.verified_ms = copy.verified_ms.max(seen.verified_ms);
            }
        }
    }

    /// Reads all records, each with the UUID of its VM.
    pub fn all(replica: &Replica) -> impl Iterator<Item = (&str, Self)> {
        replica.documents(ROOT).filter_map(|(path, document)| {
            Some((path.as_str().strip_prefix(ROOT)?, Self::read(document)?))
        })
    }

    /// Returns the backups that should exist, each with the ID of its storage. The lost one is among
    /// them, because its files can return.
    pub fn expected_copies(&self) -> impl Iterator<Item = (&String, &GoodBackup)> {
        self.last.iter().chain(self.lost.iter().map(|lost| (&lost.storage, &lost.backup)))
    }

    /// Sets or clears the last good backup on a storage.
    pub fn set_last_good_backup(&mut self, storage: String, last: Option<GoodBackup>) {
        self.last.remove(&storage);
        let Some(backup) = last else { return };

        self.lost.take_if(|lost| {
            let is_replaced = lost.storage == storage && backup.time_ms >= lost.backup.time_ms;
            is_replaced || backup.time_ms >= lost.at_ms
        });
        self.last.insert(storage, backup);
    }

    /// Applies `change` to the record of a VM, and returns the edit that stores the result. Returns
    /// `None` if nothing has changed. A record that becomes empty is removed.
    pub fn update(
        replica: &Replica,
        uuid: &str,
        change: impl FnOnce(&mut Self),
    ) -> Option<(Path, Edit)> {
        let mut before = Self::of(replica, uuid);
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return None;
        }

        let path = record_path(uuid)?;
        if after == Self::default() {
            return Some(system_record::remove(path));
        }
        before.apply_sightings(&after.last);
        if after == before {
            return Some(system_record::set(path, SIGHTINGS, &after.last));
        }

        let (path, mut edit) = system_record::set(path, FIELD, &after);
        if replica.document(&path).is_some_and(|document| document.value(SIGHTINGS).is_some()) {
            edit.unset.extend([system_record::field(SIGHTINGS)]);
        }
        Some((path, edit))
    }
}

fn record_path(uuid: &str) -> Option<Path> {
    format!("{ROOT}{uuid}").parse().ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use peerage_crdt::{Actor, Limits};
    use peerage_types::id::DataCenterId;
    use peerage_types::identity::Keypair;
    use peerage_types::time::Now;

    use super::*;

    /// Changes the record, and returns the fields that this writes.
    fn update(replica: &mut Replica, change: impl FnOnce(&mut BackupRecord)) -> Vec<String> {
        let (path, edit) = BackupRecord::update(replica, "vm", change).unwrap();
        let fields = edit.set.keys().map(ToString::to_string).collect();
        let now = Now { mono: Duration::ZERO, wall_ms: 1 };
        let (_, outputs) = replica.write(&path, edit, Actor::agent(), 1, now).unwrap();
        replica.committed(&outputs.commit);
        fields
    }

    #[test]
    fn sighting_does_not_write_the_results() {
        let replica = &mut Replica::new(
            DataCenterId([1; 16]),
            Keypair::from_seed([1; 32]),
            Limits::default(),
        );
        let backup = GoodBackup {
            name: "a".to_owned(),
            time_ms: 1,
            node: NodeId([1; 32]),
            seen_ms: None,
            verified_ms: None,
        };

        // The last one also has a result, and a clock that was set back.
        for (seen_ms, booted_ms, field) in
            [(1, None, FIELD), (9, None, SIGHTINGS), (2, Some(2), FIELD)]
        {
            let seen = GoodBackup { seen_ms: Some(seen_ms), ..backup.clone() };
            let expected = BackupRecord {
                last: [("nas".to_owned(), seen)].into(),
                booted_ms,
                ..BackupRecord::default()
            };
            assert_eq!(update(replica, |record| *record = expected.clone()), [field]);
            assert_eq!(BackupRecord::of(replica, "vm"), expected);
        }
    }
}
