//! Jobs: long work that outlasts the request that started it.
//!
//! A job is a task in the node's task log, with progress, cancellation and a stored result.
//! [`Jobs::start`] runs work in the background, and [`Jobs::begin`] returns a [`Job`] for work that
//! the caller drives. Cancellation is cooperative: the work decides where it can stop, and the task
//! runs until it has. Callers limit how many jobs of their kind run at once.

mod context;
mod job;
mod service;
mod spec;
#[cfg(test)]
mod tests;

pub use context::{CancelError, JobContext};
pub use job::{Completion, Job};
pub use service::{JobWaiter, Jobs};
pub use spec::JobSpec;
