//! What the agent and its workers exchange about failover, and the parts of it that users see.
//!
//! A *protected* VM has failover turned on. Its *lease* is a lock of sanlock on its storage.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::names::VmId;
use super::size::ByteSize;
use super::startup::Startup;

/// Maximum number of a VM's preferred nodes.
pub const PREFERRED_NODES_MAX: usize = 16;

/// The lowest limit for the age of a replica, in seconds. That is two of the shortest intervals.
pub const MAX_REPLICA_AGE_S_MIN: u32 = 30;

/// How a protected VM fails over.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FailoverPolicy {
    /// The nodes that get the first tries, in order. Any other node may follow.
    pub preferred_nodes: Vec<String>,
    /// Set if it fails over from a replica, instead of from disks on a shared storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica: Option<ReplicaFailover>,
}

/// How a VM fails over from a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaFailover {
    /// How old the replica may be when the VM's host last renews its lease, in seconds.
    pub max_age_s: u32,
    /// The ID of the storage with its lease.
    pub lease_storage: String,
}

/// Whether a protected VM should run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WantedState {
    /// It is started whenever it is found off.
    Running,
    /// It has crashed or failed to start too often, and stays off until someone starts it.
    Failed,
    /// It stays off.
    #[default]
    #[serde(other)]
    Stopped,
}

impl WantedState {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
        }
    }
}

/// What a node sees of a VM's lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LeaseState {
    /// The VM's node holds it.
    Held,
    /// The VM's node does not hold it yet, so the VM cannot run.
    Pending,
    /// The VM runs without it, and does not fail over.
    Disarmed,
    /// The VM's node has shut down cleanly, and the others wait for its return.
    Released,
    /// The VM's node has stopped renewing it.
    Expiring,
    /// Another node may take it.
    Expired,
    /// It has not been observed.
    #[default]
    #[serde(other)]
    Unknown,
}

impl LeaseState {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Held => "held",
            Self::Pending => "pending",
            Self::Disarmed => "disarmed",
            Self::Released => "released",
            Self::Expiring => "expiring",
            Self::Expired => "expired",
            Self::Unknown => "unknown",
        }
    }
}

/// The state of a host's watchdog.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WatchdogState {
    /// It resets the host if the host loses its leases and cannot stop their VMs.
    Armed,
    /// It is available, and the host holds no lease.
    Standby,
    /// sanlock does not use one.
    Missing,
    /// It has not been observed.
    #[default]
    #[serde(other)]
    Unknown,
}

impl WatchdogState {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Armed => "armed",
            Self::Standby => "standby",
            Self::Missing => "missing",
            Self::Unknown => "unknown",
        }
    }
}

/// A request about failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailoverRequest {
    /// Returns a [`FailoverHost`]. It touches no storage.
    DescribeHost,
    /// Supervises the protected VMs on the storage with this ID, until it is cancelled. It receives
    /// each [`ClusterView`], and sends a [`StorageReport`] regularly.
    Supervise(String),
    /// Returns the [`Obstacles`] to a takeover of each other node's VM on a storage.
    CheckTakeovers(String),
    /// Takes a VM over under its lease, and returns it.
    TakeOver(FailoverOrder),
    /// Starts a VM of this host if it should run, and returns it.
    Start(VmId),
    /// Records that a VM of this host should stay off, unless it runs. Returns the VM.
    KeepOff(VmId),
}

/// The order to take a protected VM over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverOrder {
    /// The ID of the VM's storage.
    pub storage: String,
    /// The VM.
    pub vm: VmId,
    /// The number of the lease record that was judged. A later record voids the order.
    pub sequence: u64,
    /// The memory that other takeovers of this host are about to use.
    pub reserved_memory: ByteSize,
    /// When the owner was last seen to be alive, in Unix milliseconds. `None` stands for now.
    pub silent_since_ms: Option<u64>,
}

/// Why this host could not take a VM over, for each VM that was checked. `None` if it could.
pub type Obstacles = BTreeMap<VmId, Option<String>>;

/// What the agent knows of the cluster. It decides who tries first, and never who may run a VM.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterView {
    /// Whether failover is disarmed.
    pub is_disarmed: bool,
    /// Whether this node is in maintenance.
    pub is_in_maintenance: bool,
    /// The IDs of the other nodes that seem able to take VMs on this storage.
    pub candidates: Vec<String>,
    /// The IDs of the nodes with failover that do not answer.
    pub unreachable: Vec<String>,
    /// The IDs of the nodes in the order of their tries, for the VMs that have affinity rules.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub orders: BTreeMap<VmId, Vec<String>>,
}

/// Whether a host can hold leases.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailoverHost {
    /// Whether root allows failover.
    pub is_allowed: bool,
    /// Its watchdog.
    pub watchdog: WatchdogState,
    /// Why it cannot hold leases, and what to do.
    pub problem: Option<String>,
    /// The memory that new VMs can get.
    pub free_memory: ByteSize,
    /// The IDs of the storages on which its own protected VMs are.
    pub storages: BTreeSet<String>,
}

/// What a supervisor sees on its storage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageReport {
    /// The protected VMs of this cluster.
    pub vms: Vec<LeaseReport>,
    /// Why the storage or sanlock cannot be observed.
    pub problem: Option<String>,
    /// Whether this host has anything to supervise here, now or later.
    pub is_needed: bool,
}

/// A protected VM, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseReport {
    /// Its UUID.
    pub id: VmId,
    /// Its name.
    pub name: String,
    /// Its memory.
    pub memory: ByteSize,
    /// Its place in the start order.
    pub startup: Startup,
    /// The IDs of its preferred nodes.
    pub preferred_nodes: Vec<String>,
    /// Whether it fails over from a replica.
    #[serde(default)]
    pub uses_replica: bool,
    /// The name of its node.
    pub node: String,
    /// The ID of its node.
    pub node_id: String,
    /// Whether this host is its owner.
    pub is_own: bool,
    /// The number of its lease record.
    pub sequence: u64,
    /// Whether it should run.
    pub wanted: WantedState,
    /// How often it has recently crashed or failed to start.
    pub failures: u8,
    /// Its lease.
    pub lease: LeaseState,
    /// When this node last saw the owner renew its leases, if it is overdue. In Unix milliseconds.
    pub silent_since_ms: Option<u64>,
    /// The work for which the agent should start a job.
    pub due: Option<DueWork>,
    /// Why it is not protected, or does not run although it should.
    pub problem: Option<String>,
}

/// Work that takes long, and that users see as a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DueWork {
    /// [`FailoverRequest::TakeOver`].
    TakeOver,
    /// [`FailoverRequest::Start`].
    Start,
}
