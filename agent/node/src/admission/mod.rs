//! The join protocol. The seed admits the host (`admit`), and the host receives the cluster's data
//! ([`join`]). [`past`] records how a previous membership ended.

mod admit;
mod dialling_back;
mod exchange;
pub mod join;
mod judging;
pub mod past;
mod pending;
mod replacing;
mod standalone;
pub mod steps;
mod surroundings;
mod together;
mod uses;

pub use admit::{Admitter, Refusals};
pub use exchange::{AdmissionError, binding};
pub use pending::Pending;
pub use standalone::refuse_as_standalone;
pub use surroundings::{Presence, Surroundings};
pub use uses::answer;
