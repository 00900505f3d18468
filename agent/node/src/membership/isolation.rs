//! Detects whether this node appears to be partitioned from the others; see
//! [`peerage_swim::isolation`].

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use peerage_host::links::NetworkStateFn;
use peerage_mesh::Mesh;
use peerage_swim::isolation::{Connectivity, Network};
use peerage_swim::liveness::State;
use peerage_types::notice::{self, NoticeKind};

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
    members: Members,
    mesh: Mesh,
    hello_state: HelloState,
    network: NetworkStateFn,
}

impl IsolationDetector {
    pub(super) fn new(
        members: Members,
        mesh: Mesh,
        hello_state: HelloState,
        network: NetworkStateFn,
    ) -> Self {
        Self { members, mesh, hello_state, network }
    }

    /// Returns which members this node reaches, and whether it appears to be isolated.
    pub fn connectivity(&self) -> Connectivity {
        let standings = self.members.statuses();
        Connectivity::of(standings.values(), &self.network(&standings))
    }

    /// Like [`Self::connectivity`], but first probes the members that are suspected to be down,
    /// because an overloaded host wrongly suspects live ones.
    pub async fn probe_connectivity(&self) -> Connectivity {
        let mut standings = self.members.statuses().as_ref().clone();
        let suspects = standings.iter().filter(|(_, standing)| standing.state == State::Suspect);
        let asked = suspects.map(|(node, _)| async {
            (*node, self.mesh.is_responsive(*node, PROBE_TIMEOUT).await)
        });
        let asked: Vec<_> = asked.collect::<FuturesUnordered<_>>().collect().await;
        for (node, answered) in asked {
            if answered && let Some(standing) = standings.get_mut(&node) {
                standing.state = State::Alive;
            }
        }
        let standings = MemberStatuses::new(standings);
        Connectivity::of(standings.values(), &self.network(&standings))
    }

    /// Returns the state of the host's network interfaces. Returns [`Network::Unknown`] without
    /// checking if all members are alive or this node uses only loopback.
    fn network(&self, standings: &MemberStatuses) -> Network {
        let is_missed = standings.values().any(|standing| standing.state != State::Alive);
        // The interfaces are not checked if this node advertises only loopback addresses, because
        // it then does not depend on them.
        if is_missed && self.hello_state.has_external_address() {
            (self.network)()
        } else {
            Network::Unknown
        }
    }
}

/// Shows a notice to the operator for as long as this node appears to be isolated.
pub(super) async fn update_isolation_notice(detector: IsolationDetector, notices: Notices) {
    let mut standings = detector.members.watch_statuses();
    loop {
        standings.borrow_and_update();
        let isolation = detector.connectivity().isolation;
        let is_alone = isolation.is_some();
        let state = isolation.map(|i| notice::NoticeText::new(i.to_string(), i.hint()));
        notices.set(NoticeKind::Peers, state);
        tokio::select! {
            changed = standings.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RECHECK_INTERVAL), if is_alone => {}
        }
    }
}
