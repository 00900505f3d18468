//! What a change of the storages and networks means for VMs and backup jobs.
//!
//! The analysis compares two states of the settings, so it is the same for every kind of write.

mod analysis;
mod effect;
mod operations;
#[cfg(test)]
mod tests;

pub use analysis::{Analysis, PinState};
pub use effect::{Effect, Impact};
pub use operations::{DocumentStates, ListImpact, ListVmUsage, SECTIONS, concerns_vms};
