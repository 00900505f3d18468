//! Connection policy of the mesh. `overlay` chooses the peers; this module decides when and where
//! to dial, which of two connections wins, how long to wait for an ACK, and when to migrate to
//! another path.
//!
//! Times are on the caller's monotonic clock. `draw` parameters are random numbers from 0 to 1.

mod look;
mod path;
mod patience;
mod precedence;
mod routes;
mod tending;
#[cfg(test)]
mod tests;
mod unmet;
mod whereabouts;

pub use look::{Counts, Finding, Look};
pub use path::Path;
pub use patience::{Patience, places_of_a_dial};
pub use precedence::{DIAL_TIMEOUT, Precedence, Standing};
pub use routes::{BACKOFF_MAX, BACKOFF_MIN, Failure, Held, Present, Routes};
pub use tending::{Attempts, BETTERMENT_WAIT_MAX, Condition, Want};
pub use whereabouts::Places;
