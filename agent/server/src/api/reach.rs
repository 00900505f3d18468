//! Messages and checks for a node that may itself be partitioned from the cluster. Such a node does
//! not claim that other members are gone, and removes a member only with `--force`.

use peerage_api::{ApiError, ErrorCode};
use peerage_node::membership::Horizon;
use peerage_swim::isolation::{MEET, Sight};
use peerage_swim::liveness::{Standing, Why};

use super::Answer;

/// Checks that this node may remove a member without `--force`.
///
/// # Errors
/// [`ErrorCode::NeedsForce`] if this node reaches too few members to know which side has failed.
pub(super) async fn check_removal(horizon: &Horizon, datacenter: &str, name: &str) -> Answer<()> {
    let sight = horizon.sight_after_asking().await;
    if !sight.needs_force_to_remove() {
        return Ok(());
    }
    let (what, look) = match &sight.isolation {
        Some(isolation) => (isolation.to_string(), isolation.hint()),
        None => (few(&sight), "look at this host's network first".to_owned()),
    };
    let message = format!(
        "{what}, so it may be this host that is cut off from {datacenter}, and whoever is removed \
         stays out for good"
    );
    let hint = format!("{look}; if {name} is gone all the same: `peerage remove {name} --force`");
    Err(ApiError::new(ErrorCode::NeedsForce, message).hint(hint))
}

/// Returns the message for an offline member, taking this node's own connectivity into account.
pub(super) fn of_silent(why: &str, standing: &Standing, sight: &Sight) -> String {
    let never = standing.why == Why::NeverHeard || !standing.was_alive;
    let mut words = match (&sight.isolation, sight.tells_who_is_gone()) {
        (Some(isolation), _) => format!("{isolation}: look at this host first; {why}"),
        (None, false) => format!("{why}; {}: look at both hosts", few(sight)),
        (None, true) => {
            format!("{why}; look at its host, or `peerage remove` it if it is gone for good")
        }
    };
    if never {
        words += "; ";
        words += MEET;
    }
    words
}

/// Returns the message for a suspect member.
pub(super) fn of_doubted(why: String, sight: &Sight) -> String {
    match &sight.isolation {
        Some(isolation) => format!("{isolation}: look at this host first; {why}"),
        None => why,
    }
}

fn few(sight: &Sight) -> String {
    let (reached, members) = (sight.reach.reached, sight.reach.members);
    format!("this node reaches {reached} of {members} members, itself counted")
}
