//! PCI and USB passthrough, without I/O.
//!
//! A spec holds only the *names* of its devices. Each host resolves them with root's allowlist: a
//! PCI device when the domain is defined and again at each start, and a USB device whenever it is
//! plugged in.

mod adoption;
mod assignment;
mod device;
mod domain;
mod inventory;

pub use crate::spec::HostDevice;
pub(crate) use assignment::check_kind;
pub use assignment::{Assignment, NamedInventory};
pub(crate) use device::DEVICE_FIELD;
pub(crate) use domain::ALIAS_PREFIX;
pub use domain::{DeclaredDevice, DomainDevices, PciHostdev, UsbHostdev};
pub use inventory::{Function, Inventory, Peripheral, find_mapping};
