//! The API operations that bring back the VM of a dead host from its storage or from a replica.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
pub use peerage_guest::vm::TakeoverOptions;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::snapshots::CHECKS_TIMEOUT;
use super::vms::{VmId, VmTask};
use crate::{JsonResponse, Method, Operation, Recording};

/// How long a share may block a file while it recalls the NFS 4 delegation or the SMB lease of a
/// dead host. That takes about 90 s on NFS, and 35 s on SMB.
pub const LEASE_BREAK_TIMEOUT: Duration = Duration::from_secs(130);

/// Lists the VMs that no living member has, of which a node has the disks or a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListRecoverableVms {
    /// The name or ID of the node.
    pub node: String,
}

impl Operation for ListRecoverableVms {
    type Answer = JsonResponse<RecoverableVms>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}/recoverable-vms";
    const PRIVILEGE: Privilege = Privilege::GuestRecover;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }

    fn timeout(&self) -> Duration {
        CHECKS_TIMEOUT
    }
}

/// The VMs that one node could recover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoverableVms {
    /// The name of the node.
    pub node: String,
    /// The VMs, by owner and name.
    pub vms: Vec<RecoverableVm>,
    /// Why the list may be incomplete.
    pub problems: Vec<String>,
}

/// A VM, as the record beside its disks or its replica describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoverableVm {
    /// Its UUID.
    pub uuid: VmId,
    /// Its name.
    pub name: String,
    /// The storage that has its record, or the first of its replica.
    pub storage: String,
    /// The name of its owner.
    pub owner: String,
    /// What the cluster knows of its owner.
    pub owner_state: OwnerState,
    /// Whether only root on the node can recover it, because it may be another cluster's, or has a
    /// disk that peerage did not create.
    pub needs_root: bool,
    /// What a recovery cannot bring back.
    pub warnings: Vec<String>,
    /// The replica that it is recovered from. Null if its disks are on a shared storage.
    #[serde(default)]
    pub replica: Option<RecoverableReplica>,
}

/// The replica of a VM. A recovery from it loses what the VM has written since its point in time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoverableReplica {
    /// The name of the node that keeps it.
    pub node: String,
    /// Its point in time by that node's clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// Its age by that clock, in milliseconds.
    pub age_ms: u64,
    /// Whether the VM ran at that time.
    pub was_running: bool,
}

/// The state of the node that a VM's record names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OwnerState {
    /// It is online, but does not have the VM. Only that node can recover it.
    Online,
    /// It does not answer, but has not been declared down.
    Suspect,
    /// It is down.
    Down,
    /// It has left the cluster, or was removed.
    Removed,
    /// It is not a node of this cluster.
    #[serde(other)]
    Unknown,
}

impl OwnerState {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Online => "online",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Removed => "removed",
            Self::Unknown => "unknown",
        }
    }
}

/// Makes a node the owner of a dead host's VM, without copying a disk. It also needs
/// `guest.recover` on the VM, and `settings.use` on its storages and networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoverVm {
    /// The name or ID of the node that gets the VM.
    pub node: String,
    /// The VM's UUID.
    pub uuid: VmId,
    /// The name of the VM's owner, as it was listed.
    pub owner: String,
    /// Confirms that the owner's host is powered off. Only a dry run works without it.
    #[serde(default)]
    pub owner_is_off: bool,
    /// Whether to go on although the node may itself be cut off from the cluster.
    #[serde(default)]
    pub force: bool,
    /// How the VM is recovered.
    #[serde(default)]
    pub options: TakeoverOptions,
    /// Whether to only check it, and return the plan.
    #[serde(default)]
    pub dry_run: bool,
}

impl Operation for RecoverVm {
    type Answer = JsonResponse<VmTask>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "hosts/{node}/recoverable-vms/{uuid}/recover";
    const PRIVILEGE: Privilege = Privilege::GuestRecover;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }

    fn timeout(&self) -> Duration {
        // Both the record and the disks can be blocked.
        CHECKS_TIMEOUT + LEASE_BREAK_TIMEOUT * 2
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}
