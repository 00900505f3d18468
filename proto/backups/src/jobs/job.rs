//! A backup job, and when it is due for a VM.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use peerage_cluster::roster::Roster;
use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use peerage_types::time::is_in_future;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::record::JobRun;
use super::retention::Retention;
use super::schedule::Schedule;
use crate::schedule::BackupStorage;

/// Maximum number of jobs.
pub const JOBS_MAX: usize = 100;

const ID_BYTES_MAX: usize = 64;

const ROOT: &str = "@vm-backup/job/";
const FIELD: &str = "job";

/// Which VMs are backed up, when, and where to. It is one value, so that concurrent edits cannot
/// merge into a job that nobody has authorized.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupJob {
    /// When it runs.
    pub schedule: Schedule,
    /// The filter that selects its VMs, or `all`.
    pub target: String,
    /// The filter of the VMs that it leaves out. Empty for none.
    pub exclude: String,
    /// The ID of its storage.
    pub storage: String,
    /// The [pin](crate::pin) of the storage.
    pub location: String,
    /// The nodes whose storage gets the backups: the first that is not the guest's own. If there is
    /// none, that is the guest's node, or else one that has the storage.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeId>,
    /// The ID of the restic storage that gets a copy of each backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_to: Option<String>,
    /// Like `location`, for that storage.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub copy_location: String,
    /// After how many days a guest's backup is booted again, to test it. 0 for never.
    #[serde(default)]
    pub boot_days: u16,
    /// Which of its backups are kept.
    pub retention: Retention,
    /// After how many days a backup is verified again. 0 for no verification.
    pub verify_days: u16,
    /// Whether the guests' file systems are frozen.
    pub freeze: bool,
    /// Whether it runs on its schedule.
    pub enabled: bool,
    /// A note.
    pub comment: String,
    /// When it was enabled or got its schedule, in milliseconds since 1970. No earlier run is due.
    pub since_ms: u64,
    /// When someone last asked for a run outside of the schedule. 0 for never.
    pub requested_ms: u64,
    /// Changes whenever a user saves the job. Version 0.3 resets it to 0.
    #[serde(default)]
    pub revision: u64,
}

impl BackupJob {
    /// Returns whether a text can be the ID of a job.
    pub fn is_valid_id(id: &str) -> bool {
        id.len() <= ID_BYTES_MAX
            && id.starts_with(|c: char| c.is_ascii_alphanumeric())
            && id.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    }

    /// Reads all jobs, by ID.
    pub fn all(replica: &Replica) -> BTreeMap<String, Self> {
        let mut jobs = BTreeMap::new();
        for (path, document) in replica.documents(ROOT) {
            if let Some(id) = path.as_str().strip_prefix(ROOT)
                && Self::is_valid_id(id)
                && let Some(job) = system_record::read(document, FIELD)
            {
                jobs.insert(id.to_owned(), job);
            }
        }
        jobs
    }

    /// Returns the edit that stores this job. `id` must be valid.
    pub fn edit(&self, id: &str) -> (Path, Edit) {
        system_record::set(job_path(id), FIELD, self)
    }

    /// Returns the edit that removes a job. `id` must be valid.
    pub fn removal_edit(id: &str) -> (Path, Edit) {
        system_record::remove(job_path(id))
    }

    /// Returns the IDs of the storages that it writes to.
    pub fn storages(&self) -> Vec<&str> {
        [&self.storage].into_iter().chain(&self.copy_to).map(String::as_str).collect()
    }

    /// Returns each of its [storages](Self::storages) with its pin.
    pub fn pins_mut(&mut self) -> Vec<(&str, &mut String)> {
        let mut pins = vec![(self.storage.as_str(), &mut self.location)];
        pins.extend(self.copy_to.as_deref().map(|storage| (storage, &mut self.copy_location)));
        pins
    }

    /// Returns a digest that changes whenever a user saves the job, and so accepts the VMs that it
    /// selects. A job of version 0.3 has no revision, so its filters count, which a rename changes too.
    pub fn selection_digest(&self) -> String {
        let selection = match self.revision {
            0 => serde_json::json!([self.target, self.exclude]),
            revision => serde_json::json!(revision),
        };
        HEXLOWER.encode(&Sha256::digest(selection.to_string())[..8])
    }

    /// Returns why the job cannot use its storage, if the settings are the reason.
    pub fn storage_problem(&self, id: &str, replica: &Replica, roster: &Roster) -> Option<String> {
        for (storage, pin) in self.storages().into_iter().zip([&self.location, &self.copy_location])
        {
            match BackupStorage::find(storage, replica, roster) {
                Ok(found) if found.matches(pin) => {}
                Ok(_) => {
                    return Some(format!(
                        "storage/{} was changed after the job was saved: \
                     `peerage guest backup-job set {id}` accepts the change",
                        storage
                    ));
                }
                Err(error) => return Some(error.to_string()),
            }
        }
        None
    }

    /// Returns the time of the first run that a VM has not had, which can be in the future. One
    /// backup makes up for all runs that were missed.
    pub fn next_run_ms(&self, run: &JobRun, now_ms: u64) -> Option<u64> {
        let scheduled_ms = self.next_scheduled_ms(run, now_ms);
        let has_open_request = if is_in_future(run.requested_ms, now_ms) {
            // Disabling a job resets its request, so the next one can have an earlier time.
            self.requested_ms != 0 && self.requested_ms != run.requested_ms
        } else {
            self.requested_ms > run.requested_ms
        };
        if !has_open_request {
            return scheduled_ms;
        }

        // A request is due at once, even if the clock of its node was ahead.
        let requested_ms = self.requested_ms.min(now_ms);
        match scheduled_ms {
            Some(scheduled_ms) => Some(scheduled_ms.min(requested_ms)),
            None => Some(requested_ms),
        }
    }

    /// Returns the time of the first scheduled run that a VM has not had, if the job is enabled.
    fn next_scheduled_ms(&self, run: &JobRun, now_ms: u64) -> Option<u64> {
        if !self.enabled {
            return None;
        }

        let mut after_ms: u64 = 0;
        for time_ms in [self.since_ms, run.done_ms] {
            // A time from a wrong clock must not delay backups.
            if !is_in_future(time_ms, now_ms) {
                after_ms = after_ms.max(time_ms);
            }
        }
        self.schedule.next_ms(after_ms)
    }
}

fn job_path(id: &str) -> Path {
    system_record::path(&format!("{ROOT}{id}"))
}
