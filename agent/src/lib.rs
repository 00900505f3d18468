//! The peerage agent: the tasks that run the logic of `peerage_proto` against real disks, sockets
//! and clocks.
//!
//! [`daemon`] wires the parts together, and [`demo`] runs a few agents on one machine. Everything
//! else is re-exported from the crates in the subdirectories. The paths of this crate are the
//! stable ones; those crates are internal and may change in any release.

mod compat;
pub mod daemon;
pub mod demo;

pub use compat::*;

/// The public modules of this crate. `compat` re-exports them and adds aliases for the names used
/// in earlier releases.
#[allow(unreachable_pub, reason = "`compat` shadows some of them")]
mod modules {
    pub use peerage_base::{log_throttle, resolver};
    pub use peerage_cli as cli;
    pub use peerage_engines as engines;
    pub use peerage_guide as guide;
    pub use peerage_helper as helper;
    pub use peerage_host as host;
    pub use peerage_mesh as mesh;
    pub use peerage_node::{
        admission, backup, feed, membership, node, notices, peer_auth, replica,
    };
    pub use peerage_server::{api, http, monitoring};
    pub use peerage_services::{access, acme, apply, certs, challenges, egress, guests};
    pub use peerage_store as store;
    pub use peerage_web as web;
}

#[cfg(test)]
mod tests;
