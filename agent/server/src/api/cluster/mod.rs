//! The cluster and its members: joining, leaving, invitations and links.

mod former_nodes;
pub(crate) mod invites;
mod links;
mod roster;
pub(crate) mod status;
