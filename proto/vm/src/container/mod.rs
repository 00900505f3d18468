//! System containers, which Incus or LXD runs: the spec of one, the plans that lead to a spec, the
//! engine's configuration for it, and the files of its root file system.
//!
//! The engine never reads an image or an archive. The worker unpacks those itself into an empty
//! instance, whose configuration is rendered from the spec alone.

mod devices;
mod id_map;
mod instance;
mod pct;
mod pending;
mod plan;
pub mod plan_change;
mod plan_copy;
pub mod setup;
mod spec;
pub mod tar;
#[cfg(test)]
mod tests;
mod unsupported;

pub use devices::find_device;
pub use id_map::IdMap;
pub use instance::{
    DENIED_CALLS_KEY, InstanceConfig, Startability, is_port_name, port_name, project_config,
};
pub use pct::{ForeignContainer, PCT_CONFIG, PCT_FIREWALL};
pub use plan::{ContainerHost, Plan, plan_create};
pub use plan_change::{plan_change, plan_rollback};
pub use plan_copy::{plan_arrival, plan_clone, plan_restore};
pub use spec::{Card, CharDevice, ContainerSpec, Location, RootDisk, SavedSnapshot};
