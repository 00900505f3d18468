//! Reasons for an involuntary end of a membership.

use std::sync::Arc;

use peerage_cluster::roster::MembershipState;

/// A membership's request to its node to end it.
#[derive(Debug, Clone)]
pub enum MembershipEnd {
    /// The roster says that the node was removed or has left.
    Standing(MembershipState),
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
