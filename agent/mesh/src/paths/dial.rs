//! Dials a node by racing its addresses with staggered starts.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use peerage_base::resolver::{Resolver, UnresolvedNameError};
use peerage_cluster::mesh::{DIAL_TIMEOUT, Failure, Path, RosterAddrs};
use peerage_cluster::roster::ADDRESSES_MAX;
use peerage_cluster::wire::{ALPN_BULK, Refusal};
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use peerage_types::links::{NAMES_MAX, canonical};
use peerage_types::time::HumanDuration;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, TransportConfig};
use quinn_proto::TransportErrorCode;

use super::candidates::DialCandidate;
use crate::wire::endpoint::bulk_transport_config;
use crate::wire::hello::HelloError;
use crate::wire::ids::initial_bulk_id;
use crate::wire::mtu::small_mtu_hint;
use crate::wire::tls::Identity;

/// Delay before the next address is dialled in parallel.
pub(crate) const STAGGER: Duration = Duration::from_millis(150);

/// Address lookup for nodes. It is queried on every dial, so roster changes need no notification.
pub trait Addresses: Send + Sync + 'static {
    /// Returns a node's addresses, best first; empty for an unknown node. A connection migrates to
    /// a better address once that address responds.
    fn of(&self, peer: NodeId) -> RosterAddrs;
}

impl<P: Into<RosterAddrs>, F: Fn(NodeId) -> P + Send + Sync + 'static> Addresses for F {
    fn of(&self, peer: NodeId) -> RosterAddrs {
        self(peer).into()
    }
}

/// Why there is no connection with a node.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DialError {
    /// This node is not in a cluster, so it has no peers.
    #[error("this node is standalone")]
    Standalone,
    /// A node cannot connect to itself.
    #[error("that is the address of this node itself")]
    Own,
    /// No address of the node is known.
    #[error("no address is known")]
    NoAddress,
    /// The only address is a name that does not resolve on this host.
    #[error("{0} (see /etc/hosts and the DNS of this host)")]
    Unresolved(UnresolvedNameError),
    /// No address responded correctly.
    #[error("no answer at {} within {after:.1?}", describe_attempts(.tried))]
    Unreachable {
        /// Each address or name, with its outcome.
        tried: Vec<(String, String)>,
        /// The total time spent on the attempts.
        after: Duration,
    },
    /// A host with a different key responded, and no other address reached the node. If the
    /// responding host was this node itself, this error is used only when the node has no other
    /// address.
    #[error("{}", describe_wrong_key(at, found, *is_self))]
    WrongKey {
        /// The path that was dialled.
        at: Path,
        /// The node that responded.
        found: NodeId,
        /// Whether the dial reached this node itself. That can happen because many hosts use the
        /// same addresses on local bridges and behind NAT.
        is_self: bool,
    },
    /// The node refused the connection at its only address because it is at capacity.
    #[error("it cannot accept more connections right now, try again")]
    Full,
    /// The remote node refused this node.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// This node refused the node that it reached.
    #[error("refused by this node: {0}")]
    RefusedHere(Refusal),
    /// The node was reached, but the hello exchange failed.
    #[error("it is reachable, but {0}")]
    NoHello(String),
    /// The node is in backoff after a failed dial.
    #[error("the next attempt is in {}; last error: {last}", HumanDuration(*.wait))]
    Resting {
        /// The remaining backoff.
        wait: Duration,
        /// The error of the last dial.
        last: Arc<DialError>,
    },
    /// Dials to nodes that were never reached since this agent started are rate-limited, and the
    /// limit is exhausted.
    #[error("it has never been reached; the next attempt is in {}", HumanDuration(*.wait))]
    Unmet {
        /// The time until the next attempt is allowed.
        wait: Duration,
    },
    /// The connection ended before it could be used.
    #[error("the connection ended: {0}")]
    Lost(String),
    /// The node is connected, but large packets do not reach it (MTU black hole).
    #[error("large packets do not reach it (MTU problem)")]
    Stalled,
    /// The mesh was shut down.
    #[error("the agent is shutting down")]
    Stopped,
}

impl DialError {
    /// Classifies this error for the backoff policy.
    pub(crate) fn failure_kind(&self) -> Failure {
        match self {
            Self::NoAddress => Failure::NoAddress,
            Self::Refused(_) | Self::RefusedHere(_) | Self::NoHello(_) => Failure::Cheap,
            Self::Standalone | Self::Unresolved(_) => Failure::Cheap,
            _ => Failure::Unreached,
        }
    }
}

impl From<HelloError> for DialError {
    fn from(error: HelloError) -> Self {
        match error {
            HelloError::Standalone => Self::Standalone,
            HelloError::RefusedByPeer(refusal) => Self::Refused(refusal),
            HelloError::RefusedHere(refusal) => Self::RefusedHere(refusal),
            other => Self::NoHello(other.to_string()),
        }
    }
}

fn describe_wrong_key(at: &Path, found: &NodeId, is_self: bool) -> String {
    if is_self {
        return "that address belongs to this host".to_owned();
    }
    format!("the host {at:#} is node {}, not the expected node", found.short())
}

fn describe_attempts(attempts: &[(String, String)]) -> String {
    let attempts = attempts.iter().map(|(address, error)| format!("{address} ({error})"));
    attempts.collect::<Vec<_>>().join(", ")
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct DialTiming {
    /// Timeout for the whole race.
    pub(crate) timeout: Duration,
    /// Delay between the last direct address and the first relay.
    pub(crate) relay_delay: Duration,
}

impl DialTiming {
    /// The timing for a node that has no connection.
    pub(crate) const DEFAULT: Self = Self { timeout: DIAL_TIMEOUT, relay_delay: STAGGER };
}

/// The endpoint and configuration for outgoing connections.
#[derive(Clone)]
pub(crate) struct Dialler {
    pub(crate) endpoint: Endpoint,
    pub(crate) transport: Arc<TransportConfig>,
    /// Transport config for relay paths, which carry only minimum-size packets.
    pub(crate) relay_transport: Arc<TransportConfig>,
    /// Whether connections probe for larger packets.
    pub(crate) mtu_discovery: bool,
    /// Lets one stream at a time listen on this node's TCP port.
    pub(crate) tcp_port_lock: Arc<tokio::sync::Mutex<()>>,
    pub(crate) identity: Identity,
    /// Resolves names to IP addresses.
    pub(crate) resolver: Resolver,
}

/// The result of trying one candidate.
enum AttemptOutcome {
    Connected(Connection),
    /// The name resolved to these addresses.
    Resolved(Vec<SocketAddr>),
}

enum CandidateState {
    Pending,
    /// The name resolved to addresses, which become candidates themselves.
    Resolved,
    Failed(DialError),
}

/// The state of a race over a node's candidates.
struct DialRace {
    /// Candidates that have not been started.
    queued: VecDeque<DialCandidate>,
    /// The number of DNS lookups that this race is still allowed to make.
    names_left: usize,
    started: Vec<(DialCandidate, CandidateState)>,
}

impl DialRace {
    fn new(candidates: &[DialCandidate]) -> Self {
        Self {
            queued: candidates.iter().cloned().collect(),
            names_left: NAMES_MAX,
            started: Vec::new(),
        }
    }

    /// Starts the next candidate. Skips duplicate addresses, and names beyond the lookup limit.
    fn start_next_candidate(&mut self) -> Option<(usize, DialCandidate)> {
        while let Some(candidate) = self.queued.pop_front() {
            match &candidate {
                DialCandidate::Direct(address, _) if self.has_tried_address(*address) => continue,
                DialCandidate::Named(..) if self.names_left == 0 => continue,
                DialCandidate::Named(..) => self.names_left -= 1,
                DialCandidate::Direct(..) | DialCandidate::Relay(_) => {}
            }
            self.started.push((candidate.clone(), CandidateState::Pending));
            return Some((self.started.len() - 1, candidate));
        }
        None
    }

    fn has_tried_address(&self, address: SocketAddr) -> bool {
        self.started.iter().any(|(candidate, _)| match candidate {
            DialCandidate::Direct(other, _) => canonical(*other) == canonical(address),
            DialCandidate::Named(..) | DialCandidate::Relay(_) => false,
        })
    }

    /// Queues the addresses that a name resolved to, ahead of the other candidates.
    fn on_resolved(&mut self, index: usize, addresses: Vec<SocketAddr>) {
        let (candidate, state) = &mut self.started[index];
        *state = CandidateState::Resolved;
        if let DialCandidate::Named(name, _) = candidate {
            for address in addresses.into_iter().rev() {
                self.queued.push_front(DialCandidate::Direct(address, Some(name.clone())));
            }
        }
    }

    fn on_failed(&mut self, index: usize, error: DialError) {
        self.started[index].1 = CandidateState::Failed(error);
    }

    /// Invalidates the cached addresses of the resolved names after a failed race, since they may
    /// be stale.
    fn invalidate_resolved_names(&self, resolver: &Resolver) {
        for started in &self.started {
            if let (DialCandidate::Named(name, _), CandidateState::Resolved) = started {
                resolver.report_unreachable(name);
            }
        }
    }

    /// Builds the error for a failed race.
    fn into_error(self, after: Duration) -> DialError {
        let mut tried = Vec::new();
        let mut wrong_key = None;
        let mut last_error = None;
        let queued = self.queued.into_iter().map(|candidate| (candidate, CandidateState::Pending));
        for (candidate, state) in self.started.into_iter().chain(queued) {
            // Relay candidates are left out of the error, because their placeholder addresses mean
            // nothing to an operator.
            let Some(label) = candidate.display_address() else { continue };
            match state {
                CandidateState::Resolved => {}
                CandidateState::Pending => {
                    tried.push((label, describe_pending_candidate(&candidate)))
                }
                CandidateState::Failed(error) => {
                    tried.push((label, error.to_string()));
                    match &error {
                        DialError::WrongKey { is_self: false, .. } => wrong_key = Some(error),
                        _ => last_error = Some(error),
                    }
                }
            }
        }
        if let Some(error) = wrong_key {
            return error;
        }
        // With only one address, these errors are the complete explanation.
        if tried.len() == 1
            && let Some(error) = last_error
            && matches!(
                error,
                DialError::WrongKey { .. } | DialError::Unresolved(_) | DialError::Full
            )
        {
            return error;
        }
        DialError::Unreachable { tried, after }
    }
}

/// Describes a candidate that has no result yet.
fn describe_pending_candidate(candidate: &DialCandidate) -> String {
    match candidate {
        DialCandidate::Direct(address, _) => {
            small_mtu_hint(*address).unwrap_or_else(|| "silent".to_owned())
        }
        DialCandidate::Named(..) | DialCandidate::Relay(_) => {
            "its address has not been resolved yet".to_owned()
        }
    }
}

impl Dialler {
    /// Dials the addresses in parallel and returns an authenticated connection over the first that
    /// responds. Attempts start [`STAGGER`] apart, or immediately after a failure.
    pub(crate) async fn race_addresses(
        &self,
        peer: NodeId,
        alpn: &[u8],
        addresses: &[Address],
    ) -> Result<Connection, DialError> {
        let candidates =
            DialCandidate::from_addresses(&addresses[..addresses.len().min(ADDRESSES_MAX)]);
        self.race_candidates(peer, alpn, &candidates, DialTiming::DEFAULT).await
    }

    /// Like [`Self::race_addresses`], over arbitrary candidates: best first, relays last. A name is resolved
    /// when its turn comes, and its addresses are tried next.
    pub(crate) async fn race_candidates(
        &self,
        peer: NodeId,
        alpn: &[u8],
        candidates: &[DialCandidate],
        timing: DialTiming,
    ) -> Result<Connection, DialError> {
        if candidates.is_empty() {
            return Err(DialError::NoAddress);
        }
        let started = tokio::time::Instant::now();
        let mut race = DialRace::new(candidates);
        let mut relay_started = false;
        let mut attempts = FuturesUnordered::new();
        attempts
            .extend(race.start_next_candidate().map(|next| self.try_candidate(peer, alpn, next)));
        let outcome = tokio::time::timeout(timing.timeout, async {
            loop {
                let is_relay_next = matches!(race.queued.front(), Some(DialCandidate::Relay(_)));
                let stagger =
                    if is_relay_next && !relay_started { timing.relay_delay } else { STAGGER };
                let next = tokio::select! {
                    biased;
                    Some((index, result)) = attempts.next() => {
                        match result {
                            Ok(AttemptOutcome::Connected(connection)) => return Some(connection),
                            Ok(AttemptOutcome::Resolved(ips)) => race.on_resolved(index, ips),
                            Err(error) => race.on_failed(index, error),
                        }
                        race.start_next_candidate()
                    }
                    () = tokio::time::sleep(stagger), if !race.queued.is_empty() => {
                        race.start_next_candidate()
                    }
                    else => return None,
                };
                relay_started |= matches!(next, Some((_, DialCandidate::Relay(_))));
                attempts.extend(next.map(|next| self.try_candidate(peer, alpn, next)));
            }
        })
        .await;
        if let Ok(Some(connection)) = outcome {
            return Ok(connection);
        }
        race.invalidate_resolved_names(&self.resolver);
        Err(race.into_error(started.elapsed()))
    }

    async fn try_candidate(
        &self,
        peer: NodeId,
        alpn: &[u8],
        (index, candidate): (usize, DialCandidate),
    ) -> (usize, Result<AttemptOutcome, DialError>) {
        let result = match &candidate {
            DialCandidate::Direct(address, _) => {
                let at = Path::Direct(canonical(*address));
                let transport = if alpn == ALPN_BULK {
                    Arc::new(bulk_transport_config(self.mtu_discovery, *address))
                } else {
                    self.transport.clone()
                };
                self.handshake(peer, alpn, *address, at, &transport).await
            }
            DialCandidate::Named(name, port) => {
                let outcome = match self.resolver.resolve(name).await {
                    Ok(ips) => Ok(ips.into_iter().map(|ip| (ip, *port).into()).collect()),
                    Err(error) => Err(DialError::Unresolved(error)),
                };
                return (index, outcome.map(AttemptOutcome::Resolved));
            }
            DialCandidate::Relay(relay_path) => {
                let at = Path::Through(relay_path.through);
                let handshake =
                    self.handshake(peer, alpn, relay_path.address, at, &self.relay_transport);
                tokio::select! {
                    biased;
                    () = relay_path.refused.notified() => {
                        Err(DialError::Lost("the relay node cannot reach it".to_owned()))
                    }
                    result = handshake => result,
                }
            }
        };
        (index, result.map(AttemptOutcome::Connected))
    }

    async fn handshake(
        &self,
        peer: NodeId,
        alpn: &[u8],
        address: SocketAddr,
        at: Path,
        transport: &Arc<TransportConfig>,
    ) -> Result<Connection, DialError> {
        let (crypto, wrong_key) = self
            .identity
            .client_config(peer, alpn)
            .map_err(|error| DialError::Lost(error.to_string()))?;
        let mut config = ClientConfig::new(Arc::new(crypto));
        config.transport_config(transport.clone());
        if alpn == ALPN_BULK {
            config.initial_dst_cid_provider(Arc::new(initial_bulk_id));
        }
        let connecting = self
            .endpoint
            // The server name is not sent: keys identify nodes, and SNI is off.
            .connect_with(config, address, "peerage")
            .map_err(|error| DialError::Lost(error.to_string()))?;
        connecting.await.map_err(|error| match wrong_key.get() {
            Some(wrong_key) => {
                let is_self = self.identity.is_self(wrong_key.found);
                DialError::WrongKey { at, found: wrong_key.found, is_self }
            }
            None if is_refused_for_capacity(&error) => DialError::Full,
            None => DialError::Lost(error.to_string()),
        })
    }
}

/// Whether the node refused the handshake because it is at capacity (RFC 9000, section 5.2.2).
fn is_refused_for_capacity(error: &ConnectionError) -> bool {
    is_closed_with(error, TransportErrorCode::CONNECTION_REFUSED)
}

fn is_closed_with(error: &ConnectionError, code: TransportErrorCode) -> bool {
    matches!(error, ConnectionError::ConnectionClosed(close) if close.error_code == code)
}

#[cfg(test)]
mod tests {
    use quinn::ConnectionClose;

    use super::*;

    /// A member that refuses a connection because it is at capacity must not be reported as
    /// unreachable.
    #[test]
    fn full_node_is_distinguished_from_unreachable() {
        for (error_code, is_full) in [
            (TransportErrorCode::CONNECTION_REFUSED, true),
            (TransportErrorCode::PROTOCOL_VIOLATION, false),
        ] {
            let close =
                ConnectionClose { error_code, frame_type: None, reason: Default::default() };
            assert_eq!(is_refused_for_capacity(&ConnectionError::ConnectionClosed(close)), is_full);
        }
        assert!(!is_refused_for_capacity(&ConnectionError::TimedOut));
        let failure = |addresses: &[&str]| {
            let candidates =
                addresses.iter().map(|at| DialCandidate::Direct(at.parse().unwrap(), None));
            let mut race = DialRace::new(&candidates.collect::<Vec<_>>());
            while let Some((index, _)) = race.start_next_candidate() {
                race.on_failed(index, DialError::Full);
            }
            race.into_error(Duration::from_secs(1))
        };
        assert!(matches!(failure(&["10.0.0.1:1"]), DialError::Full));
        let of_two = failure(&["10.0.0.1:1", "10.0.0.2:1"]);
        assert!(of_two.to_string().contains("cannot accept more connections"), "{of_two}");
    }
}
