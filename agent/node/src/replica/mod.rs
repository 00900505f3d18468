//! The replica task and replication between nodes.
//!
//! Invariant: a local write is sent to peers and acknowledged only after it is on disk. Settings
//! written by other nodes are already on those nodes' disks, so they may be forwarded earlier.
//!
//! [`ReplicaTask`] owns the replica, [`ReplicaHandle`] sends it requests, [`Views`] are snapshots
//! derived from it, [`sync`] exchanges changes with members, and [`receipts`] tracks which nodes
//! have stored a change.

mod error;
mod handle;
pub mod receipts;
pub(crate) mod routing;
pub mod sync;
mod sync_limiter;
mod task;
mod verification;
mod verify;
mod views;

#[cfg(test)]
pub(crate) mod memory;

pub use error::WriteFailure;
pub use handle::{
    AcknowledgedWrite, ClosedGuard, Edits, Progress, ReplicaHandle, TransactionError,
};
pub(crate) use task::new_incarnation;
pub use task::{Disk, Outlet, ReplicaTask};
pub use views::Views;
