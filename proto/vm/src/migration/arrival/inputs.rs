//! What the target of a migration bases its checks on: the source's description of the VM, and the
//! facts about its own host.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::snapshot::Snapshot;
use peerage_guest::vm::{ByteSize, MigrationId, VmId};
use serde::{Deserialize, Serialize};

use crate::Result;
use crate::format::{Stored as _, lowest_format_of};
use crate::host::capabilities::Processor;
use crate::plan::PlanHost;
use crate::spec::{Chain, VmSpec, Volume};

/// A snapshot, with the hardware that a rollback returns to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotOffer {
    /// Its name, time and parent.
    pub snapshot: Snapshot,
    /// The VM's spec at its time. It is `None` if peerage cannot roll back to the snapshot.
    pub spec: Option<VmSpec>,
    /// The hardware into which its memory is loaded.
    pub running: Option<VmSpec>,
}

/// A VM, as its source describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The ID of the migration.
    pub id: MigrationId,
    /// The spec for the VM's next start, with the current sizes of its disks.
    pub spec: VmSpec,
    /// The hardware that the VM runs with now, without the changes that wait for its next start. It
    /// is `None` if the VM is stopped.
    pub running: Option<VmSpec>,
    /// Whether the VM is paused. This matters only if `running` is set.
    pub is_paused: bool,
    /// The storage that the user has chosen for all disks. Without one, each disk goes to the
    /// target's storage with the same ID as its current one.
    pub storage: Option<String>,
    /// The bytes that a copy of each disk takes, by index.
    pub allocated: BTreeMap<u8, u64>,
    /// The sizes of its CD images, by label.
    pub cd_sizes: BTreeMap<String, ByteSize>,
    /// The user that runs QEMU on the source.
    pub qemu_user: u32,
    /// The version of the source's QEMU: major, minor and micro, with three digits each.
    pub qemu_version: u64,
    /// The format of the specs.
    #[serde(default)]
    pub format: u32,
    /// The generation in which the source got the VM.
    #[serde(default)]
    pub generation: u32,
    /// Whether the VM's secrets go to its storages.
    #[serde(default)]
    pub stores_secrets: bool,
    /// The source's processor.
    #[serde(default)]
    pub processor: Processor,
    /// Its snapshots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<SnapshotOffer>,
    /// The snapshot that it descends from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_snapshot: Option<String>,
    /// The length of the file of each disk that holds snapshots, by index. Only a copy of the whole
    /// file keeps them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub file_lengths: BTreeMap<u8, u64>,
    /// The marks of each disk, by index. A replica that has one of them needs only the changes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub marks: BTreeMap<u8, BTreeSet<String>>,
    /// Whether the source keeps its copy as a replica.
    #[serde(default)]
    pub becomes_replica: bool,
}

impl Offer {
    /// Returns the offer of a stopped VM, without any facts about a source.
    pub fn of_stopped_vm(spec: VmSpec) -> Self {
        Self {
            id: spec.id.clone(),
            format: spec.lowest_format(),
            spec,
            running: None,
            is_paused: false,
            storage: None,
            allocated: BTreeMap::new(),
            cd_sizes: BTreeMap::new(),
            qemu_user: 0,
            qemu_version: 0,
            generation: 0,
            stores_secrets: false,
            processor: Processor::default(),
            snapshots: Vec::new(),
            current_snapshot: None,
            file_lengths: BTreeMap::new(),
            marks: BTreeMap::new(),
            becomes_replica: false,
        }
    }

    /// Returns the format that a target must know to take a VM with these specs.
    pub fn format_of(spec: &VmSpec, running: Option<&VmSpec>) -> u32 {
        spec.lowest_format().max(lowest_format_of(running))
    }

    /// Returns whether the VM runs while it is migrated.
    pub(super) fn is_live(&self) -> bool {
        self.running.is_some()
    }
}

/// The free space of a storage.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    /// The free bytes.
    pub free: u64,
    /// The size of a new volume is rounded up to a multiple of this.
    pub granularity: u64,
}

/// What the checks need to know of the target.
pub trait ArrivalHost {
    /// Returns the target's capabilities, limits, bridges and images, as used to plan a new VM.
    fn plan_host(&self) -> &dyn PlanHost;
    /// Returns the name of the target's node.
    fn node_name(&self) -> &str;
    /// Returns the memory that is free, and not promised to another incoming VM.
    fn free_memory(&self) -> ByteSize;
    /// Returns the version of QEMU, as in [`Offer::qemu_version`].
    fn qemu_version(&self) -> u64;
    /// Returns whether the file that the source has just put on its storage is on this host's too.
    fn sees_probe(&self, storage: &str) -> bool;
    /// Returns whether the settings say that a storage is shared.
    fn is_marked_shared(&self, storage: &str) -> bool;
    /// Returns where a disk of a VM is on a storage, whether or not it exists.
    fn disk_volume(&self, storage: &str, vm: &VmId, index: u8) -> Result<Volume>;
    /// Checks that a disk's volume and base images exist as described, and that other hosts see the
    /// file locks on their storage.
    fn verify(&self, chain: &Chain) -> Result<()>;
    /// Returns the volume of this host's replica that needs only the changes to become the disk with this index.
    fn replica_of(&self, index: u8) -> Option<Chain>;

    /// Returns the free space of a volume's storage.
    fn capacity(&self, volume: &Volume) -> Result<Capacity>;
    /// Returns whether a bridge has a port that is not a guest's.
    fn has_uplink(&self, bridge: &str) -> bool;
}
