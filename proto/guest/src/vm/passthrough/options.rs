//! A host's device in the hardware of a VM: what users ask for, and what they are shown.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::listing::DeviceKind;
use super::mapping::ParseDeviceError;
use crate::vm::names::DeviceName;

/// Precedes a device's name in a boot order, in a pending change, and in a container's instance.
pub const ITEM_PREFIX: &str = "device-";

/// A device of the host that a guest gets. Except for `gid`, the options apply to PCI devices. Those that are left out
/// have their defaults, or keep their values if the VM already has the device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeviceOptions {
    /// The name that root has given the device on the VM's node.
    pub name: DeviceName,
    /// Whether the guest sees it behind a PCI Express port. That needs q35, and is the default there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pcie: Option<bool>,
    /// Whether the guest sees its option ROM. The default is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rombar: Option<bool>,
    /// Whether it is the guest's primary GPU, with the legacy VGA ranges. The default is false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub x_vga: Option<bool>,
    /// The group of a container that may use it besides root. The default is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gid: Option<u16>,
}

/// A device of the host in the hardware of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeviceDetails {
    /// The name that root has given it.
    pub name: DeviceName,
    /// Its bus.
    pub kind: DeviceKind,
    /// Whether the guest sees it behind a PCI Express port.
    pub pcie: bool,
    /// Whether the guest sees its option ROM.
    pub rombar: bool,
    /// Whether it is the guest's primary GPU.
    pub x_vga: bool,
    /// The group of a container that may use it besides root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gid: Option<u16>,
}

impl DeviceName {
    /// Returns its name in a boot order and in a pending change, such as `device-gpu`.
    pub fn item(&self) -> String {
        format!("{ITEM_PREFIX}{self}")
    }

    /// Reverses [`Self::item`].
    pub fn from_item(item: &str) -> Option<Self> {
        item.strip_prefix(ITEM_PREFIX)?.parse().ok()
    }
}

impl From<DeviceName> for DeviceOptions {
    fn from(name: DeviceName) -> Self {
        Self { name, pcie: None, rombar: None, x_vga: None, gid: None }
    }
}

impl FromStr for DeviceOptions {
    type Err = ParseDeviceError;

    /// Parses `NAME[,KEY=VALUE]...`, with the keys of Proxmox VE's `hostpci` and `dev`.
    fn from_str(text: &str) -> Result<Self, ParseDeviceError> {
        let mut parts = text.split(',');
        let name: DeviceName = parts.next().unwrap_or_default().parse()?;
        let mut options = Self::from(name);
        for part in parts {
            let invalid = || ParseDeviceError::Option(format!("{part:.80}"));
            let (key, value) = part.split_once('=').ok_or_else(invalid)?;
            if key == "gid" {
                options.gid = Some(value.parse().map_err(|_| invalid())?);
                continue;
            }
            let is_on = match value {
                "1" | "on" | "yes" | "true" => true,
                "0" | "off" | "no" | "false" => false,
                _ => return Err(invalid()),
            };
            match key {
                "pcie" => options.pcie = Some(is_on),
                "rombar" => options.rombar = Some(is_on),
                "x-vga" => options.x_vga = Some(is_on),
                _ => return Err(invalid()),
            }
        }
        Ok(options)
    }
}

impl fmt::Display for DeviceDetails {
    /// Writes its bus and its options, such as `PCI,pcie=1,x-vga=1`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.label())?;
        if self.kind == DeviceKind::Pci {
            write!(f, ",pcie={}", u8::from(self.pcie))?;
            if !self.rombar {
                f.write_str(",rombar=0")?;
            }
            if self.x_vga {
                f.write_str(",x-vga=1")?;
            }
        }
        if let Some(gid) = self.gid {
            write!(f, ",gid={gid}")?;
        }
        Ok(())
    }
}
