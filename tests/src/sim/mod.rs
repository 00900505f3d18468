//! Deterministic simulation of the sans-IO core in `peerage-proto`, with seeded fault injection.
//!
//! A [`World`] is a few hosts with in-memory disks, clocks and links. Its seed determines every
//! event: what operators write, which messages are lost, duplicated, delayed or reordered, and
//! which hosts are partitioned, killed, rolled back or destroyed. The invariants in
//! [`promise::Promise`] are checked after each event. Once the faults stop, the members must
//! converge, and must match a [`reference`] model that knows only what the writers wrote.

pub mod crowd;
pub mod dice;
pub mod disk;
pub mod flaw;
pub mod host;
pub mod keepers;
pub mod ledger;
pub mod log;
pub mod network;
pub mod process;
pub mod promise;
pub mod reference;
pub mod spread;
pub mod world;
pub mod years;

pub use flaw::Flaw;
pub use promise::{Broken, Promise};
pub use world::{Outcome, World};
