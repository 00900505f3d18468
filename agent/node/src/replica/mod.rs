//! The replica as a task, and its exchange with other nodes. What this room promises: a change leaves
//! this node, and a write is acknowledged, only after it is on disk. [`ReplicaTask`] owns the replica,
//! [`ReplicaHandle`] asks the task, [`Views`] follow the replica, [`sync`] exchanges changes with
//! members, and [`receipts`] count which nodes hold a change.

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
