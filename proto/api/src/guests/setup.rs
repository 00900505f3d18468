//! How far a host is set up for VMs.

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, deserialize_flag};

/// Shows how far a node's host is set up for VMs. It needs `guest.audit` or `guest.create` on the
/// node, or `guest.modify` on one of its VMs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetVmSetup {
    /// The name or ID of the node.
    pub node: String,
    /// Also ask libvirt, and list the storages and networks. This takes longer, and the node
    /// reuses libvirt's answer for up to 20 seconds.
    #[serde(default, deserialize_with = "deserialize_flag")]
    pub full: bool,
}

impl Operation for GetVmSetup {
    type Answer = JsonResponse<VmSetup>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}/vm-setup";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// What a host has of the things that `peerage setup` provides. All fields but `capabilities` are
/// empty unless `full` was set and the helper allows `vms`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VmSetup {
    /// Which of `backups`, `consoles`, `containers`, `logs`, `migration`, `network`, `storage` and
    /// `vms` the helper allows. Empty if the helper does not run.
    pub capabilities: Vec<String>,
    /// Why the host cannot run VMs although the helper allows them.
    pub problem: Option<String>,
    /// The active storages for disks that the caller may use.
    pub storages: Vec<String>,
    /// The active vnets and bridges that the caller may use.
    pub networks: Vec<String>,
    /// The host's own bridges that root has not allowed for VMs, if the caller may use them. The
    /// best for a new VM is first.
    pub bridges_to_allow: Vec<String>,
    /// Those of `networks` and `bridges_to_allow` on which a guest gets no address by DHCP.
    pub without_dhcp: Vec<String>,
}
