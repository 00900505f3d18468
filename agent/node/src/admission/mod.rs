//! The join protocol. An existing member, the seed, admits the joining host (`admit`). The host
//! receives the cluster's data ([`join`]). [`last_membership`] records how a previous membership
//! ended.

mod admit;
mod batch;
mod dial_back;
mod exchange;
mod invite_usage;
pub mod join;
pub mod last_membership;
mod pending;
mod replace;
mod standalone;
pub mod steps;
mod transport;
mod validate;

pub use admit::{Admitter, Refusals};
pub use exchange::{AdmissionError, binding};
pub use invite_usage::serve_invite_usage_query;
pub use pending::PendingAdmissions;
pub use standalone::refuse_as_standalone;
pub use transport::{AdmissionTransport, Presence};
