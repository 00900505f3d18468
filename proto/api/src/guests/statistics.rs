//! The sizes of libvirt VMs, and what they use of their memory, disks and network cards.

use peerage_access_proto::{Privilege, Requirement, Resource};
use peerage_guest::vm::VmId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::vms::vm_resource;
use crate::{Listed, Method, Operation, Restricted};

/// Lists the statistics of libvirt VMs, which their nodes read every 15 seconds. The VMs of a node
/// that does not answer are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListVmStatistics {
    /// The name or ID of the only node to ask.
    pub node: Option<String>,
}

impl Operation for ListVmStatistics {
    type Answer = Listed<VmStatistics>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "vm-statistics";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// The statistics of one VM.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VmStatistics {
    /// The ID of its node.
    pub node_id: String,
    /// Its UUID.
    pub uuid: VmId,
    /// Its name.
    pub name: String,
    /// The number of its cores. Pending changes do not count.
    pub cores: u32,
    /// The size of its memory. Pending changes do not count.
    pub memory_bytes: u64,
    /// The memory that the guest uses, without its caches. Null unless its balloon driver reports that.
    pub memory_used_bytes: Option<u64>,
    /// The bytes that it has transferred since its node's agent first saw it run. Null while it is off.
    pub totals: Option<VmTransfers<u64>>,
    /// The bytes per second between the last two readings. Null until there are two.
    pub rates: Option<VmTransfers<f64>>,
}

impl Restricted for VmStatistics {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::GuestAudit.on(vm_resource(&self.node_id, &self.uuid)))
    }
}

/// The transfers of all disks and network cards of a VM, as the guest sees them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "VmTransfers_{T}")]
pub struct VmTransfers<T> {
    /// Read from its disks.
    pub disk_read: T,
    /// Written to its disks.
    pub disk_write: T,
    /// Received by its network cards.
    pub net_in: T,
    /// Sent by its network cards.
    pub net_out: T,
}
