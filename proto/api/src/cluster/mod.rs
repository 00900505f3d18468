//! The cluster and its members: joining, leaving, invitations and links.

pub mod former_nodes;
pub mod invites;
pub mod links;
pub mod members;
pub mod node;
