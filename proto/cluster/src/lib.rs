//! Cluster membership and the peer protocol: the roster, invitations and joining, encryption keys
//! for secrets, the messages between nodes, and the dialing and peer authentication policies.

pub mod admission;
pub mod black_hole;
pub mod invitation;
pub mod leave_check;
pub mod mesh;
pub mod preauth;
pub mod roster;
pub mod secrets;
#[cfg(test)]
mod strategies;
pub mod wire;
