//! Reports a revocation as done only once it would survive this node.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_node::membership::Membership;
use peerage_node::replica::AcknowledgedWrite;
use peerage_types::id::NodeId;
use tokio::time::Instant;

/// How long another node may take to store a revocation.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until another member has stored a write that asked for receipts, if there is another member.
pub(super) async fn wait_for_second_node(
    membership: &Membership,
    write: &AcknowledgedWrite,
) -> ApiResult<()> {
    let roster = membership.roster();
    let is_other = |node: &NodeId| *node != membership.me && roster.is_current(node);
    let Some(receipts) = write.receipts.as_ref().filter(|receipts| !receipts.is_empty()) else {
        return Ok(());
    };
    if !roster.current().any(|member| is_other(&member.id)) {
        return Ok(());
    }

    let has_other = |nodes: &BTreeSet<NodeId>| nodes.iter().any(is_other);
    if has_other(&receipts.wait_for_confirmations(Instant::now() + TIMEOUT, has_other).await) {
        return Ok(());
    }
    let message = format!(
        "the change is in effect on {}, but no other node has it yet",
        roster.name_of(&membership.me)
    );
    Err(ApiError::new(ErrorCode::NotReached, message).hint(
        "it spreads as soon as another node is reachable; if this host may be lost before that, \
         repeat it on another node",
    ))
}
