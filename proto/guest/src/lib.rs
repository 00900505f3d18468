//! Operations on guests, without I/O: what can be asked of an engine, and what each engine can do.
//!
//! A [`GuestOperation`] travels unchanged from the agent, through the privileged helper, to the
//! engine's driver. This crate also has the parsers that consoles need, so that they can be fuzzed.

pub mod console;
pub mod docker_stream;
pub mod domain;
mod error;
pub mod guest_agent;
pub mod host_access;
mod operation;
pub mod vm;

pub use error::GuestError;
pub use operation::{EngineMigration, EngineSnapshot, GuestOperation, GuestOutcome, GuestRef};
