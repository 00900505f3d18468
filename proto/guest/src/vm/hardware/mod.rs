//! The values of a VM's hardware settings, which requests, details and stored specs share.
//!
//! Each type checks its value when it is parsed or deserialized, so a forged backup or migration
//! cannot hold an invalid one. A list has the same syntax in JSON as on the command line.

mod choices;
mod cpu_flags;
pub(crate) mod devices;
mod error;
mod hyperv;
pub(crate) mod item;
mod pci;
mod settings;
mod smbios;
#[cfg(test)]
mod tests;
mod text;

pub use choices::{
    Bus, CacheMode, CardModel, ClockBase, DisplayModel, Firmware, FirmwareSize, OsType,
    ScsiController, SoundModel, TpmModel, WatchdogAction,
};
pub use cpu_flags::CpuFlags;
pub use error::ValueError;
pub use hyperv::{Enlightenment, HyperV};
pub use pci::{
    BuiltInDevice, PciAddresses, PciController, PciControllerModel, PciControllers, PciLocation,
};
pub use settings::{GenerationId, HardwareSettings};
pub use smbios::{SMBIOS_STRINGS, Smbios, SmbiosString};

/// The hardware revision of the VMs of release 0.3, and of adopted VMs.
pub const FIRST_REVISION: u32 = 1;

/// The hardware revision of new VMs.
pub const NEWEST_REVISION: u32 = 2;
