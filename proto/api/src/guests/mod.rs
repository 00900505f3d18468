//! Guest operations: queries, power actions, tags and node maintenance.
//!
//! A guest is identified by its node, its engine and its `key`: the name of a container or the id
//! of a VM.

mod actions;
pub mod affinity;
pub mod archives;
pub mod backups;
pub mod consoles;
pub mod devices;
pub mod engine_actions;
pub mod failover;
pub mod guest_agent;
pub mod health;
pub mod images;
pub mod import;
mod maintenance;
pub mod migration;
pub mod node_vms;
mod query;
pub mod recovery;
pub mod replication;
pub mod setup;
pub mod snapshots;
pub mod ssh;
pub mod statistics;
pub mod vms;

pub use actions::{PowerGuest, PowerTask, Powered, StartPowerTask, TagGuest, TagNode, Tagged};
pub use maintenance::{DrainNode, DrainReport, DrainStep, ResumeNode, StepOutcome};
pub use peerage_inventory::{
    Action, Engine, Health, Kind, Maintenance, Manager, ManagerKind, Moment, Phase,
    PowerRequirement, State, Summary,
};
pub use query::{
    Branch, EngineStatus, GetGuest, GetTree, Guest, GuestChange, GuestDetail, GuestName, Holder,
    Host, ListGuests, Sample, WatchGuests, WhoHas,
};
