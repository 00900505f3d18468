//! Translates the description of another hypervisor's VM into peerage's hardware.
//!
//! The result is a [`ForeignVm`], which names no file or device, and which `plan_import` fits to a
//! host. Whatever a translation cannot keep becomes a `Difference`.

pub(crate) mod firewall;
mod foreign_vm;
pub mod ovf;
pub mod pve;

pub use foreign_vm::ForeignVm;
pub(crate) use foreign_vm::{ForeignCd, ForeignDevice, ForeignDisk, ForeignNic};
