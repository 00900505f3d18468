//! Detects whether this node appears to be partitioned from the others; see
//! [`peerage_swim::isolation`].

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use peerage_host::links::NetworkStateFn;
use peerage_mesh::Mesh;
use peerage_swim::isolation::{Connectivity, Network};
use peerage_swim::liveness::State;
use peerage_types::notice::{self, NoticeTopic};

use super::hello::HelloState;
use super::liveness::MemberStatuses;
use super::members::Members;
use crate::notices::Notices;

/// Interval for re-checking the host's network while it appears isolated.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Timeout for probing a suspect member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Detects whether this node is cut off from the cluster. It looks at the members' liveness and, if
/// some are unreachable, at the host's network interfaces.
#[derive(Clone)]
pub struct IsolationDetector {
    pub(super) members: Members,
    pub(super) mesh: Mesh,
    pub(super) hello_state: HelloState,
    pub(super) network: NetworkStateFn,
}

impl IsolationDetector {
    /// Returns which members this node reaches, and whether it appears to be isolated.
    pub fn connectivity(&self) -> Connectivity {
        let statuses = self.members.statuses();
        Connectivity::of(statuses.values(), &self.network_state(&statuses))
    }

    /// Like [`Self::connectivity`], but first probes the members that are suspected to be down,
    /// because an overloaded host wrongly suspects live ones.
    pub async fn probe_connectivity(&self) -> Connectivity {
        let mut statuses = self.members.statuses().as_ref().clone();
        let suspects = statuses.iter().filter(|(_, status)| status.state == State::Suspect);
        let probes = suspects.map(|(node, _)| async {
            (*node, self.mesh.is_responsive(*node, PROBE_TIMEOUT).await)
        });
        let probes: Vec<_> = probes.collect::<FuturesUnordered<_>>().collect().await;
        for (node, has_responded) in probes {
            if has_responded && let Some(status) = statuses.get_mut(&node) {
                status.state = State::Alive;
            }
        }
        let statuses = MemberStatuses::new(statuses);
        Connectivity::of(statuses.values(), &self.network_state(&statuses))
    }

    /// Returns the state of the host's network interfaces. Returns [`Network::Unknown`] without
    /// checking if all members are alive or this node uses only loopback.
    fn network_state(&self, statuses: &MemberStatuses) -> Network {
        let has_absent_members = statuses.values().any(|status| status.state != State::Alive);
        // The interfaces are not checked if this node advertises only loopback addresses, because
        // it then does not depend on them.
        if has_absent_members && self.hello_state.has_external_address() {
            (self.network)()
        } else {
            Network::Unknown
        }
    }
}

/// Shows a notice to the operator for as long as this node appears to be isolated.
pub(super) async fn update_isolation_notice(detector: IsolationDetector, notices: Notices) {
    let mut statuses = detector.members.watch_statuses();
    loop {
        statuses.borrow_and_update();
        let isolation = detector.connectivity().isolation;
        let is_isolated = isolation.is_some();
        let state = isolation
            .map(|isolation| notice::NoticeText::new(isolation.to_string(), isolation.hint()));
        notices.set(NoticeTopic::Peers, state);
        tokio::select! {
            changed = statuses.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RECHECK_INTERVAL), if is_isolated => {}
        }
    }
}
