//! What happens to guests when their host shuts down or boots, and when a VM reboots.

pub(crate) mod leases;
pub(crate) mod paused_vms;
pub(crate) mod shutdown;
pub(crate) mod startup;
pub(crate) mod verdict;
pub(crate) mod watcher;
