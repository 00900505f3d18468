//! The effects of a change, and their messages.

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Restricted;

/// Maximum number of VMs or jobs that a message names.
const NAMED_MAX: usize = 20;

/// What happens to a VM or a backup job.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ImpactEffect")]
pub enum Effect {
    /// The VM's node no longer has the storage.
    StorageUnavailable,
    /// The VM's volumes are not where the storage is.
    StorageElsewhere,
    /// The VM has files in the storage's former directory, but is not on the storage.
    FilesLeftBehind,
    /// The VM's volumes are in another volume group, dataset or pool than the storage names.
    PoolElsewhere,
    /// The storage has other monitors or another user of Ceph.
    CephAccessChanged,
    /// Other data may be mounted at the storage's path.
    StorageReplaced,
    /// The storage no longer allows the VM's disks or CD.
    ContentRemoved,
    /// The storage has become shared or local, or has other subdirectories.
    MigrationChanged,
    /// The storage has other mount options or credentials.
    MountChanged,
    /// The VM still requires the storage's former mount point.
    MountPointChanged,
    /// The VM's node no longer has the bridge.
    NetworkUnavailable,
    /// The VM has a VLAN tag, which the bridge no longer supports.
    VlansUnavailable,
    /// The VM's network is set up differently.
    NetworkChanged,
    /// The job's storage takes no backups.
    JobStopped,
    /// The job waits until someone accepts the change of its storage.
    JobUnconfirmed,
    /// The scheduled backups of the cluster's configuration stop. `affected` is empty.
    ScheduleSuspended,
    /// The VM's node cannot say what the VM uses.
    #[serde(other)]
    Unknown,
}

/// The VMs or backup jobs on which a document has one effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Impact {
    /// The document.
    pub path: String,
    /// The effect.
    pub effect: Effect,
    /// The VMs as `NODE/NAME`, or the IDs of the jobs. `?` stands for names that are unknown, or that
    /// the caller may not see.
    pub affected: Vec<String>,
    /// A description of the effect.
    pub message: String,
    /// What to do.
    pub hint: String,
}

impl Restricted for Impact {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::SettingsAudit.on(Resource::Setting(&self.path)))
    }
}

impl Impact {
    pub(super) fn new(path: String, effect: Effect, affected: Vec<String>) -> Self {
        let mut names = affected[..affected.len().min(NAMED_MAX)].join(", ");
        if affected.len() > NAMED_MAX {
            names += &format!(" (+{})", affected.len() - NAMED_MAX);
        }
        let message = effect.message(&path, &names);
        Self { path, effect, affected, message, hint: effect.hint().to_owned() }
    }
}

impl Effect {
    fn message(self, path: &str, names: &str) -> String {
        match self {
            Self::StorageUnavailable => {
                format!("these VMs have a disk or CD on {path}, but their nodes lack it: {names}")
            }
            Self::StorageElsewhere | Self::PoolElsewhere => {
                format!("these VMs still use the former location of {path}: {names}")
            }
            Self::FilesLeftBehind => format!(
                "these VMs have files in the former directory of {path}, and do not follow it: {names}"
            ),
            Self::CephAccessChanged => format!("these VMs reach Ceph through {path}: {names}"),
            Self::StorageReplaced => {
                format!("these VMs start from whatever {path} mounts next: {names}")
            }
            Self::ContentRemoved => {
                format!("these VMs have a disk or CD that {path} does not allow: {names}")
            }
            Self::MigrationChanged => {
                format!("the change of {path} affects how these VMs migrate: {names}")
            }
            Self::MountChanged => {
                format!("these VMs depend on how {path} is mounted: {names}")
            }
            Self::MountPointChanged => {
                format!("these VMs keep the former is_mountpoint of {path}: {names}")
            }
            Self::NetworkUnavailable => {
                format!("these VMs have a network card on {path}, but their nodes lack it: {names}")
            }
            Self::VlansUnavailable => {
                format!("these VMs have a VLAN tag, but {path} is not VLAN-aware: {names}")
            }
            Self::NetworkChanged => {
                format!("the change of {path} affects the network of these VMs: {names}")
            }
            Self::JobStopped => format!("these backup jobs cannot write to {path}: {names}"),
            Self::JobUnconfirmed => {
                format!("the change of {path} suspends these backup jobs: {names}")
            }
            Self::ScheduleSuspended => format!(
                "the change of {path} suspends the scheduled backups of the cluster's configuration"
            ),
            Self::Unknown => format!("it is unknown whether these VMs use {path}: {names}"),
        }
    }

    fn hint(self) -> &'static str {
        match self {
            Self::StorageUnavailable => {
                "their data stays, but a VM can neither start nor fail over once it is inactive: add or \
                 enable the storage on their nodes again, or move their disks with `peerage guest set \
                 --move-disk`"
            }
            Self::StorageElsewhere => {
                "keep the old data: stop them, copy their files, and run `peerage storage set NAME \
                 path=PATH`; or give the storage its former location"
            }
            Self::FilesLeftBehind => {
                "keep the old files until you have moved their disks with `peerage guest set VM \
                 --move-disk`, after `peerage guest adopt` if peerage does not manage them"
            }
            Self::PoolElsewhere => {
                "give the storage its former location; to change that, add a second storage, and \
                 run `peerage guest set VM --move-disk`"
            }
            Self::CephAccessChanged => {
                "they keep running, and take the change at their next start, if it leads to the \
                 same cluster; after a new username, each also needs any `peerage guest set`"
            }
            Self::StorageReplaced => {
                "check that it has their current disks before you start them again"
            }
            Self::ContentRemoved => {
                "they still run and start, but growing, cloning and migrating need that content \
                 type, and for containers a storage that is not shared"
            }
            Self::MigrationChanged => "check each with `peerage guest migrate --dry-run`",
            Self::MountChanged => "stop them before you mount it again",
            Self::MountPointChanged => {
                "to update them, stop them and run `peerage storage set NAME path=PATH` with the \
                 current path"
            }
            Self::NetworkUnavailable | Self::VlansUnavailable => {
                "they have no connection there, and cannot start: restore the network, or change \
                 their cards with `peerage guest set`"
            }
            Self::NetworkChanged => {
                "check their connections; `peerage guest hardware` shows whether a card needs a \
                 new MTU"
            }
            Self::JobStopped => {
                "restore the storage, or run `peerage guest backup-job set JOB --storage NAME`"
            }
            Self::JobUnconfirmed => "`peerage guest backup-job set JOB` accepts the change",
            Self::ScheduleSuspended => {
                "`peerage backup-schedule set` accepts the change, or takes another storage"
            }
            Self::Unknown => "their nodes do not answer, or do not allow VMs: check them there",
        }
    }
}
