//! Failure detection in the manner of SWIM ([`liveness`]), the partial view that large clusters
//! gossip over ([`overlay`]), and detection of a node that is itself cut off ([`isolation`]).

pub mod isolation;
pub mod liveness;
pub mod overlay;
