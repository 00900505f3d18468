//! Guests: the VMs and containers on the nodes, across all engines.
//!
//! Guests are observed, not configured, so they are not settings. Each node collects them from its
//! engines ([`Census`]) and is the only source of its [`Inventory`]. Its [`Summary`] is gossiped to
//! all members as node metadata. The full inventory is fetched on demand ([`Question`]), and three
//! replica holders keep a signed copy in case the node dies ([`Keeping`]). User decisions, such as
//! tags and maintenance mode, are stored in the replica ([`Marks`]).

mod census;
mod drain;
mod engine;
mod exchange;
mod guest;
mod inventory;
mod keeping;
mod marks;
mod nesting;
mod power;
#[cfg(test)]
mod tests;

pub use census::{Census, Network, Report};
pub use drain::{Plan, plan};
pub use engine::{Engine, Health, Source, SourceStatus};
pub use exchange::{Answer, Detail, HISTORY_MAX, Load, Moment, Question, SAMPLES_MAX, Update};
pub use guest::{Guest, GuestKey, Kind, Manager, ManagerKind, State, mac, machine_mark};
pub use inventory::{Delta, GUESTS_MAX, Inventory, Signed, Summary};
pub use keeping::{ASKED, Holding, KEEPERS, Keeping, Offer, first_wait, keepers};
pub use marks::{Maintenance, Marks, Phase, Stopped, TAGS_MAX, TagRules};
pub use nesting::hosts;
pub use power::{Action, DEADLINE, DEADLINE_MAX, Need, Order, Taken};
