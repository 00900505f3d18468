//! Changes to a VM that runs: its devices, the place of its disks, and the freeze of its file
//! systems.

pub(crate) mod freeze;
pub(crate) mod hotplug;
pub(crate) mod mirror;
