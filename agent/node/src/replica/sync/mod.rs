//! Replication between nodes. Pushes spread new changes immediately, and anti-entropy sessions repair
//! what pushes missed.

mod push;
mod session;

#[cfg(test)]
mod tests;

pub use push::{Outbox, Pusher, handle_push};
pub use session::{SessionReport, run_session};

pub use crate::replica::error::SyncError;
