//! PCI and USB passthrough: how root names a device of a host, and what users see of the devices.
//!
//! A *mapping* gives a name to a device, and exists only in that host's allowlist. Requests, specs
//! and backups hold the name alone, so none of them can reach a device that root has not named.

mod listing;
mod mapping;
mod options;
#[cfg(test)]
mod tests;

pub use listing::{DeviceKind, DeviceUser, HostDevices, NamedDevice, PciFunction, UsbDevice};
pub use mapping::{
    DeviceId, DeviceMapping, DeviceMappings, DevicePath, DeviceSelector, ParseDeviceError,
    PciSelector, UsbSelector,
};
pub use options::{DeviceDetails, DeviceOptions, ITEM_PREFIX};

pub use super::names::DeviceName;
