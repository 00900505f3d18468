//! Cluster membership and the peer protocol: the roster, invitations and joining, encryption keys
//! for secrets, the messages between nodes, and the dialing and peer authentication policies.

pub mod admission;
pub mod bulk;
pub mod departure;
pub mod door;
pub mod invitation;
pub mod mesh;
pub mod roster;
pub mod secrets;
#[cfg(test)]
mod strategies;
pub mod wire;
