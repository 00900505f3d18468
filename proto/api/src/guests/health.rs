//! The API operations that list and acknowledge the problems of libvirt VMs.

use peerage_access_proto::{Privilege, Resource};
use peerage_guest::vm::VmId;
pub use peerage_guest::vm::health::{VmProblem, VmProblemKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::vms::vm_resource;
use crate::{JsonResponse, Method, Operation, Recording};

/// The hint of the notice about the health of VMs.
pub const VM_HEALTH_HINT: &str =
    "`peerage guest health` lists each guest's problems, and what to do";

/// Lists the problems of libvirt VMs, as their nodes have last observed them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetVmHealth {
    /// The name or ID of the only node to ask.
    pub node: Option<String>,
}

impl Operation for GetVmHealth {
    type Answer = JsonResponse<VmHealth>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "vm-health";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// The problems that the nodes have reported.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmHealth {
    /// The problems, most severe first.
    pub problems: Vec<NodeVmProblem>,
    /// The names of the nodes that have not answered, or cannot check their VMs.
    pub unknown: Vec<String>,
}

/// A problem of a VM, with the VM's node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeVmProblem {
    /// The node's name.
    pub node: String,
    /// The node's ID.
    pub node_id: String,
    /// The problem.
    #[serde(flatten)]
    pub problem: VmProblem,
}

/// Accepts that a VM is off after a crash or a failed start at boot, or that it runs at the same
/// time as its restored copies. Returns the problems that this has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcknowledgeVm {
    /// The name or ID of its node.
    pub node: String,
    /// Its UUID.
    pub uuid: VmId,
}

impl Operation for AcknowledgeVm {
    type Answer = JsonResponse<VmHealth>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vms/{node}/{uuid}/acknowledge";
    const PRIVILEGE: Privilege = Privilege::GuestPower;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }
}
