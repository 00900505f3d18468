//! The peerage agent: the tasks that run the logic of `peerage_proto` against real disks, sockets
//! and clocks.
//!
//! [`daemon`] wires the parts together, and [`demo`] runs a few agents on one machine. Everything
//! else is a fixed list of items from the crates in the subdirectories. The paths of this crate are
//! the stable ones; those crates are internal and may change in any release.

pub mod daemon;
pub mod demo;

/// Names each stable item, so that a new public item of an internal crate is not exported. A hidden
/// `New as Old` keeps the path of an earlier release. See `docs/compatibility.md`.
mod exports {
    pub(crate) mod interfaces;
    pub(crate) mod member;
    pub(crate) mod platform;
    pub(crate) mod services;
}

pub use exports::interfaces::{api, cli, guide, http, monitoring, web};
pub use exports::member::{admission, backup, feed, membership, node, notices, peer_auth, replica};
pub use exports::platform::{engines, helper, host, log_throttle, mesh, resolver, store};
pub use exports::services::{access, acme, apply, certs, challenges, egress, guests};

#[doc(hidden)]
pub use self::{egress as outside, helper as hands, log_throttle as repeats, peer_auth as door};

// The paths of release a154ff7 whose modules have moved.

#[doc(hidden)]
pub use self::{
    admission::{join as joining, last_membership as past},
    host::{clock, config, links, log, machine},
    membership::{clock_skew as timekeeping, liveness, node_meta as vitals},
    peer_auth::{gate, seed, unattended},
    replica::{receipts, sync},
};

#[doc(hidden)]
pub mod events {
    pub use crate::feed::{Feed, FeedEntry as Numbered};
}

#[doc(hidden)]
pub mod happening {
    pub use crate::feed::{FeedEvent as Happening, reason};
}

#[cfg(test)]
mod tests;
