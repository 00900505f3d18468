//! The texts about users and their access.

pub(crate) mod account;
pub(crate) mod permissions;
pub(crate) mod pools;
pub(crate) mod realms;
pub(crate) mod sign_in;
