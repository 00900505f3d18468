//! The backups of VMs: what users are shown, and what the agent asks of a worker.
//!
//! A *worker* is the root process that carries out one request on the agent's host. A *job* makes
//! backups on a schedule, and prunes its old ones.

use std::collections::BTreeMap;
use std::fmt;

use peerage_backups::jobs::Retention;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::hardware::Bus;
use super::names::{BackupName, VmId, VmName};
use super::size::ByteSize;

/// Identifies a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRef {
    /// The ID of its storage.
    pub storage: String,
    /// The UUID of its VM.
    pub uuid: VmId,
    /// Its name, which consists of its time in UTC and the short ID of its cluster.
    pub backup: BackupName,
}

impl fmt::Display for BackupRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.storage, self.uuid, self.backup)
    }
}

/// The state in which a backup has caught the guest's file systems.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Consistency {
    /// The VM was stopped.
    Stopped,
    /// The guest agent had frozen them.
    Frozen,
    /// They are as after a power failure.
    #[default]
    Crash,
}

impl Consistency {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Frozen => "frozen",
            Self::Crash => "crash",
        }
    }
}

/// Where and how a backup was made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupOrigin {
    /// Its point in time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The ID of the cluster.
    pub cluster: String,
    /// The name of the node.
    pub node: String,
    /// The ID of the node.
    pub node_id: String,
    /// The job. Null for a manual backup, which is never pruned.
    pub job: Option<String>,
    /// The state of the guest's file systems.
    pub consistency: Consistency,
    /// The backup that an incremental one is based on. Null for a full one.
    pub parent: Option<BackupName>,
}

/// A backup on a storage. If its manifest cannot be read, only its ID and its problem are known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmBackup {
    /// Its ID.
    #[serde(flatten)]
    pub id: BackupRef,
    /// The name that the VM had.
    pub name: String,
    /// Where and how it was made.
    #[serde(flatten)]
    pub origin: BackupOrigin,
    /// The size of its own files.
    pub size: ByteSize,
    /// The size of each of its disks, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disks: BTreeMap<String, ByteSize>,
    /// The paths in a container at which it had directories of its host, which the backup lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// Whether a backup with an earlier date was made after it, because a clock was wrong.
    #[serde(default)]
    pub out_of_order: bool,
    /// When it and all backups that it is based on were last read again, in milliseconds since the
    /// Unix epoch.
    pub verified_ms: Option<u64>,
    /// Why it cannot be restored.
    pub problem: Option<String>,
    /// The name of the node that has it, if that is not the node of the list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_on: Option<String>,
    /// What the cluster knew of the guest. Only a worker's list for one UUID has it, and the API
    /// never shows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub identity: Option<SignedIdentity>,
}

/// The tags, pool, permissions and backup jobs of a guest, as its node has signed them for a backup.
/// A worker stores this without reading it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedIdentity {
    /// The ID of the node, which is its public key.
    pub signer: String,
    /// The signed JSON.
    pub body: String,
    /// The signature, in hex.
    pub signature: String,
}

impl VmBackup {
    /// Returns a key that is greatest for the backup of a VM that was made last.
    pub fn recency(&self) -> (bool, &BackupName) {
        (!self.out_of_order, &self.id.backup)
    }

    /// Returns how users name it: `STORAGE/VM/TIME`.
    pub fn label(&self) -> String {
        let (time, _cluster) = self.id.backup.as_str().rsplit_once('-').unwrap_or_default();
        format!("{}/{}/{time}", self.id.storage, self.name)
    }
}

/// A request about backups. Root must permit these with a `[backups]` section in the allowlist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupRequest {
    /// Lists the backups on the storage with this ID. The second field limits the list to the VMs
    /// with that name or UUID.
    List(String, Option<String>),
    /// Makes a backup.
    Create(BackupOrder),
    /// Reads a backup again, together with the backups that it is based on.
    Verify(BackupRef),
    /// Opens a backup, and answers each [`FileQuery`](super::files::FileQuery) about its files.
    Browse(BackupRef),
    /// Deletes a backup that no other backup is based on.
    Remove(BackupRef),
    /// Restores a backup, and returns the VM instead of a [`BackupReport`].
    Restore(BackupRef, RestoreOptions),
    /// Like `Restore`, for a backup that the node with this ID sends.
    RestoreFrom(BackupRef, RestoreOptions, String),
    /// Verifies a backup, and sends it to the worker that restores it on another node.
    Send(BackupRef),
    /// Stores the backup that another node's worker makes of this guest, on the storage with this ID.
    Receive(String, VmId),
    /// Forgets the expired backups of a restic storage, and cleans this node's mirror of it.
    KeepUp {
        /// The ID of the storage.
        storage: String,
        /// Whether it is this node's turn to free the space of forgotten backups.
        prunes: bool,
    },
}

impl BackupRequest {
    /// Returns the disk to restore, if the request restores only one.
    pub fn single_disk(&self) -> Option<&DiskRestore> {
        match self {
            Self::Restore(_, options) | Self::RestoreFrom(_, options, _) => options.disk.as_ref(),
            _ => None,
        }
    }

    /// Returns the guest that it is about, unless it only lists backups.
    pub fn guest(&self) -> Option<&VmId> {
        match self {
            Self::List(..) | Self::KeepUp { .. } => None,
            Self::Receive(_, vm) => Some(vm),
            Self::Create(order) => Some(&order.vm),
            Self::Verify(id)
            | Self::Browse(id)
            | Self::Remove(id)
            | Self::Restore(id, _)
            | Self::RestoreFrom(id, ..)
            | Self::Send(id) => Some(&id.uuid),
        }
    }

    /// Returns the ID of the backups' storage.
    pub fn storage(&self) -> &str {
        match self {
            Self::List(storage, _)
            | Self::Receive(storage, _)
            | Self::KeepUp { storage, .. }
            | Self::Create(BackupOrder { storage, .. }) => storage,
            Self::Verify(id)
            | Self::Browse(id)
            | Self::Remove(id)
            | Self::Restore(id, _)
            | Self::RestoreFrom(id, ..)
            | Self::Send(id) => &id.storage,
        }
    }
}

/// A backup to make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOrder {
    /// The VM.
    pub vm: VmId,
    /// The ID of the storage.
    pub storage: String,
    /// The ID of the node whose storage gets it, if that is another node.
    pub stored_on: Option<String>,
    /// Whether to make a full backup, which begins a new chain of incremental backups.
    pub is_full: bool,
    /// Whether to freeze the guest's file systems.
    pub freezes: bool,
    /// What the manifest stores of the guest's identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<SignedIdentity>,
    /// The job that it is made for.
    pub job: Option<JobOrder>,
}

impl BackupOrder {
    /// Returns a name for the place that has its own chain of backups. A storage that is not shared is
    /// another place on each node.
    pub fn place(&self) -> String {
        match &self.stored_on {
            Some(node) => format!("{}@{node}", self.storage),
            None => self.storage.clone(),
        }
    }
}

/// The settings of the scheduled job for which a backup is made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOrder {
    /// The job's ID.
    pub id: String,
    /// The time of the run. If the storage already has a good backup for this run, no second
    /// backup is made.
    pub run_ms: u64,
    /// Which of the job's backups are kept afterwards.
    pub retention: Retention,
    /// The time zone of the retention's periods.
    pub zone: String,
    /// After how many days the job's backups are verified again. 0 for no verification.
    pub verify_days: u16,
    /// The ID of the restic storage that gets a copy.
    pub copy_to: Option<String>,
    /// The IDs of the clusters that this one has replaced. Their backups by this job are pruned too.
    #[serde(default)]
    pub former_clusters: Vec<String>,
}

/// How a backup is restored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RestoreOptions {
    /// Whether it replaces the disks and the hardware of its own VM, which must be stopped and on
    /// this node. Otherwise the VM comes back as itself if it no longer exists, or else as a copy
    /// with its own UUID and MAC addresses.
    pub in_place: bool,
    /// The name of the new VM. The default is that in the backup.
    pub name: Option<VmName>,
    /// The storage for the disks. By default each keeps the ID of its storage.
    pub storage: Option<String>,
    /// The network for all cards, without a VLAN tag, or `none` for no cards. By default each keeps
    /// its network.
    pub network: Option<String>,
    /// Whether to start the VM.
    pub start: bool,
    /// The one disk to restore, as an additional disk of an existing VM. Of the other options, only
    /// `storage` applies then, whose default is that of the VM's first disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskRestore>,
}

/// A disk of a backup, and the VM that gets a copy of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskRestore {
    /// Its name in the backup, such as `disk0`.
    pub name: String,
    /// The UUID of the VM, which must be on the node that restores. It may be running.
    pub to: VmId,
    /// The bus of the copy. The default is that of the VM's first disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bus: Option<Bus>,
}

/// The backups that a worker has seen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReport {
    /// The backups that were listed. For any other request, the backups that its VM has afterwards.
    pub backups: Vec<VmBackup>,
    /// Whether the list has reached a limit.
    pub is_partial: bool,
    /// The backup that was made.
    pub created: Option<BackupName>,
    /// The report of the storage that has got a copy of it.
    pub copy: Option<Box<Self>>,
    /// What has failed after the backup was made, or what a verification has found.
    pub problem: Option<String>,
}
