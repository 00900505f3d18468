//! The rules of the Data Center that span its features: whether a setting is usable, and what
//! `peerage setup` registers.

pub mod host_setup;
pub mod validation;
