//! Reasons for an involuntary end of a membership.

use std::sync::Arc;

use peerage_cluster::roster::MembershipState;

/// The reason why this node's membership has to end.
#[derive(Debug, Clone)]
pub enum MembershipEnd {
    /// The roster says that the node was removed or has left.
    Departed(MembershipState),
    /// Another host with this node's key is alive, and was started before this one.
    DuplicateIdentity {
        /// The member that reported the duplicate identity.
        by: String,
        /// That member's explanation.
        cause: String,
    },
    /// The disk has failed permanently.
    DiskFailed(Arc<str>),
}
