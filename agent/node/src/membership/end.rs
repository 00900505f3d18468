//! Reasons for an involuntary end of a membership.

use std::sync::Arc;

use peerage_cluster::roster::Standing;

/// A membership's request to its node to end it.
#[derive(Debug, Clone)]
pub enum End {
    /// The roster says that the node was removed or has left.
    Standing(Standing),
    /// Another host with this node's key is alive, and was started before this one.
    Twin {
        /// The member that reported the duplicate identity.
        by: String,
        /// Its message.
        cause: String,
    },
    /// The disk has failed permanently.
    Disk(Arc<str>),
}
