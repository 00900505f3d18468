//! Dials a node by racing its addresses with staggered starts.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use peerage_base::resolver::{Resolver, Unresolved};
use peerage_cluster::mesh::{DIAL_TIMEOUT, Failure, Path, Places};
use peerage_cluster::roster::ADDRESSES_MAX;
use peerage_cluster::wire::Refusal;
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use peerage_types::links::{NAMES_MAX, canonical};
use peerage_types::time::HowLong;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, TransportConfig};
use quinn_proto::TransportErrorCode;

use super::ways::Way;
use crate::wire::hello::GreetError;
use crate::wire::tls::Identity;
use crate::wire::width::too_narrow;

/// Delay before the next address is dialled in parallel.
pub(crate) const STAGGER: Duration = Duration::from_millis(150);

/// Address lookup for nodes. It is queried on every dial, so roster changes need no notification.
pub trait Addresses: Send + Sync + 'static {
    /// Returns a node's addresses, best first; empty for an unknown node. A connection migrates to
    /// a better address once that address responds.
    fn of(&self, peer: NodeId) -> Places;
}

impl<P: Into<Places>, F: Fn(NodeId) -> P + Send + Sync + 'static> Addresses for F {
    fn of(&self, peer: NodeId) -> Places {
        self(peer).into()
    }
}

/// Why there is no connection with a node.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DialError {
    /// This node is not in a cluster, so it has no peers.
    #[error("this node is in no Data Center")]
    Standalone,
    /// A node cannot connect to itself.
    #[error("this is the node itself")]
    Own,
    /// No address of the node is known.
    #[error("no address is known")]
    NoAddress,
    /// The only address is a name that does not resolve on this host.
    #[error("{0} (see /etc/hosts and the DNS of this host)")]
    Unresolved(Unresolved),
    /// No address responded correctly.
    #[error("no answer at {} within {after:.1?}", Tried(.tried))]
    Unreachable {
        /// Each address or name, with its outcome.
        tried: Vec<(String, String)>,
        /// How long they were tried.
        after: Duration,
    },
    /// A host with a different key responded, and no other address reached the node. If that host
    /// is this node itself, the error is reported only if there was no other address.
    #[error("{}", Found { at, found, is_self: *is_self })]
    WrongKey {
        /// The path that was dialled.
        at: Path,
        /// The node that responded.
        found: NodeId,
        /// Whether this node reached itself. Many hosts share the same addresses on bridges and
        /// behind NAT.
        is_self: bool,
    },
    /// The node refused the connection at its only address because it is at capacity.
    #[error("it cannot accept more connections right now, try again")]
    Full,
    /// The node refused this one.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// This node refused the node that it reached.
    #[error("refused here: {0}")]
    RefusedHere(Refusal),
    /// The node was reached, but the hello exchange failed.
    #[error("reached, but {0}")]
    NoHello(String),
    /// The node is in backoff after a failed dial.
    #[error("not tried again for {}: {last}", HowLong(*.wait))]
    Resting {
        /// The remaining backoff.
        wait: Duration,
        /// The error of the last dial.
        last: Arc<DialError>,
    },
    /// The node has not been reached since this agent started, and too many dials to such nodes
    /// have failed recently.
    #[error("never reached so far, and not tried again for {}", HowLong(*.wait))]
    Unmet {
        /// The time until the next attempt is allowed.
        wait: Duration,
    },
    /// The connection ended before it could be used.
    #[error("the connection ended: {0}")]
    Lost(String),
    /// The node is connected, but large packets do not reach it (MTU black hole).
    #[error("nothing larger than a small packet arrives there")]
    Stalled,
    /// The mesh was shut down.
    #[error("the agent stops")]
    Stopped,
}

impl DialError {
    /// Classifies this error for the backoff policy.
    pub(crate) fn failure(&self) -> Failure {
        match self {
            Self::NoAddress => Failure::NoAddress,
            Self::Refused(_) | Self::RefusedHere(_) | Self::NoHello(_) => Failure::Cheap,
            Self::Standalone | Self::Unresolved(_) => Failure::Cheap,
            _ => Failure::Unreached,
        }
    }
}

impl From<GreetError> for DialError {
    fn from(error: GreetError) -> Self {
        match error {
            GreetError::Standalone => Self::Standalone,
            GreetError::RefusedByPeer(refusal) => Self::Refused(refusal),
            GreetError::RefusedHere(refusal) => Self::RefusedHere(refusal),
            other => Self::NoHello(other.to_string()),
        }
    }
}

struct Found<'a> {
    at: &'a Path,
    found: &'a NodeId,
    is_self: bool,
}

impl std::fmt::Display for Found<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { at, found, is_self } = self;
        match is_self {
            true => f.write_str("that address is this very host's"),
            false => {
                write!(f, "the host {at:#} is node {}, not the one that was dialled", found.short())
            }
        }
    }
}

struct Tried<'a>(&'a [(String, String)]);

impl std::fmt::Display for Tried<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (index, (address, error)) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            write!(f, "{comma}{address} ({error})")?;
        }
        Ok(())
    }
}

/// Timing of a dial race.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// Timeout for the whole race.
    pub(crate) timeout: Duration,
    /// Delay between the last direct address and the first relay.
    pub(crate) detours_after: Duration,
}

/// The endpoint and configuration for outgoing connections.
#[derive(Clone)]
pub(crate) struct Dialler {
    pub(crate) endpoint: Endpoint,
    pub(crate) transport: Arc<TransportConfig>,
    /// Transport config for relay paths, which carry only minimum-size packets.
    pub(crate) detour_transport: Arc<TransportConfig>,
    pub(crate) identity: Identity,
    /// Resolves names to IP addresses.
    pub(crate) names: Resolver,
}

/// The result of trying one candidate.
enum Step {
    Connected(Connection),
    /// The name resolved to these addresses.
    Led(Vec<SocketAddr>),
}

/// The state of a started candidate.
enum Fate {
    Open,
    /// The name resolved to addresses, which become candidates themselves.
    Led,
    Failed(DialError),
}

/// The state of a race over a node's candidates.
struct Race {
    /// Candidates that have not been started.
    waiting: VecDeque<Way>,
    /// How many more names may be looked up.
    names_left: usize,
    begun: Vec<(Way, Fate)>,
}

impl Race {
    fn over(ways: &[Way]) -> Self {
        Self { waiting: ways.iter().cloned().collect(), names_left: NAMES_MAX, begun: Vec::new() }
    }

    /// Starts the next candidate. Skips duplicate addresses, and names beyond the lookup limit.
    fn begin(&mut self) -> Option<(usize, Way)> {
        while let Some(way) = self.waiting.pop_front() {
            let is_new = match &way {
                Way::Direct(address, _) => !self.has_begun(*address),
                Way::Named(..) => self.names_left > 0,
                Way::Detour(_) => true,
            };
            if is_new {
                self.names_left -= usize::from(matches!(way, Way::Named(..)));
                self.begun.push((way.clone(), Fate::Open));
                return Some((self.begun.len() - 1, way));
            }
        }
        None
    }

    fn has_begun(&self, address: SocketAddr) -> bool {
        self.begun.iter().any(|(way, _)| match way {
            Way::Direct(other, _) => canonical(*other) == canonical(address),
            Way::Named(..) | Way::Detour(_) => false,
        })
    }

    /// Queues the addresses that a name resolved to, ahead of the other candidates.
    fn led(&mut self, index: usize, to: Vec<SocketAddr>) {
        let (way, fate) = &mut self.begun[index];
        *fate = Fate::Led;
        if let Way::Named(name, _) = way {
            for address in to.into_iter().rev() {
                self.waiting.push_front(Way::Direct(address, Some(name.clone())));
            }
        }
    }

    fn failed(&mut self, index: usize, error: DialError) {
        self.begun[index].1 = Fate::Failed(error);
    }

    /// Invalidates the cached addresses of the resolved names after a failed race, since they may
    /// be stale.
    fn doubt(&self, names: &Resolver) {
        let led = self.begun.iter().filter(|(_, fate)| matches!(fate, Fate::Led));
        for (way, _) in led {
            if let Way::Named(name, _) = way {
                names.doubt(name);
            }
        }
    }

    /// Builds the error for a failed race.
    fn failure(self, after: Duration) -> DialError {
        let (mut tried, mut wrong, mut only) = (Vec::new(), None, None);
        for (way, fate) in self.begun.into_iter().chain(self.waiting.into_iter().map(unbegun)) {
            // Synthetic relay addresses are of no use to an operator.
            let Some(shown) = way.shown() else { continue };
            match fate {
                Fate::Led => {}
                Fate::Open => tried.push((shown, silent(&way))),
                Fate::Failed(error) => {
                    tried.push((shown, error.to_string()));
                    match &error {
                        DialError::WrongKey { is_self: false, .. } => wrong = Some(error),
                        _ => only = Some(error),
                    }
                }
            }
        }
        match (wrong, only) {
            (Some(wrong), _) => wrong,
            // With only one address, its error is the complete explanation.
            (
                None,
                Some(
                    only
                    @ (DialError::WrongKey { .. } | DialError::Unresolved(_) | DialError::Full),
                ),
            ) if tried.len() == 1 => only,
            _ => DialError::Unreachable { tried, after },
        }
    }
}

fn unbegun(way: Way) -> (Way, Fate) {
    (way, Fate::Open)
}

/// Describes a candidate that has no result yet.
fn silent(way: &Way) -> String {
    match way {
        Way::Direct(address, _) => too_narrow(*address).unwrap_or_else(|| "silent".to_owned()),
        Way::Named(..) | Way::Detour(_) => "not looked up yet".to_owned(),
    }
}

impl Dialler {
    /// Returns an authenticated connection over the first address that responds. Attempts start
    /// [`STAGGER`] apart, or immediately after a failure.
    pub(crate) async fn race(
        &self,
        peer: NodeId,
        alpn: &[u8],
        addresses: &[Address],
    ) -> Result<Connection, DialError> {
        let ways = Way::to_each(&addresses[..addresses.len().min(ADDRESSES_MAX)]);
        let pace = Pace { timeout: DIAL_TIMEOUT, detours_after: STAGGER };
        self.race_over(peer, alpn, &ways, pace).await
    }

    /// Like [`Self::race`], over arbitrary candidates: best first, relays last. A name is resolved
    /// when its turn comes, and its addresses are tried next.
    pub(crate) async fn race_over(
        &self,
        peer: NodeId,
        alpn: &[u8],
        ways: &[Way],
        pace: Pace,
    ) -> Result<Connection, DialError> {
        if ways.is_empty() {
            return Err(DialError::NoAddress);
        }
        let started = tokio::time::Instant::now();
        let mut race = Race::over(ways);
        let mut after_a_detour = false;
        let mut attempts = FuturesUnordered::new();
        attempts.extend(race.begin().map(|next| self.attempt(peer, alpn, next)));
        let ended = tokio::time::timeout(pace.timeout, async {
            loop {
                let is_detour = matches!(race.waiting.front(), Some(Way::Detour(_)));
                let stagger =
                    if is_detour && !after_a_detour { pace.detours_after } else { STAGGER };
                let next = tokio::select! {
                    biased;
                    Some((index, result)) = attempts.next() => {
                        match result {
                            Ok(Step::Connected(connection)) => return Some(connection),
                            Ok(Step::Led(to)) => race.led(index, to),
                            Err(error) => race.failed(index, error),
                        }
                        race.begin()
                    }
                    () = tokio::time::sleep(stagger), if !race.waiting.is_empty() => race.begin(),
                    else => return None,
                };
                after_a_detour |= matches!(next, Some((_, Way::Detour(_))));
                attempts.extend(next.map(|next| self.attempt(peer, alpn, next)));
            }
        })
        .await;
        match ended {
            Ok(Some(reached)) => Ok(reached),
            Ok(None) | Err(_) => {
                race.doubt(&self.names);
                Err(race.failure(started.elapsed()))
            }
        }
    }

    async fn attempt(
        &self,
        peer: NodeId,
        alpn: &[u8],
        (index, way): (usize, Way),
    ) -> (usize, Result<Step, DialError>) {
        let result = match &way {
            Way::Direct(address, _) => {
                let at = Path::Direct(canonical(*address));
                self.handshake(peer, alpn, *address, at, &self.transport).await
            }
            Way::Named(name, port) => {
                let found = self.names.resolve(name).await;
                let led = found.map(|ips| ips.into_iter().map(|ip| (ip, *port).into()).collect());
                return (index, led.map(Step::Led).map_err(DialError::Unresolved));
            }
            Way::Detour(detour) => {
                let at = Path::Through(detour.through);
                tokio::select! {
                    biased;
                    () = detour.refused.notified() => {
                        Err(DialError::Lost("the relay node cannot reach it".to_owned()))
                    }
                    result =
                        self.handshake(peer, alpn, detour.address, at, &self.detour_transport) =>
                    {
                        result
                    }
                }
            }
        };
        (index, result.map(Step::Connected))
    }

    async fn handshake(
        &self,
        peer: NodeId,
        alpn: &[u8],
        address: SocketAddr,
        at: Path,
        transport: &Arc<TransportConfig>,
    ) -> Result<Connection, DialError> {
        let unreachable = |error: String| DialError::Lost(error);
        let (crypto, wrong) =
            self.identity.client(peer, alpn).map_err(|e| unreachable(e.to_string()))?;
        let mut config = ClientConfig::new(Arc::new(crypto));
        config.transport_config(transport.clone());
        let connecting = self
            .endpoint
            // The server name is not sent: keys identify nodes, and SNI is off.
            .connect_with(config, address, "peerage")
            .map_err(|e| unreachable(e.to_string()))?;
        connecting.await.map_err(|error| match wrong.get() {
            Some(wrong) => {
                let is_self = self.identity.is_of(wrong.found);
                DialError::WrongKey { at, found: wrong.found, is_self }
            }
            None if is_full(&error) => DialError::Full,
            None => unreachable(error.to_string()),
        })
    }
}

/// Whether the node refused the handshake because it is at capacity (RFC 9000, section 5.2.2).
fn is_full(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ConnectionClosed(close)
        if close.error_code == TransportErrorCode::CONNECTION_REFUSED)
}

#[cfg(test)]
mod tests {
    use quinn::ConnectionClose;

    use super::*;

    /// A seed that is at capacity must not be reported to a joiner as unreachable.
    #[test]
    fn a_node_without_room_for_callers_is_told_apart_from_one_that_is_out_of_reach() {
        let closed = |error_code| {
            let close =
                ConnectionClose { error_code, frame_type: None, reason: Default::default() };
            ConnectionError::ConnectionClosed(close)
        };
        assert!(is_full(&closed(TransportErrorCode::CONNECTION_REFUSED)));
        assert!(!is_full(&closed(TransportErrorCode::PROTOCOL_VIOLATION)));
        assert!(!is_full(&ConnectionError::TimedOut));
        let failure = |addresses: &[&str]| {
            let way = |address: &&str| Way::Direct(address.parse().unwrap(), None);
            let mut race = Race::over(&addresses.iter().map(way).collect::<Vec<_>>());
            while let Some((index, _)) = race.begin() {
                race.failed(index, DialError::Full);
            }
            race.failure(Duration::from_secs(1))
        };
        assert!(matches!(failure(&["10.0.0.1:1"]), DialError::Full));
        let of_two = failure(&["10.0.0.1:1", "10.0.0.2:1"]);
        assert!(of_two.to_string().contains("cannot accept more connections"), "{of_two}");
    }
}
