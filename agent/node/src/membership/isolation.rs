//! Detects whether this node may be partitioned from the others; see [`peerage_swim::isolation`].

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

/// Detects isolation from the members' liveness and, if some are missing, the state of the host's
/// interfaces.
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

    /// Returns which members this node reaches, and whether it may be isolated.
    pub fn connectivity(&self) -> Connectivity {
        let standings = self.members.statuses();
        Connectivity::of(standings.values(), &self.network(&standings))
    }

    /// Like [`Self::connectivity`], but probes the suspect members first, since a slow host suspects live
    /// ones.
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

    /// Returns the state of the host's network, or [`Network::Unknown`] if there is no reason to
    /// check.
    fn network(&self, standings: &MemberStatuses) -> Network {
        let is_missed = standings.values().any(|standing| standing.state != State::Alive);
        // Agents that announce only loopback addresses need no network card.
        if is_missed && self.hello_state.has_external_address() {
            (self.network)()
        } else {
            Network::Unknown
        }
    }
}

/// Maintains a notice while this node may be isolated.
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
