//! Deterministic simulation of the sans-IO core in `proto/`, with seeded fault injection.
//!
//! A [`Simulation`] is a few hosts with in-memory disks, clocks and links. Its seed determines every
//! event: what operators write, which messages are lost, duplicated, delayed or reordered, and
//! which hosts are partitioned, killed, rolled back or destroyed. The invariants in
//! [`invariant::Invariant`] are checked after each event. Once the faults stop, the members must
//! converge, and must match a [`mod@reference`] model that knows only what the writers wrote.

pub mod disk;
pub mod host;
pub mod injected_bugs;
pub mod invariant;
pub mod inventory_replication;
pub mod ledger;
pub mod log;
pub mod network;
pub mod process;
pub mod reference;
pub mod rng;
pub mod scenario;
pub mod spread;
pub mod swim_sim;
pub mod years;

pub use injected_bugs::InjectedBug;
pub use invariant::{Invariant, InvariantViolation};
pub use scenario::{SimOutcome, Simulation};
