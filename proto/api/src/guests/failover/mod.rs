//! The API operations that show, disarm and arm the failover of VMs. `ChangeVm` turns it on.

mod summary;

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
pub use peerage_guest::vm::failover::{
    FailoverPolicy, LeaseState, ReplicaFailover, WantedState, WatchdogState,
};
use peerage_guest::vm::{ByteSize, VmId};
pub use peerage_inventory::failover::Disarmament;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording, deserialize_flag};

/// The hint of the notices about failover.
pub const FAILOVER_HINT: &str = "`peerage failover status` names the VM, and says why";

/// How long a node may take for its part of the status.
pub const NODE_TIMEOUT: Duration = Duration::from_secs(30);

/// Shows the lease of each VM with failover, the watchdog of each node, and where each VM could go.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetFailover {
    /// Whether to leave out the checks of which nodes could take each VM, which can take seconds.
    /// No VM is then ready.
    #[serde(deserialize_with = "deserialize_flag")]
    pub skip_checks: bool,
}

impl Operation for GetFailover {
    type Answer = JsonResponse<FailoverStatus>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "failover";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn timeout(&self) -> Duration {
        NODE_TIMEOUT + Duration::from_secs(10)
    }
}

/// The state of failover in the cluster, as its nodes observe it now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FailoverStatus {
    /// The order that has disarmed failover. Null while it is armed.
    pub disarmed: Option<Disarmament>,
    /// The nodes that allow failover, or have a VM with it.
    pub nodes: Vec<FailoverNode>,
    /// The VMs with failover, by node and name.
    pub vms: Vec<FailoverVm>,
    /// The nodes whose loss would leave too little memory for their VMs.
    pub shortages: Vec<MemoryShortage>,
}

/// A node that takes part in failover.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FailoverNode {
    /// Its name.
    pub name: String,
    /// Its ID.
    pub id: String,
    /// Its watchdog.
    pub watchdog: WatchdogState,
    /// The memory that new VMs can get. Null if it has not answered.
    pub free_memory: Option<ByteSize>,
    /// Why it cannot hold leases, or why that is unknown.
    pub problem: Option<String>,
}

/// A VM with failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailoverVm {
    /// Its UUID.
    pub uuid: VmId,
    /// Its name.
    pub name: String,
    /// The name of its node.
    pub node: String,
    /// The ID of its node.
    pub node_id: String,
    /// The storage that has its disks and its lease.
    pub storage: String,
    /// Its memory.
    pub memory: ByteSize,
    /// Whether it should run.
    pub wanted: WantedState,
    /// Its lease.
    pub lease: LeaseState,
    /// The number of its lease record, which grows with each change.
    pub sequence: u64,
    /// Whether its own node has reported this. Otherwise another node has read its storage.
    pub is_from_owner: bool,
    /// Whether its node holds its lease under an armed watchdog, and another could take it now.
    pub is_ready: bool,
    /// The names of its preferred nodes.
    pub preferred_nodes: Vec<String>,
    /// The names of the nodes that could take it now.
    pub candidates: Vec<String>,
    /// Why the other nodes could not.
    pub obstacles: Vec<TakeoverObstacle>,
    /// Why it is not protected, or does not run although it should.
    pub problem: Option<String>,
}

/// Why a node could not take a VM over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TakeoverObstacle {
    /// The node's name.
    pub node: String,
    /// The reason.
    pub reason: String,
}

/// The VMs for which the other nodes would lack memory if their node failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemoryShortage {
    /// The name of their node.
    pub node: String,
    /// Their names.
    pub vms: Vec<String>,
}

/// Makes every node run its VMs without their leases, so that an outage of a storage stops no VM and
/// resets no host. No VM fails over meanwhile. Each node obeys within seconds of learning of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DisarmFailover {
    /// Why, in at most 200 characters.
    pub reason: Option<String>,
}

impl Operation for DisarmFailover {
    type Answer = JsonResponse<FailoverStatus>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "failover/disarm";
    const PRIVILEGE: Privilege = Privilege::GuestRecover;
    const TASK: Recording = Recording::As("failover.disarm");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Makes every node take the leases of its VMs again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ArmFailover {}

impl Operation for ArmFailover {
    type Answer = JsonResponse<FailoverStatus>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "failover/arm";
    const PRIVILEGE: Privilege = Privilege::GuestRecover;
    const TASK: Recording = Recording::As("failover.arm");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}
