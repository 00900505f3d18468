//! Decides what a caller may do, and explains rules that have no effect.

pub(crate) mod decision;
pub(crate) mod inheritance;
mod narrowing;
pub(crate) mod policy;
pub(crate) mod pool_membership;
mod pool_usage;
pub(crate) mod saved_rules;
pub(crate) mod ticket;
pub(crate) mod unmatched;
pub(crate) mod vmid_reuse;
