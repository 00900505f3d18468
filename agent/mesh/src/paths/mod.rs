//! Candidate paths to a node, and the staggered race that dials them.

pub(super) mod detour;
pub(super) mod dial;
pub(super) mod ways;
