//! The record of a replica, in the state directory of the node that keeps it. Its JSON is a stored format.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::replica::StoredReplica;
use peerage_guest::vm::{ByteSize, VmId};
use peerage_vm::Result;
use peerage_vm::format::{OWNERS_FORMAT, Stored};
use peerage_vm::spec::{Chain, FileRef, VmSpec, Volume};
use serde::{Deserialize, Serialize};

use crate::state::migration_journal::boot_id;
use crate::state::{REPLICA, StateDir};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaRecord {
    /// The name of its VM.
    pub(super) name: String,
    /// The ID of the node that has sent it.
    pub(super) source: String,
    pub(super) every_s: u32,
    /// What it holds, once its first copy is complete.
    pub(crate) point: Option<ReplicaPoint>,
    /// The new volumes whose first copy is not committed, by the index of their disk.
    pub(super) partial: BTreeMap<u8, Chain>,
    /// The volumes to delete.
    pub(super) garbage: Vec<Volume>,
    /// The writes that the volumes need to be at the point in time.
    pub(super) log: Option<PendingLog>,
}

/// A VM at one point in time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaPoint {
    /// A time of this host that is no later, in milliseconds since 1970.
    pub(crate) time_ms: u64,
    pub(super) was_running: bool,
    /// Its spec on the source, which is not trusted.
    pub(crate) spec: VmSpec,
    pub(crate) disks: BTreeMap<u8, ReplicaDisk>,
    /// The digest of its UEFI variables and TPM state, which names their file.
    pub(super) firmware: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaDisk {
    /// Its volume on this host, which can be larger than the disk.
    pub(crate) chain: Chain,
    pub(super) marks: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingLog {
    pub(super) file: FileRef,
    /// For an undo log, the ID of the boot that writes it. It is not synced, so it counts only in that boot.
    pub(super) undo_boot: Option<String>,
}

impl PendingLog {
    pub(super) fn is_of_earlier_boot(&self) -> bool {
        self.undo_boot.as_ref().is_some_and(|boot| *boot != boot_id())
    }
}

impl Stored for ReplicaRecord {
    fn lowest_format(&self) -> u32 {
        self.point.as_ref().map_or(0, |point| point.spec.lowest_format()).max(OWNERS_FORMAT)
    }
}

impl ReplicaRecord {
    pub(crate) fn read(state: &StateDir, id: &VmId) -> Result<Option<Self>> {
        state.read_json(id, REPLICA)
    }

    /// Returns its volumes that are complete or partial.
    pub(crate) fn chains(&self) -> impl Iterator<Item = &Chain> {
        let complete = self.point.iter().flat_map(|point| point.disks.values());
        complete.map(|disk| &disk.chain).chain(self.partial.values())
    }

    pub(super) fn disk(&self, index: u8) -> Option<&ReplicaDisk> {
        self.point.as_ref()?.disks.get(&index)
    }

    /// Gives up the point in time. The next round starts from what its volumes have.
    pub(super) fn give_up_point(&mut self) {
        for (index, disk) in self.point.take().into_iter().flat_map(|point| point.disks) {
            if let Some(replaced) = self.partial.insert(index, disk.chain) {
                self.garbage.push(replaced.volume);
            }
        }
    }

    pub(super) fn describe(&self, uuid: VmId) -> StoredReplica {
        let is_lost = self.log.as_ref().is_some_and(PendingLog::is_of_earlier_boot);
        StoredReplica {
            uuid,
            name: self.name.clone(),
            source: self.source.clone(),
            every_s: self.every_s,
            time_ms: self.point.as_ref().filter(|_| !is_lost).map(|point| point.time_ms),
            has_pending_log: self.log.is_some(),
            was_running: self.point.as_ref().is_some_and(|point| point.was_running),
            storages: self.chains().map(|chain| chain.volume.storage_label().to_owned()).collect(),
            size: ByteSize(self.chains().map(|chain| chain.size.0).sum()),
        }
    }
}

impl ReplicaPoint {
    /// Returns the size of a disk as the VM has it.
    pub(super) fn disk_size(&self, index: u8) -> Option<ByteSize> {
        self.spec.disks.iter().find(|disk| disk.index == index).map(|disk| disk.chain.size)
    }
}
