//! A node's data on disk.

mod damage;
mod full_store;
pub(crate) mod released_data;
