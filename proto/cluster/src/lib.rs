//! Cluster membership and the peer protocol: the member list, invitations and joining, the keys of
//! secrets, the messages between nodes, and the decisions on when to dial and whom to accept.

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
