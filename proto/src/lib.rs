//! The logic of peerage without I/O: failure detection, the replicated store, membership, the data
//! model and the API types.
//!
//! Nothing here uses a socket, file, thread, clock or random number generator of its own
//! (`clippy.toml` bans them). Time comes in as [`time::Now`], random numbers as arguments, and
//! whatever is to be stored or sent goes out as values. So the same code runs in the agent and in
//! simulations that replay from a seed.
//!
//! This crate re-exports a fixed list of items from the crates in the folders below it. Its paths
//! are the stable ones; those crates are internal and may change in any release.

/// Names each stable item, so that a new public item of an internal crate is not exported. A hidden
/// `New as Old` keeps the path of an earlier release. See `docs/compatibility.md`.
mod exports {
    pub(crate) mod cluster;
    pub(crate) mod crdt;
    pub(crate) mod http_api;
    pub(crate) mod model;
    pub(crate) mod swim;
    pub(crate) mod types;
}

pub use exports::cluster::{
    admission, black_hole, invitation, leave_check, mesh, preauth, roster, secrets, wire,
};
pub use exports::crdt::replica;
pub use exports::http_api::api;
pub use exports::model::{
    access, approval, certs, guests, helper, metrics, node_meta, notify, settings, validation,
};
pub use exports::swim::{isolation, liveness, overlay};
pub use exports::types::{
    address, backoff, codec, hash, id, identity, links, log_throttle, notice, sealing, size, skew,
    text, time, token_bucket, values, web_request,
};
pub use peerage_api::operations;

#[doc(hidden)]
pub use self::{
    black_hole as bulk, helper as hands, leave_check as departure, log_throttle as repeats,
    node_meta as vitals, preauth as door, token_bucket as allowance,
};
