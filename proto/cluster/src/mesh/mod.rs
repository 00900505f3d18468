//! Connection policy of the mesh. `overlay` chooses the peers; this module decides when and where
//! to dial, which of two connections wins, how long to wait for an ACK, and when to migrate to
//! another path.
//!
//! Times are on the caller's monotonic clock. Parameters that supply jitter are random numbers from
//! 0 to 1.

mod ack_timeout;
mod adaptive_timeout;
mod address_book;
mod first_dial_limit;
mod path;
mod path_selection;
mod precedence;
mod routes;
#[cfg(test)]
mod tests;

pub use ack_timeout::{AckCheck, AckOutcome, Counts};
pub use adaptive_timeout::{AdaptiveTimeout, permits_per_dial};
pub use address_book::RosterAddrs;
pub use path::Path;
pub use path_selection::{Attempts, Condition, PathAction, UPGRADE_DELAY_MAX};
pub use precedence::{ConnectionRank, DIAL_TIMEOUT, Precedence};
pub use routes::{BACKOFF_MAX, BACKOFF_MIN, DialDelay, ExistingConnection, Failure, Routes};
