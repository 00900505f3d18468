//! The replica task and replication between nodes.
//!
//! Invariant: a change is sent to peers, and a write is acknowledged, only after it is on disk.
//! [`ReplicaTask`] owns the replica, [`ReplicaHandle`] sends it requests, [`Views`] are snapshots
//! derived from it, [`sync`] exchanges changes with members, and [`receipts`] tracks which nodes
//! have stored a change.

mod bringing;
mod error;
mod handle;
mod intake;
pub mod receipts;
pub mod sync;
mod task;
mod verification;
mod views;

#[cfg(test)]
pub(crate) mod memory;

pub use error::WriteFailure;
pub use handle::{Acknowledged, Closed, Edits, Progress, ReplicaHandle, Untransacted};
pub(crate) use task::incarnation;
pub use task::{Disk, Outlet, ReplicaTask};
pub use views::{View, Views};
