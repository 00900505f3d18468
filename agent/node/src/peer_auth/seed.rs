//! Serves connections from nodes that want to join the cluster through this node (their seed), and
//! implements the admission transport on the mesh.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use peerage_base::log_throttle::KeyedLogThrottle;
use peerage_base::task::spawn;
use peerage_cluster::admission::exchange::{InviteUsageRequest, InviteUsageResponse};
use peerage_cluster::wire::{CloseCode, StreamKind};
use peerage_host::clock::Clock;
use peerage_mesh::{Bind, ClosedGate, DialError, IncomingJoin, Mesh, Router};
use peerage_swim::liveness::State;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use peerage_types::skew::ClockOff;
use peerage_types::time::HumanDuration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tracing::debug;

use crate::admission::{AdmissionTransport, Admitter, Presence, refuse_as_standalone};
use crate::membership::{Membership, has_left_cluster};
use crate::node::Node;
use crate::peer_auth::duplicate_identity::DuplicateDetector;

/// Timeout for probing a member whose name a joining node wants to take over.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long after its leave message a host is still expected to come back, for example from a
/// reboot.
const RESTART_MAX: Duration = Duration::from_secs(300);

/// Maximum number of distinct (source, reason) pairs logged for rejected join attempts. It is
/// capped because unauthenticated peers can use hundreds of addresses.
const REFUSAL_LOG_KEYS_MAX: usize = 8;

/// Serves joining nodes for the lifetime of the mesh. Each is dialled back from a new socket
/// created by `bind`.
pub async fn serve_joiners(
    node: Arc<Node>,
    clock: Clock,
    bind: Bind,
    mut joiners: mpsc::Receiver<IncomingJoin>,
) {
    let refusals = Arc::new(KeyedLogThrottle::of(REFUSAL_LOG_KEYS_MAX));
    while let Some(IncomingJoin { connection, peer, remote, pending_join }) = joiners.recv().await {
        let node = node.clone();
        let bind = bind.clone();
        let refusals = refusals.clone();
        spawn(async move {
            let served = match node.membership() {
                Some(membership) => {
                    let transport = MeshAdmissionTransport {
                        membership: membership.clone(),
                        key: node.key().clone(),
                        clock,
                        bind,
                    };
                    let admitter = Admitter {
                        me: membership.me,
                        datacenter: membership.datacenter,
                        replica: membership.replica.clone(),
                        transport: Arc::new(transport),
                        names: membership.mesh.names().clone(),
                        pending: membership.pending.clone(),
                        refusals,
                        clock,
                    };
                    admitter.serve(&connection, peer, pending_join).await
                }
                None => refuse_as_standalone(&connection, node.last_membership()).await,
            };
            if let Err(error) = served {
                debug!(%remote, %error, "a joiner was not served to the end");
            }
            connection.close(CloseCode::Done.number().into(), b"done");
        });
    }
}

struct MeshAdmissionTransport {
    membership: Arc<Membership>,
    key: Keypair,
    clock: Clock,
    bind: Bind,
}

impl AdmissionTransport for MeshAdmissionTransport {
    /// Dials from a new socket. The joiner has already sent packets to this node's usual port, so a
    /// stateful firewall would let a dial from there through.
    async fn dial_back(&self, node: NodeId, address: SocketAddr) -> io::Result<()> {
        let any = match address {
            SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        let underlay = (self.bind)((any, 0).into())?;
        let temporary_mesh =
            Mesh::start(&self.key, underlay, ClosedGate, |_: NodeId| Vec::new(), Router::new())?;

        let (result_tx, result_rx) = oneshot::channel();
        // Spawned so that the temporary mesh is shut down even if the caller stops waiting. The
        // shutdown also takes a round trip that the joiner need not wait for.
        spawn(async move {
            let dialled = temporary_mesh.dial_join(node, &[address.into()]).await;
            if let Ok(connection) = &dialled {
                connection.close(CloseCode::Done.number().into(), b"reached");
            }
            // Ignore the send error, which only means that the caller has stopped waiting.
            let _ = result_tx.send(dialled.map(drop).map_err(io::Error::other));
            temporary_mesh.shutdown(CloseCode::Done, "done").await;
        });
        result_rx.await.unwrap_or_else(|_| {
            Err(io::Error::other("the check whether the joining node is reachable was interrupted"))
        })
    }

    async fn ask_uses(
        &self,
        member: NodeId,
        request: InviteUsageRequest,
    ) -> Option<InviteUsageResponse> {
        let request = request.encode();
        let mesh = &self.membership.mesh;
        let answer = mesh.dial_and_request(member, StreamKind::InviteUses, &request).await;
        InviteUsageResponse::decode(&answer.ok()?).ok()
    }

    fn alive(&self) -> BTreeSet<NodeId> {
        self.membership.members.alive()
    }

    fn clock_off(&self) -> Option<ClockOff> {
        self.membership.time.borrow().blocking_offset()
    }

    async fn locate_agent(&self, member: NodeId) -> Option<String> {
        DuplicateDetector::new(&self.membership).locate_running_agent(member).await
    }

    async fn presence(&self, member: NodeId) -> Presence {
        if !self.membership.objections.persistent_rejections().is_empty() {
            // Some nodes reject this node, so it sees only part of the cluster. The member could be
            // alive in the other part.
            return Presence::Uncertain(
                "other members do not accept the node that handles this join".into(),
            );
        }
        let status = self.membership.members.status(&member);
        let state_changed_at = status.as_ref().map(|status| status.since).unwrap_or_default();
        let time_in_state = self.clock.now().mono.saturating_sub(state_changed_at);
        match status.map_or(State::Unknown, |status| status.state) {
            State::Alive => return Presence::Online("it is online".into()),
            State::Suspect => return Presence::Online("it was online a moment ago".into()),
            State::Unknown => {
                return Presence::Uncertain("this node has not had contact with it yet".into());
            }
            State::Left if time_in_state < RESTART_MAX => {
                return Presence::Uncertain(format!(
                    "its agent was stopped only {} ago, and a node must be offline for {} before \
                     a new host can replace it",
                    HumanDuration(time_in_state),
                    HumanDuration(RESTART_MAX)
                ));
            }
            State::Down | State::Left => {}
        }
        // An existing connection may be stale, so require a response.
        let mesh = &self.membership.mesh;
        match timeout(PROBE_TIMEOUT, mesh.connect(member)).await {
            Ok(Ok(())) if mesh.is_responsive(member, PROBE_TIMEOUT).await => {
                Presence::Online("it responds".into())
            }
            Ok(Err(error)) => presence_after_failed_dial(&error),
            Ok(Ok(())) | Err(_) => Presence::Gone,
        }
    }
}

/// Decides what a failed dial says about a member that is marked down or has left.
fn presence_after_failed_dial(error: &DialError) -> Presence {
    match error {
        // The host has the member's key, but is standalone or in another cluster.
        DialError::Refused(refusal) if has_left_cluster(refusal.code) => Presence::Gone,
        // The TLS handshake proved the member's key, so its agent is running.
        DialError::Refused(refusal) | DialError::RefusedHere(refusal) => {
            presence_from_refusal(refusal)
        }
        DialError::NoHello(reason) => presence_from_refusal(reason),
        DialError::Full => {
            Presence::Uncertain("an agent at its address is too busy to answer".into())
        }
        // These say nothing about whether the member is running.
        DialError::Unmet { .. }
        | DialError::Resting { .. }
        | DialError::Stalled
        | DialError::Stopped
        | DialError::Standalone
        | DialError::Own => Presence::Uncertain("it has not been contacted yet".into()),
        DialError::NoAddress
        | DialError::Unresolved(_)
        | DialError::Unreachable { .. }
        | DialError::WrongKey { .. }
        | DialError::Lost(_) => Presence::Gone,
    }
}

fn presence_from_refusal(refusal: &dyn Display) -> Presence {
    Presence::Online(format!("it responds with: {refusal}"))
}

#[cfg(test)]
mod tests {
    use peerage_cluster::wire::{Refusal, RefusalCode};

    use super::*;

    #[test]
    fn failed_hello_or_full_agent_is_not_gone() {
        let no_hello = DialError::NoHello("too many callers".into());
        let there = Presence::Online("it responds with: too many callers".into());
        assert_eq!(presence_after_failed_dial(&no_hello), there);
        assert!(matches!(presence_after_failed_dial(&DialError::Full), Presence::Uncertain(_)));
    }

    #[test]
    fn silent_or_standalone_host_is_gone() {
        let silent = DialError::Unreachable { tried: Vec::new(), after: PROBE_TIMEOUT };
        let standalone = DialError::Refused(Refusal::new(RefusalCode::Standalone, "left"));
        for error in [silent, standalone] {
            assert_eq!(presence_after_failed_dial(&error), Presence::Gone, "{error}");
        }
    }
}
