//! Messages and checks for a node that may itself be partitioned from the cluster. Such a node does
//! not claim that other members are gone, and removes a member only with `--force`.

use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_node::membership::IsolationDetector;
use peerage_swim::isolation::{Connectivity, RECONNECT_HINT};
use peerage_swim::liveness::{MemberStatus, StateReason};

/// Checks that this node is connected well enough to remove a member without `--force`.
///
/// # Errors
/// [`ErrorCode::NeedsForce`] if this node reaches too few members to know which side has failed.
pub(super) async fn check_connectivity_for_removal(
    isolation_detector: &IsolationDetector,
    datacenter: &str,
    name: &str,
) -> ApiResult<()> {
    let connectivity = isolation_detector.probe_connectivity().await;
    if !connectivity.needs_force_to_remove() {
        return Ok(());
    }
    let (what, look) = match &connectivity.isolation {
        Some(isolation) => (isolation.to_string(), isolation.hint()),
        None => (reach_summary(&connectivity), "check this host's network first".to_owned()),
    };
    let message = format!(
        "{what}, so this host may be the one that is cut off from {datacenter}, and a removal \
         cannot be undone"
    );
    let hint =
        format!("{look}; if {name} really is gone, run `peerage node remove {name} --force`");
    Err(ApiError::new(ErrorCode::NeedsForce, message).hint(hint))
}

/// Returns the message for an offline member, taking this node's own connectivity into account.
pub(super) fn down_message(
    why: &str,
    status: &MemberStatus,
    connectivity: &Connectivity,
) -> String {
    let was_never_alive = status.why == StateReason::NeverHeard || !status.was_alive;
    let mut message = match (&connectivity.isolation, connectivity.can_suggest_removal()) {
        (Some(isolation), _) => format!("{isolation}: check this host first; {why}"),
        (None, false) => format!("{why}; {}: check both hosts", reach_summary(connectivity)),
        (None, true) => {
            format!("{why}; check its host, or `peerage node remove` it if it is permanently gone")
        }
    };
    if was_never_alive {
        message += "; ";
        message += RECONNECT_HINT;
    }
    message
}

/// Returns the message for a suspect member.
pub(super) fn suspect_message(why: String, connectivity: &Connectivity) -> String {
    match &connectivity.isolation {
        Some(isolation) => format!("{isolation}: check this host first; {why}"),
        None => why,
    }
}

fn reach_summary(connectivity: &Connectivity) -> String {
    let reached = connectivity.reach.reached;
    let members = connectivity.reach.members;
    format!("this node reaches {reached} of {members} members, including itself")
}
