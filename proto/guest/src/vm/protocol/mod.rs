//! The protocol between the agent and a worker, the root process that carries out one request.
//!
//! The worker sends [`VmEvent`]s as lines of JSON. The agent sends the data of an image, or each
//! [`MigrationInput`](super::MigrationInput) as JSON, in frames that start with their length (32
//! bits, big-endian), and ends its data with an empty frame.
//!
//! Closing the agent's side cancels the request, so an agent that dies leaves nothing half done.

pub(crate) mod image_import;
pub(crate) mod ownership;
pub mod replica;
pub(crate) mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use peerage_firewall::{FirewallReport, FirewallRequest};
use peerage_inventory::Kind;
use peerage_inventory::record_keys::RecordKeys;
use peerage_storage::ResticRepository;
use serde::{Deserialize, Serialize};

use self::image_import::ImageImport;
use self::ownership::{OwnerReport, OwnershipRequest, StoredVm};
use self::replica::{ReplicaRequest, StoredReplica};
use self::usage::{RelocationStep, VmUsage};
use super::BackupOrder;
use super::backup::{BackupReport, BackupRequest};
use super::details::{Image, ImageFormat, VmDetails, VmHost};
use super::error::VmError;
use super::failover::{FailoverHost, FailoverRequest, Obstacles, StorageReport};
use super::files::FileReply;
use super::health::{DiskFault, HostObservation};
use super::import::{Archive, ImportRequest, SourceVm};
use super::migration::{
    DataChannel, Departure, HandoverInput, MigrationChecks, MigrationId, MigrationState,
};
use super::names::{ImageRef, VmId, VmName};
use super::options::{CloneOptions, VmChanges, VmOptions};
use super::passthrough::HostDevices;
use super::size::ByteSize;
use super::snapshot::{SnapshotChange, SnapshotList};
use super::storage::VmStorage;

/// Maximum length of a frame's data, in bytes.
pub const FRAME_BYTES_MAX: usize = 1 << 20;

/// What a request needs of the Data Center's settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VmContext {
    /// The name of this node, for the records on shared storages.
    pub node: String,
    /// The ID of this node.
    pub node_id: String,
    /// The ID of its cluster.
    pub cluster: String,
    /// The storages that the request may use.
    pub storages: Vec<VmStorage>,
    /// The secrets of those among them that have the type `restic`, by ID.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub repositories: BTreeMap<String, ResticRepository>,
    /// The first bytes of new MAC addresses, such as `BC:24:11`.
    pub mac_prefix: Option<String>,
    /// Random MAC addresses for new cards, which no known guest or host has.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unused_macs: Vec<String>,
    /// The UUID of the guest that the request creates. If it is that of a backup, the guest comes
    /// back as itself. The default is a random one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_id: Option<VmId>,
    /// Whether to check the request and return its plan, without changing anything.
    pub is_dry_run: bool,
    /// The images that a dry run takes to exist, because its job would fetch them first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expected_images: Vec<ExpectedImage>,
    /// Whether the user may give host devices to the VM: on this node, or on a migration's target.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_pass_devices: bool,
    /// The name of the member that has each address. None may serve the storage of a VM's lease.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub member_addresses: BTreeMap<IpAddr, String>,
    /// Whether failover is disarmed in the cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_failover_disarmed: bool,
    /// The keys for the secrets beside the disks of VMs.
    #[serde(skip_serializing_if = "RecordKeys::is_empty")]
    pub record_keys: RecordKeys,
    /// The ID of the task that the request is part of, for the worker's log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
}

impl VmContext {
    /// Makes the request part of the task with this ID.
    #[must_use]
    pub fn in_task(self, id: &str) -> Self {
        Self { task: Some(id.to_owned()), ..self }
    }
}

/// An image that is not on this node yet. Its sizes are zero if they are unknown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedImage {
    /// Where it will be.
    pub image: ImageRef,
    /// Its format.
    pub format: ImageFormat,
    /// The size of its file.
    pub size: ByteSize,
    /// The size that a guest sees.
    pub virtual_size: ByteSize,
}

/// The guests that a booting host must not start, because another host may run them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BootVerdict {
    /// Those that were restored as themselves on another node.
    pub stale: BTreeSet<VmId>,
    /// Those that were restored from a cluster which may still run, and that nobody has started since.
    pub on_trial: BTreeSet<VmId>,
    /// Those of which a restored copy runs on another node.
    pub running_elsewhere: BTreeSet<VmId>,
    /// Whether the agent has finished asking its peers.
    pub is_final: bool,
}

impl BootVerdict {
    /// Returns all guests that must not start.
    pub fn held(&self) -> impl Iterator<Item = &VmId> {
        self.stale.iter().chain(&self.on_trial).chain(&self.running_elsewhere)
    }
}

/// A request to a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VmRequest {
    /// Returns [`VmOutcome::Host`]. It touches no storage.
    DescribeHost,
    /// The same for containers.
    DescribeContainerHost,
    /// Returns [`VmOutcome::Observed`]. It touches no storage.
    ObserveHost,
    /// Takes one step of automatic ballooning, and returns [`VmOutcome::Balloons`].
    AdjustBalloons,
    /// Stores the verdict for this boot, unless it has a final one, and returns
    /// [`VmOutcome::AwaitingVerdict`]. It touches no engine, since those wait for the verdict.
    JudgeBoot(BootVerdict),
    /// Returns [`VmOutcome::DiskFaults`] for a location that `ObserveHost` has named. The string
    /// only selects among the disks in the records.
    CheckDisks(String),
    /// Returns [`VmOutcome::Vm`], as do the requests from `Create` to `Adopt`. `Show` touches no
    /// storage.
    Show(VmId),
    /// Creates a VM. The agent has chosen its disks' storages and its networks.
    Create(VmName, Box<VmOptions>),
    /// Changes a VM. The agent has chosen the storages of new disks.
    Change(VmId, Box<VmChanges>),
    /// Makes a stopped VM follow the storage with this ID to the directory in the context.
    Relocate(VmId, String, RelocationStep),
    /// Clones a VM.
    Clone(VmId, VmName, Box<CloneOptions>),
    /// Deletes a stopped VM and its disks. The string must be the VM's name.
    Remove(VmId, String),
    /// Like `Remove`, but leaves the disks where they are.
    RemoveKeepingDisks(VmId, String),
    /// Starts to manage a VM that was defined outside peerage, if root has just permitted that.
    Adopt(VmId),
    /// Ends the management of an adopted VM, with the same permit, and returns [`VmOutcome::Vm`].
    UndoAdoption(VmId),
    /// Returns [`VmOutcome::Images`] for the storage with this ID.
    ListAllImages(String),
    /// Makes the images on a storage private that an earlier release has stored. Returns
    /// [`VmOutcome::Images`] with those that have to stay public for now.
    ProtectImages(String),
    /// Returns [`VmOutcome::Usage`]. It touches no storage.
    ListUsage,
    /// Returns [`VmOutcome::Devices`].
    ListDevices,
    /// Receives a file after [`VmEvent::Ready`], unpacks and converts it, and returns
    /// [`VmOutcome::Image`].
    ImportImage(ImageImport),
    /// Writes the SHA-256 of an image in hex, and then its data, to the socket of a
    /// [`VmEvent::Stream`]. Returns [`VmOutcome::Image`].
    SendImage(ImageRef),
    /// Deletes an image, and returns [`VmOutcome::Image`].
    RemoveImage(ImageRef),
    /// Finishes or undoes what dead workers have left, and returns [`VmOutcome::Recovered`].
    Recover,
    /// Works on the owner records beside the disks.
    Ownership(OwnershipRequest),
    /// Works on the leases of VMs with failover.
    Failover(FailoverRequest),
    /// Migrates a VM to another node, or only checks that. Returns [`VmOutcome::Checked`].
    Send(Departure),
    /// Takes the target's part in a migration from the node with this ID. Returns
    /// [`VmOutcome::Checked`].
    Receive(String),
    /// Returns [`VmOutcome::Migrations`] for all migrations that this host has a record of.
    ListMigrations,
    /// Advances a migration that has no worker as far as possible. Returns
    /// [`VmOutcome::Migrations`], which is empty if the migration's record is gone.
    Settle {
        /// The migration.
        id: MigrationId,
        /// The ID of the other node, which must match the migration's record.
        peer: String,
        /// The event that may change its phase.
        input: HandoverInput,
    },
    /// Returns [`VmOutcome::Snapshots`]. It touches no storage.
    ListSnapshots(VmId),
    /// Changes the snapshots of a VM, and returns [`VmOutcome::Vm`].
    ChangeSnapshots(VmId, SnapshotChange),
    /// Returns [`VmOutcome::Backups`], except for a restore.
    Backup(BackupRequest),
    /// Works on replicas.
    Replica(ReplicaRequest),
    /// Returns [`VmOutcome::Booted`] for a guest that was started to test a backup.
    CheckBoot(VmId),
    /// Returns [`VmOutcome::Source`], [`VmOutcome::Vm`] or [`VmOutcome::Archives`].
    Import(ImportRequest),
    /// Loads the rules of the guests' firewalls.
    Firewall(Box<FirewallRequest>),
}

impl VmRequest {
    /// Asks what the host offers to a kind of guest.
    pub fn describe_host(kind: Kind) -> Self {
        match kind {
            Kind::Vm => Self::DescribeHost,
            Kind::Container => Self::DescribeContainerHost,
        }
    }

    /// Makes a request for a new VM leave it stopped. Returns whether it would have started it.
    pub fn take_start(&mut self) -> bool {
        let start = match self {
            Self::Create(_, options) => &mut options.start,
            Self::Clone(_, _, options) => &mut options.start,
            Self::Backup(
                BackupRequest::Restore(_, options) | BackupRequest::RestoreFrom(_, options, _),
            ) => &mut options.start,
            Self::Replica(ReplicaRequest::Promote(_, options)) => &mut options.start,
            _ => return false,
        };
        std::mem::take(start)
    }

    /// Returns the guest that it is about, unless that has no UUID yet or only the worker can tell.
    pub fn guest(&self) -> Option<&VmId> {
        match self {
            Self::Show(id)
            | Self::CheckBoot(id)
            | Self::Change(id, _)
            | Self::Relocate(id, ..)
            | Self::Clone(id, ..)
            | Self::Remove(id, _)
            | Self::RemoveKeepingDisks(id, _)
            | Self::Adopt(id)
            | Self::UndoAdoption(id)
            | Self::Send(Departure { vm: id, .. })
            | Self::ListSnapshots(id)
            | Self::ChangeSnapshots(id, _) => Some(id),
            Self::Backup(request) => request.guest(),
            Self::Replica(request) => request.guest(),
            Self::Import(ImportRequest::Create(order)) => Some(&order.id),
            _ => None,
        }
    }

    /// Returns the kind of guest that the allowlist must permit. `None` means that either will do,
    /// or that only the worker can tell.
    pub fn guest_kind(&self) -> Option<Kind> {
        match self {
            Self::DescribeContainerHost => Some(Kind::Container),
            Self::Create(_, options) => Some(options.kind()),
            // A host without containers can store their backups.
            Self::Backup(
                BackupRequest::Verify(id)
                | BackupRequest::Browse(id)
                | BackupRequest::Remove(id)
                | BackupRequest::Send(id),
            ) if id.uuid.is_container() => None,
            Self::Backup(BackupRequest::Receive(..)) => None,
            Self::DescribeHost | Self::AdjustBalloons | Self::Ownership(_) | Self::Failover(_) => {
                Some(Kind::Vm)
            }
            _ => self.guest().map(VmId::kind),
        }
    }

    /// Returns whether it can start a guest, or give a running one a network card.
    pub fn may_connect_guest(&self) -> bool {
        matches!(
            self,
            Self::Change(..)
                | Self::ChangeSnapshots(..)
                | Self::Ownership(OwnershipRequest::TakeOver(_))
                | Self::Failover(_)
                | Self::Backup(BackupRequest::Restore(..) | BackupRequest::RestoreFrom(..))
                | Self::Replica(ReplicaRequest::Promote(..))
        )
    }

    /// Returns whether the allowlist must permit migrations. Finishing a migration needs no
    /// permission.
    pub fn begins_migration(&self) -> bool {
        matches!(self, Self::Send(_) | Self::Receive(_))
    }

    /// Returns whether it is a round of a replica, which needs the same permission.
    pub fn transfers_replica(&self) -> bool {
        matches!(self, Self::Replica(ReplicaRequest::Send(_) | ReplicaRequest::Receive(..)))
    }

    /// Returns whether a backup passes between two nodes. Like a migration, that puts a VM's data
    /// into the agent's hands, so the allowlist must permit migrations.
    pub fn transfers_backup(&self) -> bool {
        matches!(
            self,
            Self::Backup(
                BackupRequest::RestoreFrom(..)
                    | BackupRequest::Send(_)
                    | BackupRequest::Receive(..)
                    | BackupRequest::Create(BackupOrder { stored_on: Some(_), .. })
            )
        )
    }

    /// Returns whether the agent gets files from a backup, which needs the same permission.
    pub fn browses_backup(&self) -> bool {
        matches!(self, Self::Backup(BackupRequest::Browse(_)))
    }

    /// Returns whether it changes nothing.
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::DescribeHost
                | Self::DescribeContainerHost
                | Self::ObserveHost
                | Self::CheckDisks(_)
                | Self::Show(_)
                | Self::CheckBoot(_)
                | Self::ListAllImages(_)
                | Self::SendImage(_)
                | Self::ListUsage
                | Self::ListDevices
                | Self::ListMigrations
                | Self::Ownership(OwnershipRequest::List(_))
                | Self::Failover(
                    FailoverRequest::DescribeHost | FailoverRequest::CheckTakeovers(_)
                )
                | Self::ListSnapshots(_)
                | Self::Backup(BackupRequest::List(..))
                | Self::Replica(ReplicaRequest::List)
                | Self::Import(ImportRequest::List(_) | ImportRequest::Inspect(..))
        )
    }
}

/// The result of a [`VmRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VmOutcome {
    /// What the host offers.
    Host(VmHost),
    /// The VMs of the host.
    Observed(HostObservation),
    /// The state of automatic ballooning.
    Balloons {
        /// Whether every VM has its full memory, and keeps it.
        is_at_rest: bool,
    },
    /// The guests that start at boot, unless this boot has a final verdict.
    AwaitingVerdict(Vec<VmId>),
    /// The disks that are missing or unavailable.
    DiskFaults(Vec<DiskFault>),
    /// The VM as it is now, or as it was before its removal.
    Vm(Box<VmDetails>),
    /// The images, by name.
    Images(Vec<Image>),
    /// The image.
    Image(Image),
    /// The archives that were listed, stored or deleted.
    Archives(Vec<Archive>),
    /// The VM in the source of an import.
    Source(Box<SourceVm>),
    /// What each VM of the host uses.
    Usage(Vec<VmUsage>),
    /// The PCI and USB devices of the host.
    Devices(HostDevices),
    /// The checks of a migration, which has taken place unless one has failed or it was a dry run.
    Checked(MigrationChecks),
    /// The records of migrations.
    Migrations(Vec<MigrationState>),
    /// The state of this host's owner records.
    Owners(OwnerReport),
    /// The VMs that have a record on a storage.
    StoredVms(Vec<StoredVm>),
    /// Whether the host can hold leases.
    FailoverHost(FailoverHost),
    /// Which VMs the host could take over.
    Obstacles(Obstacles),
    /// The snapshots of a VM.
    Snapshots(SnapshotList),
    /// The backups on a storage.
    Backups(BackupReport),
    /// The replicas of the host, or none for a request that lists nothing.
    Replicas(Vec<StoredReplica>),
    /// Whether the guest shows signs of life.
    Booted(bool),
    /// The state of the firewall.
    Firewall(FirewallReport),
    /// The state after a recovery.
    Recovered {
        /// The VMs that were removed in the last 30 days, whose permissions and tags must end.
        removed: Vec<VmId>,
        /// Why something is still unfinished. The request must then be repeated later.
        problems: Vec<String>,
        /// Whether another worker is at work, and may yet leave something to recover.
        is_busy: bool,
        /// Whether the host has the record of a migration.
        #[serde(default)]
        has_migrations: bool,
    },
}

/// A message from a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VmEvent {
    /// A line for the task's output.
    Output(String),
    /// The number of bytes that are done, and the total number.
    Progress(u64, u64),
    /// The checks have passed, and the data of the image may follow.
    Ready {
        /// Whether root allows downloads from loopback and link-local addresses.
        allows_local_downloads: bool,
    },
    /// A message for the other node's worker.
    Peer(String),
    /// A data connection, whose socket is attached. The target attaches none if it cannot connect.
    Stream(DataChannel),
    /// This side of a migration has entered a phase.
    Phase(MigrationState),
    /// This node no longer has a record of the migration, usually because both nodes have finished.
    Settled(MigrationId),
    /// The source has paused its running VM, to send the rest of its state.
    Paused,
    /// The VM runs on the target, after a pause of this many milliseconds.
    Downtime(u64),
    /// What a supervisor of failover sees now.
    Leases(StorageReport),
    /// The reply to a query about the files in a backup.
    File(FileReply),
    /// The last message.
    Done(Result<VmOutcome, VmError>),
}
