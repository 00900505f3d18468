//! Schedules the probes of the tunnels, and turns their outcomes into endpoints and a status.
//!
//! A round probes a bounded number of peers for each vnet, longest overdue first. The traffic of a
//! node therefore does not grow with the cluster; the time until all peers are probed again does.
//! A tunnel moves to another address of a peer only after a probe to that address was answered.
//! WireGuard has one endpoint for each peer, so an encrypted tunnel tries the next one after a failure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::cluster::Host;
use super::documents::SECTION;
use super::plan::{INNER_PORT, WIREGUARD_PORT, vxlan_overhead};
use super::request::{Probe, ProbeOutcome};
use super::tunnels::{Tunnel, TunnelPeer};

/// Interval at which the host is compared with the plan, and tunnels are probed.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(8);

/// Maximum number of peers that one round probes for one vnet.
const PROBES_PER_ROUND: usize = 32;

/// Time that a peer has to set up its end of a new tunnel.
const SETUP_GRACE: Duration = Duration::from_secs(10);

/// Number of rounds without an answer after which a tunnel that has worked is reported.
const FAILURES_MIN: u32 = 2;

/// Maximum number of peers that a message names.
const NAMED_MAX: usize = 5;

/// The observed state of a vnet's tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TunnelState {
    /// Every online peer has answered its latest probe.
    Working,
    /// Some peers have not answered yet.
    Pending,
    /// These peers may not be able to answer probes, and the others do.
    Unverified(String),
    /// Packets do not reach some peers, for this reason.
    Failed(String),
}

/// What is known about the way to one peer.
#[derive(Debug)]
struct PathState {
    address: IpAddr,
    /// When it was last probed at any address.
    probed_at: Option<Duration>,
    /// The number of rounds that probed it, which selects the address of the next.
    rounds: usize,
    has_worked: bool,
    failure: Option<Failure>,
    /// Whether the next probe should follow at once.
    is_urgent: bool,
    /// The endpoints to try in turn, if the tunnel is encrypted.
    endpoints: Vec<IpAddr>,
}

#[derive(Debug)]
struct Failure {
    outcome: ProbeOutcome,
    count: u32,
    first_at: Duration,
    latest_at: Duration,
}

impl PathState {
    fn new(address: IpAddr) -> Self {
        Self {
            address,
            probed_at: None,
            rounds: 0,
            has_worked: false,
            failure: None,
            is_urgent: true,
            endpoints: Vec::new(),
        }
    }

    fn confirmed_failure(&self) -> Option<ProbeOutcome> {
        let failure = self.failure.as_ref()?;
        let is_confirmed = failure.count >= FAILURES_MIN
            && (self.has_worked || failure.latest_at >= failure.first_at + SETUP_GRACE);
        is_confirmed.then_some(failure.outcome)
    }

    fn is_due(&self, now: Duration) -> bool {
        self.is_urgent || self.probed_at.is_none_or(|at| now >= at + CHECK_INTERVAL / 2)
    }

    fn is_pending(&self) -> bool {
        self.confirmed_failure().is_none() && (!self.has_worked || self.failure.is_some())
    }

    /// Moves to the next endpoint once the current one has failed often enough.
    fn rotate_endpoint(&mut self) {
        let is_due =
            self.failure.as_ref().is_some_and(|failure| failure.count.is_multiple_of(FAILURES_MIN));
        if is_due && self.confirmed_failure().is_some() {
            let later =
                self.endpoints.iter().skip_while(|address| **address != self.address).skip(1);
            self.address = *later.chain(&self.endpoints).next().unwrap_or(&self.address);
        }
    }

    /// Returns the address to probe. Every second round tries another one, if there is a reason to.
    fn next_address(&self, peer: &TunnelPeer) -> IpAddr {
        let others =
            Vec::from_iter(peer.candidates.iter().filter(|address| **address != self.address));
        if self.rounds.is_multiple_of(2) || others.is_empty() {
            return self.address;
        }
        match &self.failure {
            Some(failure) if self.has_worked && failure.count < FAILURES_MIN => self.address,
            Some(_) => *others[self.rounds / 2 % others.len()],
            None => peer.mesh_path.unwrap_or(self.address),
        }
    }
}

/// The state of all tunnels of a node.
#[derive(Debug, Default)]
pub struct TunnelMonitor {
    /// By vnet and peer ID.
    paths: BTreeMap<(String, String), PathState>,
    /// The probes that await their outcome, with their addresses.
    in_flight: Vec<((String, String), IpAddr)>,
}

impl TunnelMonitor {
    /// Adds new peers and forgets former ones. A peer that is offline or has another address counts
    /// as new.
    pub fn update(&mut self, tunnels: &[Tunnel]) {
        let mut old = std::mem::take(&mut self.paths);
        for tunnel in tunnels {
            for peer in &tunnel.peers {
                let key = (tunnel.vnet.clone(), peer.id.clone());
                let mut state = match old.remove(&key) {
                    Some(state) if state.address == peer.address && !peer.is_offline => state,
                    _ => PathState::new(peer.address),
                };
                state.endpoints =
                    if tunnel.is_encrypted { peer.candidates.clone() } else { Vec::new() };
                self.paths.insert(key, state);
            }
        }
    }

    /// Discards the outcomes for a vnet whose devices have changed.
    pub fn reset(&mut self, vnet: &str) {
        for (_, state) in self.paths.iter_mut().filter(|((id, _), _)| id == vnet) {
            *state = PathState::new(state.address);
        }
    }

    /// Returns the probes of the next round.
    pub fn start_round(&mut self, tunnels: &[Tunnel], now: Duration) -> Vec<Probe> {
        self.in_flight.clear();
        let mut probes = Vec::new();
        for tunnel in tunnels {
            let mut due =
                Vec::from_iter(self.probed_peers(tunnel).filter(|(_, state)| state.is_due(now)));
            due.sort_by_key(|(_, state)| state.probed_at);
            let mut round: Vec<(String, Probe)> = Vec::new();
            for (peer, state) in due {
                // An answer is recognized by its target, so two peers with the same one take turns.
                let is_ambiguous = round
                    .iter()
                    .flat_map(|(_, probe)| &probe.targets)
                    .any(|target| peer.probe_targets.contains(target));
                if round.len() < PROBES_PER_ROUND && !is_ambiguous {
                    let device = tunnel.device.clone();
                    let targets = peer.probe_targets.clone();
                    let address =
                        if tunnel.is_encrypted { state.address } else { state.next_address(peer) };
                    round.push((peer.id.clone(), Probe { device, address, targets }));
                }
            }
            for (peer, mut probe) in round {
                let inner = Host::inner_address(&peer).into();
                self.in_flight.push(((tunnel.vnet.clone(), peer), probe.address));
                if tunnel.is_encrypted {
                    probe.address = inner;
                }
                probes.push(probe);
            }
        }
        probes
    }

    /// Records the outcomes of the round, which are in the order of its probes.
    pub fn end_round(&mut self, outcomes: &[ProbeOutcome], now: Duration) {
        for ((key, address), outcome) in self.in_flight.drain(..).zip(outcomes) {
            let Some(state) = self.paths.get_mut(&key) else { continue };
            state.probed_at = Some(now);
            state.rounds += 1;
            match *outcome {
                ProbeOutcome::Answered => {
                    state.address = address;
                    state.has_worked = true;
                    state.failure = None;
                }
                ProbeOutcome::Skipped => {}
                // The failure of another address says nothing about the one in use.
                _ if address != state.address => {}
                outcome => {
                    let earlier = state.failure.as_ref();
                    let count = earlier.map_or(1, |failure| failure.count.saturating_add(1));
                    let first_at = earlier.map_or(now, |failure| failure.first_at);
                    state.failure = Some(Failure { outcome, count, first_at, latest_at: now });
                    state.rotate_endpoint();
                }
            }
            // A trial of another address must not delay the check of the one in use.
            let was_trial = address != state.address && state.failure.is_none();
            state.is_urgent =
                *outcome != ProbeOutcome::Skipped && (state.is_pending() || was_trial);
        }
    }

    /// Returns whether the next round should follow at once.
    pub fn is_urgent(&self, tunnels: &[Tunnel]) -> bool {
        tunnels
            .iter()
            .flat_map(|tunnel| self.probed_peers(tunnel))
            .any(|(_, state)| state.is_urgent)
    }

    /// Returns the address to use for each peer, by vnet and peer ID.
    pub fn endpoints(&self) -> BTreeMap<String, BTreeMap<String, IpAddr>> {
        let mut endpoints = BTreeMap::<_, BTreeMap<_, _>>::new();
        for ((vnet, peer), state) in &self.paths {
            endpoints.entry(vnet.clone()).or_default().insert(peer.clone(), state.address);
        }
        endpoints
    }

    /// Returns the state of each tunnel, by vnet.
    pub fn states(&self, tunnels: &[Tunnel]) -> BTreeMap<String, TunnelState> {
        tunnels.iter().map(|tunnel| (tunnel.vnet.clone(), self.state(tunnel))).collect()
    }

    fn state(&self, tunnel: &Tunnel) -> TunnelState {
        let online = tunnel.peers.iter().filter(|peer| !peer.is_offline);
        let mut silent = Vec::from_iter(online.filter(|peer| peer.probe_targets.is_empty()));
        let mut failed = Vec::new();
        let mut is_pending = false;
        for (peer, state) in self.probed_peers(tunnel) {
            match state.confirmed_failure() {
                Some(ProbeOutcome::Lost) if peer.may_be_silent => silent.push(peer),
                Some(outcome) => failed.push((peer, outcome)),
                // The device has yet to be changed to an address that was answered.
                None => is_pending |= state.is_pending() || state.address != peer.address,
            }
        }
        if let Some((_, first)) = failed.first() {
            let peers =
                failed.iter().filter(|(_, outcome)| outcome == first).map(|(peer, _)| *peer);
            TunnelState::Failed(describe_failure(tunnel, *first, &list_peers(peers.collect())))
        } else if is_pending {
            TunnelState::Pending
        } else if silent.is_empty() {
            TunnelState::Working
        } else {
            let peers = list_peers(silent);
            TunnelState::Unverified(format!(
                "it is unknown whether packets reach {peers}, which may be unable to answer the \
                 test packets"
            ))
        }
    }

    fn probed_peers<'t>(
        &'t self,
        tunnel: &'t Tunnel,
    ) -> impl Iterator<Item = (&'t TunnelPeer, &'t PathState)> {
        let peers =
            tunnel.peers.iter().filter(|peer| !peer.is_offline && !peer.probe_targets.is_empty());
        peers.filter_map(|peer| {
            Some((peer, self.paths.get(&(tunnel.vnet.clone(), peer.id.clone()))?))
        })
    }
}

fn list_peers(peers: Vec<&TunnelPeer>) -> String {
    let named = Vec::from_iter(peers.iter().take(NAMED_MAX).copied().map(describe_peer)).join(", ");
    match peers.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

fn describe_peer(peer: &TunnelPeer) -> String {
    let is_member = peer.id != peer.name;
    if is_member { format!("{} ({})", peer.name, peer.address) } else { peer.name.clone() }
}

fn describe_failure(tunnel: &Tunnel, outcome: ProbeOutcome, peers: &str) -> String {
    let Tunnel { zone, port, is_ipv6, .. } = tunnel;
    match outcome {
        ProbeOutcome::TooLarge { mtu, route_mtu: Some(route_mtu) } => {
            let fitting = route_mtu.saturating_sub(vxlan_overhead(*is_ipv6));
            format!(
                "packets of {mtu} bytes do not reach {peers}, because the route has an MTU of \
                 {route_mtu}: raise that, or set mtu={fitting} in {SECTION}{zone} and in the guests"
            )
        }
        ProbeOutcome::TooLarge { mtu, .. } => format!(
            "packets of {mtu} bytes do not reach {peers}, but small ones do: check the MTU of the \
             path, or lower `mtu` in {SECTION}{zone} and in the guests"
        ),
        ProbeOutcome::NoRoute => format!(
            "this host has no route to {peers}: check the node's links, or list addresses in `peers`"
        ),
        _ if tunnel.is_encrypted => format!(
            "the encrypted tunnel gets no answer from {peers}: check that the vnet is applied there, and \
             that UDP ports {WIREGUARD_PORT} and {INNER_PORT} are open in both directions"
        ),
        _ => format!(
            "the tunnel gets no answer from {peers}: check that the vnet is applied there, and that \
             UDP port {port} is open in both directions"
        ),
    }
}
