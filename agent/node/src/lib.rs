//! A running cluster member: the tasks that own the replica and the member list, the event feed, and
//! the steps to create, join, leave and restore a cluster.

pub mod admission;
pub mod backup;
pub mod command_output;
pub mod feed;
pub mod membership;
pub mod node;
pub mod notices;
pub mod peer_auth;
pub mod replica;
pub mod tasks;
