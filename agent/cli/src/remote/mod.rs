//! The use of a cluster from a machine that need not be a node.
//!
//! `target` decides between the local socket and a server, and `login` saves a server's token and
//! certificate in the `store`.

mod local_commands;
pub(crate) mod login;
mod store;
mod target;

pub(crate) use self::local_commands::check_command;
pub use self::target::ClientEnvironment;
