//! The record of the backups of one VM.
//!
//! The record is replicated, so that it follows a migration, and can be read after the VM's node
//! is lost.

use std::collections::BTreeMap;

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};

const ROOT: &str = "@vm-backup/vm/";
const FIELD: &str = "record";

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
}

/// A backup that was whole when a node last looked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GoodBackup {
    /// Its name.
    pub name: String,
    /// Its point in time, in milliseconds since 1970.
    pub time_ms: u64,
    /// The node that has seen the backup. The storage may be local to that node.
    pub node: NodeId,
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
        let Some(document) = replica.document(&path) else { return Self::default() };
        system_record::read(document, FIELD).unwrap_or_default()
    }

    /// Applies `change` to the record of a VM, and returns the edit that stores the result. Returns
    /// `None` if nothing has changed. A record that becomes empty is removed.
    pub fn update(
        replica: &Replica,
        uuid: &str,
        change: impl FnOnce(&mut Self),
    ) -> Option<(Path, Edit)> {
        let before = Self::of(replica, uuid);
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return None;
        }

        let path = record_path(uuid)?;
        if after == Self::default() {
            Some(system_record::remove(path))
        } else {
            Some(system_record::set(path, FIELD, &after))
        }
    }
}

fn record_path(uuid: &str) -> Option<Path> {
    format!("{ROOT}{uuid}").parse().ok()
}
