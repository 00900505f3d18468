//! The logic of peerage without I/O: failure detection, the replicated store, membership, the data
//! model and the API types.
//!
//! Nothing here uses a socket, file, thread, clock or random number generator of its own
//! (`clippy.toml` bans them). Time comes in as [`time::Now`], random numbers as arguments, and
//! whatever is to be stored or sent goes out as values. So the same code runs in the agent and in
//! simulations that replay from a seed.
//!
//! This crate re-exports the crates in the folders below it. Its paths are the stable ones; those
//! crates are internal and may change in any release.

mod compat;

pub use compat::*;

/// The public modules under their current names. `compat` re-exports them and adds aliases for the
/// names of earlier releases.
#[allow(unreachable_pub, reason = "`compat` shadows some of them")]
mod modules {
    pub use peerage_api::{self as api, operations};
    pub use peerage_cluster::{
        admission, black_hole, invitation, leave_check, mesh, preauth, roster, secrets, wire,
    };
    pub use peerage_crdt as replica;
    pub use peerage_model::{
        access, approval, certs, guests, helper, metrics, node_meta, notify, settings, validation,
    };
    pub use peerage_swim::{isolation, liveness, overlay};
    pub use peerage_types::{
        address, backoff, codec, hash, id, identity, links, log_throttle, notice, sealing, size,
        skew, text, time, token_bucket, values, web_request,
    };
}
