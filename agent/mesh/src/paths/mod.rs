//! The ways to a node, and the race in which they are dialled.

pub(super) mod detour;
pub(super) mod dial;
pub(super) mod ways;
