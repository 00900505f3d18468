//! What the cluster remembers of imported VMs.

pub mod pve_origins;
pub mod reservations;
