//! Serves join connections as a seed, and implements the admission transport on the mesh.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use peerage_base::repeats::Lines;
use peerage_cluster::admission::exchange::{UsesAnswer, UsesQuestion};
use peerage_cluster::wire::{CloseCode, RefusalCode, StreamKind};
use peerage_host::clock::Clock;
use peerage_mesh::{Bind, Closed, DialError, IncomingJoin, Mesh, Router};
use peerage_swim::liveness::State;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use peerage_types::skew::ClockOff;
use peerage_types::time::HowLong;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tracing::debug;

use crate::admission::{Admitter, Presence, Surroundings, refuse_as_standalone};
use crate::door::twins::Twins;
use crate::membership::timekeeping::ClockStanding;
use crate::membership::{Members, Objections};
use crate::node::Node;

/// Timeout for probing a member that is to be replaced.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Time allowed for a host to return after its leave message, for example for a reboot.
const RESTART_MAX: Duration = Duration::from_secs(300);

/// Maximum number of distinct (source, reason) pairs logged for rejected joiners. Unauthenticated
/// peers may use hundreds of addresses.
const REFUSALS_TOLD_APART: usize = 8;

/// Serves joiners for the lifetime of the mesh. Each is dialled back from a new socket created by
/// `bind`.
pub async fn serve_joiners(
    node: Arc<Node>,
    clock: Clock,
    bind: Bind,
    mut joiners: mpsc::Receiver<IncomingJoin>,
) {
    let refusals = Arc::new(Lines::of(REFUSALS_TOLD_APART));
    while let Some(IncomingJoin { connection, peer, remote, at_door }) = joiners.recv().await {
        let (node, bind, refusals) = (node.clone(), bind.clone(), refusals.clone());
        tokio::spawn(async move {
            let served = match node.membership() {
                Some(membership) => {
                    let (members, mesh) = (membership.members.clone(), membership.mesh.clone());
                    let surroundings = MeshSurroundings {
                        objections: membership.objections.clone(),
                        time: membership.time.clone(),
                        twins: Twins {
                            members: members.clone(),
                            mesh: mesh.clone(),
                            chronicle: membership.chronicle.clone(),
                        },
                        key: node.key().clone(),
                        members,
                        mesh,
                        clock,
                        bind,
                    };
                    let admitter = Admitter {
                        me: membership.me,
                        datacenter: membership.datacenter,
                        replica: membership.replica.clone(),
                        surroundings: Arc::new(surroundings),
                        names: membership.mesh.names().clone(),
                        pending: membership.pending.clone(),
                        refusals,
                        clock,
                    };
                    admitter.serve(&connection, peer, at_door).await
                }
                None => refuse_as_standalone(&connection, node.past()).await,
            };
            if let Err(error) = served {
                debug!(%remote, %error, "a joiner was not served to the end");
            }
            connection.close(CloseCode::Done.number().into(), b"done");
        });
    }
}

/// The mesh-backed admission transport.
struct MeshSurroundings {
    members: Members,
    objections: Objections,
    time: watch::Receiver<ClockStanding>,
    mesh: Mesh,
    twins: Twins,
    key: Keypair,
    clock: Clock,
    bind: Bind,
}

impl Surroundings for MeshSurroundings {
    /// Dials from a new socket. The joiner has already sent packets to this node's usual port, so a
    /// stateful firewall would let a dial from there through.
    async fn dial_back(&self, node: NodeId, address: SocketAddr) -> Result<(), String> {
        let any = match address {
            SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        let underlay = (self.bind)((any, 0).into()).map_err(|e| e.to_string())?;
        let nowhere = |_: NodeId| Vec::new();
        let stranger = Mesh::start(&self.key, underlay, Closed, nowhere, Router::new());
        let stranger = stranger.map_err(|e| e.to_string())?;
        let (tell, told) = oneshot::channel();
        // Spawned so that the temporary mesh is shut down even if the caller stops waiting. The
        // shutdown also takes a round trip that the joiner need not wait for.
        tokio::spawn(async move {
            let dialled = stranger.dial_join(node, &[address.into()]).await;
            if let Ok(connection) = &dialled {
                connection.close(CloseCode::Done.number().into(), b"reached");
            }
            // The caller may have stopped waiting.
            let _ = tell.send(dialled.map(drop).map_err(|error| error.to_string()));
            stranger.shutdown(CloseCode::Done, "done").await;
        });
        told.await.unwrap_or_else(|_| Err("the dial-back was cut off".into()))
    }

    async fn ask_uses(&self, member: NodeId, question: UsesQuestion) -> Option<UsesAnswer> {
        let question = question.encode();
        let answer = self.mesh.dial_and_ask(member, StreamKind::InviteUses, &question).await;
        UsesAnswer::decode(&answer.ok()?).ok()
    }

    fn alive(&self) -> BTreeSet<NodeId> {
        self.members.alive()
    }

    fn clock_off(&self) -> Option<ClockOff> {
        self.time.borrow().refused()
    }

    async fn lives(&self, member: NodeId) -> Option<String> {
        self.twins.lives(member).await
    }

    async fn presence(&self, member: NodeId) -> Presence {
        if !self.objections.standing().is_empty() {
            // The member may be alive among the nodes that reject this node.
            return Presence::Lately("other nodes do not take in the one that was asked".into());
        }
        let standing = self.members.standing(&member);
        let since = standing.as_ref().map(|standing| standing.since).unwrap_or_default();
        let since = self.clock.now().mono.saturating_sub(since);
        match standing.map_or(State::Unknown, |standing| standing.state) {
            State::Alive => return Presence::There("it is alive".into()),
            State::Suspect => return Presence::There("it was alive a moment ago".into()),
            State::Unknown => {
                return Presence::Lately("nothing was heard of it here yet".into());
            }
            State::Left if since < RESTART_MAX => {
                return Presence::Lately(format!(
                    "its agent was stopped {} ago, and it counts as gone after {}",
                    HowLong(since),
                    HowLong(RESTART_MAX)
                ));
            }
            State::Down | State::Left => {}
        }
        // An existing connection may be stale, so require a response.
        let mesh = &self.mesh;
        match timeout(CALL_TIMEOUT, mesh.connect(member)).await {
            Ok(Ok(())) if mesh.answers(member, CALL_TIMEOUT).await => {
                Presence::There("it answers".into())
            }
            // The host has the member's key, but is standalone or in another cluster.
            Ok(Err(DialError::Refused(refusal))) if is_elsewhere(refusal.code) => Presence::Gone,
            Ok(Err(DialError::Refused(refusal) | DialError::RefusedHere(refusal))) => {
                Presence::There(format!("it answers: {refusal}"))
            }
            Ok(Err(DialError::Unmet { .. })) => {
                Presence::Lately("it could not be asked yet".into())
            }
            _ => Presence::Gone,
        }
    }
}

fn is_elsewhere(code: RefusalCode) -> bool {
    matches!(code, RefusalCode::Standalone | RefusalCode::WrongDataCenter)
}
