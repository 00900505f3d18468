//! The peers that must still respond after a change of the network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use peerage_node::membership::Membership;
use peerage_swim::liveness::State;
use peerage_types::id::NodeId;
use tokio::time::{Instant, sleep};

/// Time within which every witness must respond after a change.
pub(super) const ROLLBACK_AFTER: Duration = Duration::from_secs(10);

/// Time for which a silent peer is awaited. All nodes apply a write at once, so the peer may have cut
/// itself off, and then needs [`ROLLBACK_AFTER`] to come back.
pub(super) const RETURN_TIMEOUT: Duration = Duration::from_secs(25);

const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of peers that are asked. A node normally has fewer.
const WITNESSES_MAX: usize = 64;

/// Maximum number of members that are dialled to become witnesses.
const RECONNECTS_MAX: usize = 16;

/// A peer, and how it was reached.
#[derive(Debug, Clone, Copy)]
pub(super) struct Witness {
    pub(super) id: NodeId,
    /// Its address, unless it was reached through a relay.
    direct: Option<SocketAddr>,
    /// Its boot counter, which shows whether it has restarted.
    boot: u64,
}

/// The outcome of asking witnesses.
#[derive(Debug, Default)]
pub(super) struct Responses {
    /// Those that responded without having restarted.
    pub(super) steady: usize,
    pub(super) silent: Vec<Witness>,
}

/// The current and recent peers.
#[derive(Debug, Default)]
pub(super) struct Witnesses {
    /// Each with the time at which it was last connected.
    recent: BTreeMap<NodeId, (Witness, Instant)>,
    /// Those that were awaited in vain.
    given_up: BTreeSet<NodeId>,
}

impl Witnesses {
    pub(super) fn observe(&mut self, membership: &Membership) {
        self.recent.retain(|_, (_, connected_at)| connected_at.elapsed() < RETURN_TIMEOUT);
        self.given_up.retain(|id| self.recent.contains_key(id));
        for peer in membership.mesh.peers() {
            let witness = Witness { id: peer.peer, direct: peer.path.address(), boot: peer.boot };
            // A direct path that has just been lost may return with a rollback, here or at the peer.
            let was_direct =
                self.recent.get(&peer.peer).is_some_and(|(known, _)| known.direct.is_some());
            if witness.direct.is_some() || !was_direct {
                self.remember(&[witness]);
            }
        }
    }

    /// Returns the peers that respond. With `awaits_silent`, it first waits for the others.
    pub(super) async fn gather(
        &mut self,
        membership: &Membership,
        awaits_silent: bool,
    ) -> Vec<Witness> {
        self.observe(membership);
        let witnesses = self.recent.values().map(|(witness, _)| *witness).take(WITNESSES_MAX);
        let mut witnesses =
            Vec::from_iter(witnesses.filter(|witness| is_expected(membership, witness)));
        let (pinged_once, awaited): (Vec<_>, Vec<_>) = witnesses
            .iter()
            .partition(|witness| !awaits_silent || self.given_up.contains(&witness.id));
        // A limit of zero sends a single ping.
        let (pinged_once_responses, awaited_responses) = tokio::join!(
            ping_until(membership, &pinged_once, Duration::ZERO),
            ping_until(membership, &awaited, RETURN_TIMEOUT)
        );
        let silent = BTreeSet::from_iter(
            pinged_once_responses
                .silent
                .iter()
                .chain(&awaited_responses.silent)
                .map(|witness| witness.id),
        );
        self.given_up.retain(|id| silent.contains(id));
        self.give_up(&awaited_responses.silent);
        witnesses.retain(|witness| !silent.contains(&witness.id));
        witnesses
    }

    /// Makes these peers witnesses of the next change, on the paths that they had.
    pub(super) fn remember(&mut self, witnesses: &[Witness]) {
        self.recent
            .extend(witnesses.iter().map(|witness| (witness.id, (*witness, Instant::now()))));
    }

    pub(super) fn give_up(&mut self, silent: &[Witness]) {
        self.given_up.extend(silent.iter().map(|witness| witness.id));
    }
}

/// Returns whether a peer is a member and has not announced that it stops.
fn is_expected(membership: &Membership, witness: &Witness) -> bool {
    membership.roster().is_current(&witness.id)
        && membership.members.status(&witness.id).is_none_or(|status| status.state != State::Left)
}

/// Pings the witnesses until each has responded, or the time is up.
pub(super) async fn ping_until(
    membership: &Membership,
    witnesses: &[Witness],
    limit: Duration,
) -> Responses {
    let deadline = Instant::now() + limit;
    let mut responses = Responses { steady: 0, silent: witnesses.to_vec() };
    loop {
        let boots =
            join_all(responses.silent.iter().map(|witness| ping(membership, witness))).await;
        let mut boots = boots.into_iter();
        responses.silent.retain(|witness| {
            let boot = boots.next().flatten();
            responses.steady += usize::from(boot == Some(witness.boot));
            boot.is_none() && is_expected(membership, witness)
        });
        if responses.silent.is_empty() || Instant::now() >= deadline {
            return responses;
        }
        sleep(PING_TIMEOUT / 4).await;
    }
}

/// Returns the peer's boot counter if it responds. A relay does not make up for a direct path.
async fn ping(membership: &Membership, witness: &Witness) -> Option<u64> {
    let mesh = &membership.mesh;
    let timeout = PING_TIMEOUT * membership.mesh.lateness();
    if mesh.is_responsive(witness.id, timeout).await
        && let Some(peer) = mesh.peer(witness.id)
        && (witness.direct.is_none() || peer.path.address().is_some())
    {
        return Some(peer.boot);
    }
    mesh.reset_backoff(witness.id);
    mesh.connect_in_background(witness.id);
    // Ask over a temporary connection, if the peer had a direct address.
    let hello = mesh.fetch_hello(witness.id, witness.direct?, None, timeout).await?;
    Some(hello.boot)
}

/// Waits until this node is connected to some members again, or the time is up.
pub(super) async fn reconnect(membership: &Membership) {
    let roster = membership.roster();
    let members = roster.others(membership.me).take(RECONNECTS_MAX);
    let witnesses = Vec::from_iter(members.map(|id| Witness { id, direct: None, boot: 0 }));
    ping_until(membership, &witnesses, ROLLBACK_AFTER).await;
}
