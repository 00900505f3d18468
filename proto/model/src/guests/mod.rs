//! Guests: the VMs and containers on the nodes, whatever runs them.
//!
//! Nobody decides which guests there are, so they are no settings. A node takes a [`Census`] of its engines, and
//! is the only source of its [`Inventory`]. All members get its [`Summary`] as a vital. Only a node on which somebody
//! looks asks for the inventory itself ([`Question`]), and three keepers hold a signed copy for the time when the
//! node is dead ([`Keeping`]). What people decide, tags and maintenance, is in the replica ([`Marks`]).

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
