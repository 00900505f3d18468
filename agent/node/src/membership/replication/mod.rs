//! Keeps this node's replica in step with those of its peers.

pub(crate) mod bulk_sync;
pub(crate) mod commits;
pub(crate) mod digest_exchange;
pub(crate) mod gc;
pub(crate) mod key_distribution;
pub(crate) mod lag;
