//! The cluster and its members: joining, leaving, invitations and links.

mod audit;
mod joining;
mod membership;
mod node_rename;
