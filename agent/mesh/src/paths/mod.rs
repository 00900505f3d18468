//! Candidate paths to a node, and the staggered race that dials them.

pub(super) mod candidates;
pub(super) mod dial;
pub(super) mod relay;
