//! The tests of whole replicas.

mod commit;
mod eviction;
mod hostile;
pub(crate) mod laws;
mod pressure;
