//! The cluster and its members: joining, leaving, invitations and links.

pub(crate) mod create;
mod inspect;
mod interfaces;
pub(crate) mod inventory;
pub(crate) mod invite;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod links;
pub(crate) mod members;
pub(crate) mod reachability;
pub(crate) mod reconnect;
pub(crate) mod reset;
pub(crate) mod status;
mod token;
