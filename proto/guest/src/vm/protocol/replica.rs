//! The requests about replicas. A *replica* is a copy of a guest on another node, as it was at one point
//! in time. A *round* brings it up to date.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ownership::TakeoverOptions;
use crate::vm::names::VmId;
use crate::vm::size::ByteSize;

/// How long a replica may be older than two of its intervals, in milliseconds.
const LATENESS_MS_MAX: u64 = 60_000;

/// A request about replicas. Unless it says otherwise, it returns
/// [`VmOutcome::Replicas`](super::VmOutcome::Replicas).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaRequest {
    /// Is the source of a round.
    Send(ReplicaOrder),
    /// Is the target of a round for this guest, from the node with this ID.
    Receive(VmId, String),
    /// Stops tracking the changes of a guest for its replica on the node with this ID.
    Untrack(VmId, String),
    /// Lists the replicas of this node. It touches no storage.
    List,
    /// Deletes a replica of this node.
    Discard(VmId),
    /// Turns a replica of this node into its guest, and returns that.
    Promote(VmId, TakeoverOptions),
}

impl ReplicaRequest {
    /// Returns the guest that it is about.
    pub fn guest(&self) -> Option<&VmId> {
        match self {
            Self::List => None,
            Self::Send(ReplicaOrder { vm, .. })
            | Self::Receive(vm, _)
            | Self::Untrack(vm, _)
            | Self::Discard(vm)
            | Self::Promote(vm, _) => Some(vm),
        }
    }
}

/// What the source of a round is asked to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaOrder {
    /// The guest.
    pub vm: VmId,
    /// The ID of the target node.
    pub peer: String,
    /// The storage for the replica. By default each disk keeps the ID of its storage.
    pub storage: Option<String>,
    /// The interval between two rounds, in seconds.
    pub every_s: u32,
}

/// A replica, as the node that has it sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReplica {
    /// The UUID of its guest.
    pub uuid: VmId,
    /// The name of its guest.
    pub name: String,
    /// The ID of the node that has sent it.
    pub source: String,
    /// The interval between two rounds, in seconds.
    pub every_s: u32,
    /// A time by this node's clock that is no later than its point in time, in milliseconds since 1970.
    /// `None` until its first copy is complete.
    pub time_ms: Option<u64>,
    /// Whether its volumes still lack a part of that state. A recovery finishes them.
    pub has_pending_log: bool,
    /// Whether the guest ran at that time.
    pub was_running: bool,
    /// The IDs of its storages.
    pub storages: BTreeSet<String>,
    /// The size of its disks.
    pub size: ByteSize,
}

impl StoredReplica {
    /// Returns its age in milliseconds, if it is complete. After the clock was set back, it counts as old.
    pub fn age_ms(&self, now_ms: u64) -> Option<u64> {
        Some(now_ms.abs_diff(self.time_ms?))
    }

    /// Returns whether it has missed its rounds.
    pub fn is_late(&self, now_ms: u64) -> bool {
        self.age_ms(now_ms).is_some_and(|age_ms| age_ms > late_after_ms(self.every_s))
    }
}

/// Returns the age in milliseconds from which a replica with this interval is late.
pub fn late_after_ms(every_s: u32) -> u64 {
    2 * u64::from(every_s) * 1000 + LATENESS_MS_MAX
}
