//! A short wait for the replication of what a sign-in has written.

use std::time::Duration;

use peerage_node::membership::Membership;
use peerage_node::replica::AcknowledgedWrite;
use tokio::time::Instant;

/// It is bounded so that a member that responds but cannot write does not block all sign-ins.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until the online members have confirmed a write, if it asked for receipts.
pub(crate) async fn wait_for_online_members(membership: &Membership, written: AcknowledgedWrite) {
    if let Some(receipts) = written.receipts {
        let alive = membership.members.alive();
        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        receipts.wait_for_confirmations(deadline, |nodes| alive.is_subset(nodes)).await;
    }
}
