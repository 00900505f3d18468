//! What users see of the PCI and USB devices of a host.

use peerage_inventory::Kind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::vm::names::{DeviceName, VmId};

/// The bus of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeviceKind {
    /// PCI or PCI Express.
    Pci,
    /// USB.
    Usb,
    /// A character device in `/dev`, which only containers can have.
    Char,
}

impl DeviceKind {
    /// Returns the serialized name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pci => "pci",
            Self::Usb => "usb",
            Self::Char => "char",
        }
    }

    /// Returns the name of the bus, for users to read.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Pci => "PCI",
            Self::Usb => "USB",
            Self::Char => "char",
        }
    }

    /// Returns the kind of guest that can have such a device.
    pub const fn guest_kind(self) -> Kind {
        match self {
            Self::Pci | Self::Usb => Kind::Vm,
            Self::Char => Kind::Container,
        }
    }
}

/// The PCI and USB devices of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostDevices {
    /// What the host lacks for PCI passthrough, each with its remedy.
    pub missing: Vec<String>,
    /// The devices that root has named, which guests can have.
    pub named: Vec<NamedDevice>,
    /// All PCI functions except bridges, by address.
    pub pci: Vec<PciFunction>,
    /// All USB devices except hubs, by port.
    pub usb: Vec<UsbDevice>,
}

/// A device that root has named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NamedDevice {
    /// The name by which VMs refer to it.
    pub name: DeviceName,
    /// Its bus.
    pub kind: DeviceKind,
    /// Its PCI address, its USB ID or port, or its path.
    pub selector: String,
    /// Its vendor and model. Empty while the device is absent.
    pub description: String,
    /// Why a VM would not get it now.
    pub problem: Option<String>,
    /// The guests that have it in their hardware. Only those that the caller may see are listed.
    pub vms: Vec<DeviceUser>,
    /// Whether a running VM holds it, which may be one that the caller may not see.
    pub in_use: bool,
}

/// A VM that has a device in its hardware.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeviceUser {
    /// Its UUID.
    pub id: VmId,
    /// Its name.
    pub name: String,
    /// Whether it is running, and the device is attached to it.
    pub attached: bool,
}

/// One function of a PCI card.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PciFunction {
    /// Its address, such as `0000:01:00.0`.
    pub address: String,
    /// Its vendor and product, such as `10de:1b80`.
    pub id: String,
    /// Its vendor and model, or its class if the host has no `pci.ids`.
    pub description: String,
    /// The driver that it is bound to.
    pub driver: Option<String>,
    /// Its IOMMU group. Null while the IOMMU is off.
    pub iommu_group: Option<u32>,
    /// Why no VM can have it: the host uses it, or another member of its group.
    pub host_use: Option<String>,
    /// The names that root has given it.
    pub names: Vec<DeviceName>,
}

/// A USB device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UsbDevice {
    /// Its port, such as `3-1.2`.
    pub port: String,
    /// Its vendor and product, such as `046d:c52b`.
    pub id: String,
    /// Its vendor and model, as the device itself reports them.
    pub description: String,
    /// Why no VM can have it: the host uses it.
    pub host_use: Option<String>,
    /// The names that root has given it.
    pub names: Vec<DeviceName>,
}
