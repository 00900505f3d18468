//! The systemd units that the helper writes, for volumes at boot, for guests at shutdown and for
//! failover.

pub(crate) mod boot_volumes;
pub mod failover;
pub mod shutdown;
pub mod watchdog;
