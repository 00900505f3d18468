//! Detects whether this node may be partitioned from the others; see [`peerage_swim::isolation`].

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use peerage_host::links::NetworkLook;
use peerage_mesh::Mesh;
use peerage_swim::isolation::{Network, Sight};
use peerage_swim::liveness::State;
use peerage_types::notice::{self, NoticeKind};

use super::greeting::Greeting;
use super::liveness::Standings;
use super::members::Members;
use crate::notices::Notices;

/// Interval for re-checking the host's network while it appears isolated.
const LOOK_AGAIN: Duration = Duration::from_secs(2);

/// Timeout for probing a suspect member.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);

/// Detects isolation from the members' liveness and, if some are missing, the state of the host's
/// interfaces.
#[derive(Clone)]
pub struct Horizon {
    members: Members,
    mesh: Mesh,
    greeting: Greeting,
    network: NetworkLook,
}

impl Horizon {
    pub(super) fn new(
        members: Members,
        mesh: Mesh,
        greeting: Greeting,
        network: NetworkLook,
    ) -> Self {
        Self { members, mesh, greeting, network }
    }

    /// Returns which members this node reaches, and whether it may be isolated.
    pub fn sight(&self) -> Sight {
        let standings = self.members.standings();
        Sight::of(standings.values(), &self.network(&standings))
    }

    /// Like [`Self::sight`], but probes the suspect members first, since a slow host suspects live
    /// ones.
    pub async fn sight_after_asking(&self) -> Sight {
        let mut standings = self.members.standings().as_ref().clone();
        let doubted = standings.iter().filter(|(_, standing)| standing.state == State::Suspect);
        let asked = doubted
            .map(|(node, _)| async { (*node, self.mesh.answers(*node, ANSWERED_WITHIN).await) });
        let asked: Vec<_> = asked.collect::<FuturesUnordered<_>>().collect().await;
        for (node, answered) in asked {
            if answered && let Some(standing) = standings.get_mut(&node) {
                standing.state = State::Alive;
            }
        }
        let standings = Standings::new(standings);
        Sight::of(standings.values(), &self.network(&standings))
    }

    /// Returns the state of the host's network, or [`Network::Unknown`] if there is no reason to
    /// check.
    fn network(&self, standings: &Standings) -> Network {
        let is_missed = standings.values().any(|standing| standing.state != State::Alive);
        // Agents that announce only loopback addresses need no network card.
        if is_missed && self.greeting.leads_other_hosts_here() {
            (self.network)()
        } else {
            Network::Unknown
        }
    }
}

/// Maintains a notice while this node may be isolated.
pub(super) async fn follow_sight(horizon: Horizon, notices: Notices) {
    let mut standings = horizon.members.changing_standings();
    loop {
        standings.borrow_and_update();
        let isolation = horizon.sight().isolation;
        let is_alone = isolation.is_some();
        let state = isolation.map(|i| notice::State::new(i.to_string(), i.hint()));
        notices.set(NoticeKind::Peers, state);
        tokio::select! {
            changed = standings.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(LOOK_AGAIN), if is_alone => {}
        }
    }
}
