//! Guests: the VMs and containers on the nodes, across all engines.
//!
//! Guests are observed, not configured, so they are not settings. Each node collects them from its
//! engines ([`GuestCollector`]) and is the only source of its [`Inventory`]. Its [`Summary`] is gossiped to
//! all members as node metadata. The full inventory is fetched on demand ([`GuestRpcRequest`]), and three
//! replica holders keep a signed copy in case the node dies ([`InventoryPlacement`]). User decisions, such as
//! tags and maintenance mode, are stored in the replica ([`Labels`]).

pub mod affinity;
mod collector;
mod container_id;
mod drain;
mod engine;
mod exchange;
pub mod failover;
mod guest;
mod hash;
pub mod imports;
mod inventory;
mod labels;
mod nesting;
mod placement;
mod power;
mod pve;
mod pve_details;
pub mod record_keys;
#[cfg(test)]
mod tests;
mod vm_hosts;
pub mod vm_index;
pub mod vmids;

pub use collector::{GuestCollector, Network, Report};
pub use container_id::{container_uuid_bits, is_container_uuid, is_uuid};
pub use drain::{ASLEEP, IN_DOUBT_STATUS, MIGRATING_STATUS, Plan, UNFINISHED_MIGRATION, plan};
pub use engine::{Engine, Health, ParseEngineError, Source, SourceStatus};
pub use exchange::{
    Detail, GuestRpcRequest, GuestRpcResponse, HISTORY_MAX, Load, Moment, SAMPLES_MAX, Update,
};
pub use guest::{
    Guest, GuestKey, GuestSize, Kind, Manager, ManagerKind, State, mac, machine_id_hash,
};
pub use inventory::{Delta, GUESTS_MAX, Inventory, SignedInventory, Summary};
pub use labels::{
    DrainedGuest, Labels, Maintenance, Phase, TAGS as TAG_RECORDS, TAGS_MAX, TagError, TagRules,
    guest_hash,
};
pub use nesting::hosts;
pub use placement::{
    HeldInventory, InventoryPlacement, Offer, QUERY_FANOUT, REPLICA_COUNT, first_wait,
    replica_holders,
};
pub use power::{
    Action, DEADLINE, PVE_CONTAINER_PAUSE_REFUSAL, PowerOrder, PowerOutcome, PowerRequirement,
};
pub use pve::PveHosts;
pub use pve_details::PveDetails;
pub use vm_hosts::{ROOT as VM_HOST_RECORDS, VmHosts};

pub use self::drain::moved::MovedGuest;

/// Maximum timeout for a power action.
pub const DEADLINE_MAX: std::time::Duration = std::time::Duration::from_secs(3600);
