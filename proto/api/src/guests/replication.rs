//! The API operations that replicate guests to other nodes, and that show their replicas.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use peerage_guest::vm::{ByteSize, VmId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::snapshots::CHECKS_TIMEOUT;
use super::vms::vm_resource;
use crate::{JsonResponse, Method, Operation, Recording, TaskSpec};

/// What one node knows about replication.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeReplication {
    /// Its guests that are replicated.
    pub guests: Vec<ReplicatedGuest>,
    /// The replicas that it keeps.
    pub replicas: Vec<KeptReplica>,
}

/// A guest that is replicated, as its own node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicatedGuest {
    /// Its UUID.
    pub uuid: VmId,
    /// Its name.
    pub name: String,
    /// The job that selects it. Null if it has its own policy.
    pub job: Option<String>,
    /// The interval between two rounds, in seconds.
    pub every_s: u32,
    /// The storage for its replicas, if one was chosen.
    pub storage: Option<String>,
    /// The limit of the bandwidth in KiB/s, if one was chosen.
    pub bwlimit: Option<u64>,
    /// The rounds to each node that should keep a replica.
    pub rounds: Vec<RoundStatus>,
    /// The IDs of the members that keep a diverged copy of it, from before it was recovered.
    pub diverged_on: Vec<String>,
}

/// The rounds of one guest to one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoundStatus {
    /// The ID of that node.
    pub node_id: String,
    /// The percentage of the disks that the current round has covered. Null between two rounds.
    pub progress: Option<u8>,
    /// Why the last round has failed.
    pub problem: Option<String>,
    /// What the last complete round has sent.
    pub sent: Option<ByteSize>,
    /// How long it has taken, in milliseconds.
    pub elapsed_ms: Option<u64>,
}

/// A replica, as the node that keeps it sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptReplica {
    /// The UUID of its guest.
    pub uuid: VmId,
    /// The name of its guest.
    pub name: String,
    /// The ID of the node that has sent it.
    pub source_id: String,
    /// The interval between two rounds, in seconds.
    pub every_s: u32,
    /// Its point in time by its node's clock, in milliseconds since 1970. Null until the first copy is
    /// complete.
    pub time_ms: Option<u64>,
    /// Its age by that clock, in milliseconds.
    pub age_ms: Option<u64>,
    /// Whether it has missed its rounds.
    pub is_late: bool,
    /// Whether the guest ran at its point in time.
    pub was_running: bool,
    /// The IDs of its storages.
    pub storages: Vec<String>,
    /// The size of its disks.
    pub size: ByteSize,
}

/// Returns a node's replicated guests, and the replicas that it keeps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetNodeReplication {
    /// The name or ID of the node.
    pub node: String,
}

impl Operation for GetNodeReplication {
    type Answer = JsonResponse<NodeReplication>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}/replicas";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Returns the replicated guests, with the state of each replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetReplication {
    /// The UUID of the only guest to return.
    pub uuid: Option<VmId>,
}

impl Operation for GetReplication {
    type Answer = JsonResponse<Replication>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "replication";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// The replicated guests that the caller may see.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Replication {
    /// The guests, by name.
    pub guests: Vec<GuestReplication>,
    /// The names of the nodes that have not answered.
    pub missing: Vec<String>,
}

/// A guest with its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GuestReplication {
    /// Its UUID.
    pub uuid: VmId,
    /// Its name.
    pub name: String,
    /// The name of its node.
    pub node: String,
    /// The ID of that node.
    pub node_id: String,
    /// The job that selects it. Null if it has its own policy.
    pub job: Option<String>,
    /// The interval between two rounds, in seconds.
    pub every_s: u32,
    /// The storage for its replicas, if one was chosen and the caller may see it.
    pub storage: Option<String>,
    /// The limit of the bandwidth in KiB/s, if one was chosen.
    pub bwlimit: Option<u64>,
    /// Its replicas, including those that do not exist yet.
    pub replicas: Vec<ReplicaStatus>,
    /// The names of the nodes that keep a diverged copy of it, from before it was recovered.
    pub diverged_on: Vec<String>,
    /// Why no rounds run for it, and what to do.
    pub problem: Option<String>,
}

/// A replica, as its node and the guest's node see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaStatus {
    /// The name of its node. If the caller may not see that node, it is `another node`.
    pub node: String,
    /// The ID of that node. Empty if the caller may not see it.
    pub node_id: String,
    /// Its state.
    pub state: ReplicaState,
    /// Its age by its node's clock, in milliseconds. Null until the first copy is complete.
    pub age_ms: Option<u64>,
    /// Its point in time by that clock, in milliseconds since 1970.
    pub time_ms: Option<u64>,
    /// The IDs of those of its storages that the caller may see.
    pub storages: Vec<String>,
    /// The size of its disks.
    pub size: Option<ByteSize>,
    /// The percentage of the disks that the current round has covered. Null between two rounds.
    pub progress: Option<u8>,
    /// What the last complete round has sent.
    pub sent: Option<ByteSize>,
    /// How long it has taken, in milliseconds.
    pub elapsed_ms: Option<u64>,
    /// Why the last round has failed.
    pub problem: Option<String>,
}

/// The state of a replica. The worst sorts first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    /// It is complete, but older than two intervals plus a minute.
    Late,
    /// It is not complete, and the last round has failed.
    Failed,
    /// Its node has not answered.
    Unknown,
    /// Its first copy is not complete yet.
    Copying,
    /// It is complete and recent.
    Ok,
}

impl ReplicaState {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Late => "late",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
            Self::Copying => "copying",
            Self::Ok => "ok",
        }
    }
}

/// The fields of a policy. One that is null keeps its value, or has its default in a new policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ReplicationOptions {
    /// The names or IDs of the nodes that keep a replica. A new policy needs one.
    pub nodes: Option<Vec<String>>,
    /// The interval between two rounds, from 15 to 86400 seconds. The default is 60.
    pub every_s: Option<u32>,
    /// The storage for the replicas, which must not be shared. By default, and with an empty string,
    /// each disk keeps the ID of its storage.
    pub storage: Option<String>,
    /// The bandwidth limit in KiB/s. The default, and 0, is `bwlimit` in `options`, which only a
    /// caller with `dc.modify` may exceed.
    pub bwlimit: Option<u64>,
}

/// What a request has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicationChange {
    /// A line for the user.
    pub message: String,
}

/// Gives a guest its own replication policy, or changes it. It also needs `guest.migrate` on each node
/// of the policy, and `settings.use` on its storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetReplication {
    /// The name or ID of its node.
    pub node: String,
    /// Its UUID.
    pub uuid: VmId,
    /// The fields to change.
    #[serde(default)]
    pub options: ReplicationOptions,
}

impl Operation for SetReplication {
    type Answer = JsonResponse<ReplicationChange>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "vms/{node}/{uuid}/replication";
    const PRIVILEGE: Privilege = Privilege::GuestMigrate;
    const TASK: Recording = Recording::As("guest.replicate");

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }
}

/// Removes the replication policy of a guest. Its replicas are deleted, unless a job selects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StopReplication {
    /// The name or ID of its node.
    pub node: String,
    /// Its UUID.
    pub uuid: VmId,
}

impl Operation for StopReplication {
    type Answer = JsonResponse<ReplicationChange>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "vms/{node}/{uuid}/replication";
    const PRIVILEGE: Privilege = Privilege::GuestMigrate;
    const TASK: Recording = Recording::As("guest.stop-replication");

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }
}

/// Deletes a replica. It also needs `guest.migrate` on the guest. If a policy still names the node, the
/// next round makes a new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiscardReplica {
    /// The name or ID of the node that keeps it.
    pub node: String,
    /// The UUID of its guest.
    pub uuid: VmId,
}

impl Operation for DiscardReplica {
    type Answer = JsonResponse<ReplicationChange>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "hosts/{node}/replicas/{uuid}";
    const PRIVILEGE: Privilege = Privilege::GuestMigrate;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }

    fn timeout(&self) -> Duration {
        CHECKS_TIMEOUT
    }
}

/// Lists the replication jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListReplicationJobs {}

impl Operation for ListReplicationJobs {
    type Answer = JsonResponse<Vec<ReplicationJobDetails>>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "replication-jobs";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// A replication job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicationJobDetails {
    /// Its ID.
    pub job: String,
    /// The filter that selects its guests, or `all`.
    pub target: String,
    /// The filter of the guests that it leaves out.
    pub exclude: String,
    /// The names of the nodes that keep the replicas.
    pub nodes: Vec<String>,
    /// The interval between two rounds, in seconds.
    pub every_s: u32,
    /// The storage for the replicas, if one was chosen.
    pub storage: Option<String>,
    /// The limit of the bandwidth in KiB/s, if one was chosen.
    pub bwlimit: Option<u64>,
}

/// Declares an operation that writes a job and responds with that job. `$action` is the name under
/// which the task log records it.
macro_rules! write_job {
    (
        $(#[$doc:meta])*
        $name:ident, $method:ident $path:literal, $action:literal, { $($fields:tt)* }
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The ID of the job.
            pub job: String,
            $($fields)*
        }

        impl Operation for $name {
            type Answer = JsonResponse<ReplicationJobDetails>;
            const METHOD: Method = Method::$method;
            const PATH: &'static str = $path;
            const PRIVILEGE: Privilege = Privilege::GuestMigrate;
            const TASK: Recording = Recording::As($action);

            fn resource(&self) -> Resource<'_> {
                Resource::Root
            }

            fn task(&self) -> Option<TaskSpec<'_>> {
                Some(TaskSpec { target: Some(&self.job), ..TaskSpec::new($action) })
            }
        }
    };
}

write_job! {
    /// Adds a replication job. It also needs `guest.audit` everywhere, and `settings.use` on its
    /// storage.
    AddReplicationJob, Post "replication-jobs", "replication-job.add", {
        /// A filter such as `tag:prod`, or `all`, which is the default.
        #[serde(default)]
        pub target: Option<String>,
        /// The filter of the guests to leave out.
        #[serde(default)]
        pub exclude: Option<String>,
        /// How its guests are replicated.
        pub options: ReplicationOptions,
    }
}

write_job! {
    /// Changes a replication job.
    SetReplicationJob, Patch "replication-jobs/{job}", "replication-job.set", {
        /// A filter such as `tag:prod`, or `all`. Null keeps it.
        #[serde(default)]
        pub target: Option<String>,
        /// The filter of the guests to leave out. Null keeps it.
        #[serde(default)]
        pub exclude: Option<String>,
        /// The fields of its policy to change.
        #[serde(default)]
        pub options: ReplicationOptions,
    }
}

write_job! {
    /// Removes a replication job. The replicas that only it has asked for are deleted.
    RemoveReplicationJob, Delete "replication-jobs/{job}", "replication-job.remove", {}
}
