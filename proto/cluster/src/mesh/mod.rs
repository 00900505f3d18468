//! The decisions of the mesh about its connections. `overlay` says with whom a node keeps one; this
//! module says when a node is dialled and where, which of two connections counts, how long an answer
//! may take, and when a connection moves to another path.
//!
//! Times are on a monotonic clock of the caller, and draws are random numbers from 0 to 1.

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
