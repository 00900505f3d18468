//! The operations that the agent can request.

pub(crate) mod adopt;
mod adopted_spec;
mod adopted_volumes;
pub(crate) mod ballooning;
pub(crate) mod change;
pub(crate) mod clone;
pub(crate) mod create;
mod failover_change;
pub(crate) mod image_privacy;
pub(crate) mod images;
pub(crate) mod move_disk;
pub(crate) mod names;
pub(crate) mod observe;
pub(crate) mod release;
pub(crate) mod relocate;
pub(crate) mod remove;
pub(crate) mod reused_uuid;
pub(crate) mod snapshot;
pub(crate) mod upload;
pub(crate) mod usage;
