//! The requests that set up this host's storage and network.

use std::collections::BTreeMap;
use std::path::PathBuf;

use peerage_backups::schedule::BackupTarget;
use peerage_monitor_proto::logs::{GuestLogQuery, LogPage, LogQuery};
use peerage_monitor_proto::resources::disks::DiskCheck;
use peerage_network::{NetworkReport, NetworkRequest};
use peerage_rollout_proto::updates::{JobStatus, UpdateReport};
use peerage_storage::{Storage, Usage, Volume};
use serde::{Deserialize, Serialize};

/// A request to the helper. It shares the socket with [`Request`](super::Request), and is answered
/// with a [`HostResponse`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostRequest {
    /// Reports the health of the host's disks and ZFS pools, with their counters.
    CheckDisksWithCounters,
    /// Lists which capabilities the allowlist enables.
    ListCapabilities,
    /// Checks the parts of a setting against the allowlist, and changes nothing.
    CheckAllowlist {
        /// The type of a storage.
        storage_type: Option<String>,
        /// The directory of that storage, or else a file to write.
        place: Option<PathBuf>,
        /// The names of commands to run.
        commands: Vec<String>,
        /// Whether the file has secrets.
        has_secrets: bool,
    },
    /// Reports pending package updates, and the commands that a rollout may run.
    CheckUpdates {
        /// Whether to leave the package manager alone, which can take many seconds.
        skip_packages: bool,
    },
    /// Starts an allowlisted command as a job, unless a job with this ID was the last one.
    StartJob {
        /// The ID under which the job is asked for.
        id: String,
        /// The name of the command.
        command: String,
    },
    /// Like [`StartJob`](Self::StartJob), but an upgrade may remove packages.
    StartJobWithRemovals {
        /// The ID under which the job is asked for.
        id: String,
        /// The name of the command.
        command: String,
    },
    /// Reports on the job with this ID.
    CheckJob(String),
    /// Stores the backup that follows the request. It keeps every backup younger than this many seconds.
    StoreBackupKeeping(BackupUpload, u64),
    /// Reads the journal of the agent's own unit.
    ReadAgentLog(LogQuery),
    /// Reads the log of a guest.
    ReadGuestLog {
        /// The guest and the lines.
        query: GuestLogQuery,
        /// The engine's socket or directory, if the agent's configuration names one.
        place: Option<PathBuf>,
    },
    /// Check, apply or confirm a plan.
    ReconcileNetwork(NetworkRequest),
    /// Report whether storages of this type are allowed.
    CheckStorageType(String),
    /// Mount or check a storage that is a directory.
    ActivateDirectory {
        /// The storage's name.
        id: String,
        /// Its settings.
        storage: Box<Storage>,
        /// Whether to offer it to libvirt.
        libvirt: bool,
    },
    /// Find a storage that is not a directory, and report its usage.
    ActivateVolume {
        /// The storage's name.
        id: String,
        /// Its settings.
        volume: Box<Volume>,
        /// Whether to offer it to libvirt.
        libvirt: bool,
        /// Whether it was found before. Its volumes are then left as they are.
        is_active: bool,
    },
    /// Report the status of an `rbd` storage, and let VMs reach it.
    ActivateRbd {
        /// The storage's name.
        id: String,
        /// Its settings.
        volume: Box<Volume>,
        /// The pool with the data of its images, if that is another one.
        data_pool: Option<String>,
    },
}

/// A backup to write to a storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupUpload {
    /// The storage's name.
    pub id: String,
    /// Its settings.
    pub storage: BackupTarget,
    /// The name of the file.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// The number of this cluster's backups to keep.
    pub keep: u32,
}

/// The response to a [`HostRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostResponse {
    /// The allowlist permits it, or it is done and there is nothing to report.
    Allowed,
    /// The allowlist does not permit it. Nothing was changed.
    NotAllowed,
    /// The disks and pools, with their counters.
    DiskCheck(DiskCheck),
    /// Whether each capability is enabled, by its name.
    Capabilities(BTreeMap<String, bool>),
    /// The host's packages.
    Updates(UpdateReport),
    /// The job, or `None` if the host has no record of it, as after a reboot.
    Job(Option<JobStatus>),
    /// The path of the backup that was written.
    Stored(String),
    /// Lines of a log.
    Log(LogPage),
    /// How the host's network compares with a plan.
    NetworkReport(NetworkReport),
    /// The storage is active.
    Active(Usage),
    /// The storage is active, with a limitation that the text describes.
    Limited(Usage, String),
    /// The request failed, for the given reason.
    Failed(String),
}
