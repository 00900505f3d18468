//! The agent's side of migrations.
//!
//! The helpers' workers own the protocol and its state. The agents relay their messages and their
//! data over a bulk connection (`session`), and later exchange the phases of a migration that was
//! interrupted (`settlement`).

mod affinity;
mod backup_relay;
mod candidates;
mod delivery;
mod entry;
mod evacuation;
mod events;
mod incoming;
mod outcome;
mod outgoing;
mod protocol;
mod proxy;
mod replica_relay;
mod resolution;
mod sender;
mod session;
mod settlement;
mod tracker;
mod transfer_thread;
mod watchdog;

pub use self::affinity::AffinityMode;
pub use self::candidates::Search;
pub use self::delivery::Delivery;
pub(super) use self::evacuation::WeakVms;
pub use self::outgoing::MigrationOrder;
pub(super) use self::tracker::Tracker;
