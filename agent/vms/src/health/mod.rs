//! Compares the wanted state of this node's libvirt VMs with the observed one.
//!
//! One task, the `monitor`, combines the list of guests with what the workers see (`inspector`) and
//! with what other nodes have (`conflicts`). It repeats failed starts at boot (`starter`), and
//! raises the notice (`reporter`).

mod ballooning;
mod boot_verdict;
mod conflicts;
mod inspector;
mod monitor;
mod reporter;
mod requests;
mod stale;
mod start_gate;
mod starter;
mod status;
mod trial;

pub(super) use status::HealthState;
pub use status::HealthStatus;
