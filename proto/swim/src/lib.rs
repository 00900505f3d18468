//! SWIM-style failure detection ([`liveness`]), the partial view that large clusters gossip over
//! ([`overlay`]), and detection of the local node's own isolation ([`isolation`]).

pub mod isolation;
pub mod liveness;
pub mod overlay;
