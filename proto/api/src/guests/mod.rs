//! Guest operations: queries, power actions, tags and node maintenance.
//!
//! A guest is identified by its node, its engine and its `key`: the name of a container or the id
//! of a VM.

mod actions;
mod maintenance;
mod query;

pub use actions::{
    PowerGuest, PowerTask, Powered, ResetGuest, StartPowerTask, TagGuest, TagNode, Tagged,
};
pub use maintenance::{DrainNode, DrainReport, DrainStep, ResumeNode, StepOutcome};
pub use peerage_inventory::{
    Action, Engine, Health, Kind, Maintenance, Manager, ManagerKind, Moment, Phase,
    PowerRequirement, State, Summary,
};
pub use query::{
    Branch, EngineStatus, GetGuest, GetTree, Guest, GuestChange, GuestDetail, GuestName, Holder,
    Host, ListGuests, Sample, WatchGuests, WhoHas,
};
