//! The API operation that lists the PCI and USB devices of a node. None names a device: only root
//! on the host can.

use peerage_access_proto::{Privilege, Resource};
pub use peerage_guest::vm::passthrough::{
    DeviceDetails, DeviceKind, DeviceMapping, DeviceName, DeviceOptions, DeviceSelector,
    DeviceUser, HostDevices, NamedDevice, PciFunction, UsbDevice,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation};

/// Lists the PCI and USB devices of a node, the names that root has given them, and what the node
/// lacks for passthrough. This needs `node.audit` on the node. With only `guest.passthrough`, `pci`
/// and `usb` are empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListHostDevices {
    /// The name or ID of the node.
    pub node: String,
}

impl Operation for ListHostDevices {
    type Answer = JsonResponse<HostDevices>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}/devices";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}
