//! The record of a container's replica. Its JSON is a stored format.

use peerage_guest::vm::replica::StoredReplica;
use peerage_guest::vm::{ByteSize, VmId};
use peerage_vm::Result;
use peerage_vm::container::ContainerSpec;
use peerage_vm::format::{OWNERS_FORMAT, Stored};
use serde::{Deserialize, Serialize};

use crate::state::{REPLICA, StateDir};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContainerReplicaRecord {
    pub(super) name: String,
    /// The ID of the node that has sent it.
    pub(super) source: String,
    pub(super) every_s: u32,
    /// The storage that a recovery puts the container on.
    pub(crate) storage: String,
    /// What it holds, once its first copy is complete.
    pub(crate) point: Option<ContainerPoint>,
    /// Whether the blobs need the changes in the log to be at the point in time.
    pub(super) has_log: bool,
}

/// A container at one point in time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContainerPoint {
    /// A time of this host that is no later, in milliseconds since 1970.
    pub(super) time_ms: u64,
    /// Its spec on the source, which is not trusted.
    pub(crate) spec: ContainerSpec,
    pub(crate) summary: Summary,
}

/// What the source says of the files after their changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(super) mark: String,
    pub(super) file_count: u64,
    pub(crate) used_bytes: u64,
    pub(super) was_running: bool,
}

impl Stored for ContainerReplicaRecord {
    fn lowest_format(&self) -> u32 {
        self.point.as_ref().map_or(0, |point| point.spec.lowest_format()).max(OWNERS_FORMAT)
    }
}

impl ContainerReplicaRecord {
    pub(crate) fn read(state: &StateDir, id: &VmId) -> Result<Option<Self>> {
        state.read_json(id, REPLICA)
    }

    pub(in crate::replica) fn describe(self, uuid: VmId) -> StoredReplica {
        let summary = self.point.as_ref().map(|point| &point.summary);
        StoredReplica {
            uuid,
            name: self.name,
            source: self.source,
            every_s: self.every_s,
            time_ms: self.point.as_ref().map(|point| point.time_ms),
            has_pending_log: self.has_log,
            was_running: summary.is_some_and(|summary| summary.was_running),
            storages: [self.storage].into(),
            size: ByteSize(summary.map_or(0, |summary| summary.used_bytes)),
        }
    }
}
