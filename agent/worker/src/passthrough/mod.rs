//! PCI and USB passthrough on this host. `peerage_vm::passthrough` has the rules.
//!
//! libvirt moves a PCI device from its driver to vfio-pci and back. This module only decides whether
//! it may, and never binds a device itself.

mod attributes;
mod host_use;
pub(crate) mod listing;
mod naming;
mod pci_names;
mod running;
pub(crate) mod start;
pub(crate) mod sysfs;
pub(crate) mod usb_watcher;

pub(crate) use naming::check_present;
pub use naming::{NewMapping, map_device};
pub use usb_watcher::{USB_WATCHER, usb_watcher_main};
