//! Per-node dial state: known addresses, dials in progress, and the backoff after failed dials.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use peerage_types::address::Address;
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use rand::Rng;
use rand::seq::SliceRandom;

use super::address_book::{PeerAddrs, RosterAddrs};
use super::first_dial_limit::FirstDialLimiter;
use super::path_selection::{Condition, PathAction, select_path_action};
use super::precedence::{ConnectionRank, Precedence, precedence};

/// Backoff after the first failed dial.
pub const BACKOFF_MIN: Duration = Duration::from_millis(100);

/// Maximum backoff, so that a returning node is dialled within a few seconds.
pub const BACKOFF_MAX: Duration = Duration::from_secs(5);

const DIAL_BACKOFF: Backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);

/// Time on one path after which a connection no longer counts as flapping.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// The dial state of all nodes. A dial that finds no address removes its entry, so nearly all
/// entries are for current or former members.
#[derive(Debug, Default)]
pub struct Routes {
    routes: BTreeMap<NodeId, Route>,
    /// Limits dials to nodes that were never reached. Such a dial takes a token, which is refunded
    /// unless it ends in [`Failure::Unreached`].
    first_dials: FirstDialLimiter,
}

#[derive(Debug, Default)]
struct Route {
    addrs: PeerAddrs,
    /// The member that recently reached the node while this node could not.
    relay_hint: Option<NodeId>,
    failures: u32,
    backoff_until: Duration,
    /// Whether the failed dial was made only to relay packets for other nodes.
    is_relay_backoff: bool,
    /// `Some` while dialling a node that has never been reached. The value is `true` if gossip
    /// about the node triggered the dial.
    first_dial: Option<bool>,
    /// Whether the node was reported back online after the last dial began.
    came_back: bool,
    /// Whether the last dial is the retry of a failed one.
    is_repeat: bool,
    /// Number of consecutive times that a path failed soon after migrating to it.
    flaps: u32,
}

/// The reason why a node cannot be dialled now. Each variant holds the remaining delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DialDelay {
    /// Backing off after a failed dial.
    Resting(Duration),
    /// The node was never reached, and too many dials to such nodes failed recently.
    Unmet(Duration),
}

/// How a dial failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The roster has no address of the node.
    NoAddress,
    /// The dial failed after little traffic: the node refused, or its name did not resolve.
    Cheap,
    /// The node was not reached.
    Unreached,
}

/// The connection that already exists to a node when a second one is established.
#[derive(Debug, Clone, Copy)]
pub struct ExistingConnection {
    /// The properties that decide between the two connections.
    pub standing: ConnectionRank,
    /// The age of the connection.
    pub age: Duration,
    /// Whether the connection is suspect because the peer does not respond.
    pub is_doubted: bool,
}

impl Routes {
    /// Begins a dial to a node that is neither connected nor being dialled. Set `after_gossip` if
    /// gossip reported that the node is up; its backoff is then reset.
    pub fn begin_dial(
        &mut self,
        id: NodeId,
        after_gossip: bool,
        now: Duration,
    ) -> Result<(), DialDelay> {
        let route = self.routes.entry(id).or_default();
        if !after_gossip && !route.is_relay_backoff && route.backoff_until > now {
            return Err(DialDelay::Resting(route.backoff_until - now));
        }
        if !route.addrs.has_sent_hello {
            self.first_dials.take_token(after_gossip, now).map_err(DialDelay::Unmet)?;
            route.first_dial = Some(after_gossip);
        }
        route.backoff_until = Duration::ZERO;
        route.came_back = false;
        route.is_repeat = false;
        route.is_relay_backoff = false;
        if after_gossip {
            route.failures = 0;
        }
        Ok(())
    }

    /// Records a failed dial and starts the backoff.
    pub fn dial_failed(&mut self, id: NodeId, failure: Failure, now: Duration, jitter: f64) {
        let Some(route) = self.routes.get_mut(&id) else { return };
        if let Some(after_gossip) = route.first_dial.take()
            && failure != Failure::Unreached
        {
            self.first_dials.refund_token(after_gossip);
        }
        route.backoff_until = now + DIAL_BACKOFF.jittered_wait(route.failures, jitter);
        route.failures = route.failures.saturating_add(1);
        if failure == Failure::NoAddress {
            self.routes.remove(&id);
        }
    }

    /// Records that the [failed](Self::dial_failed) dial was made only to relay packets for other
    /// nodes. Such a dial tries direct addresses only, so its backoff does not block
    /// [`Self::begin_dial`]. [`Self::is_backing_off`] still reports the backoff.
    pub fn record_relay_dial_failure(&mut self, id: NodeId) {
        self.routes.entry(id).and_modify(|route| route.is_relay_backoff = true);
    }

    /// Whether the node is in backoff after a dial of any kind.
    pub fn is_backing_off(&self, id: NodeId, now: Duration) -> bool {
        self.routes.get(&id).is_some_and(|route| route.backoff_until > now)
    }

    /// Begins another dial and returns `true` if the node came back during the dial that just
    /// [failed](Self::dial_failed). That failure means nothing, because most of its packets were
    /// sent while the node was down. The retry is never repeated, so a flapping node cannot keep
    /// callers waiting forever.
    pub fn retry_dial_if_node_returned(&mut self, id: NodeId, now: Duration) -> bool {
        let is_due = self.routes.get(&id).is_some_and(|route| route.came_back && !route.is_repeat);
        let after_gossip = true;
        let is_begun = is_due && self.begin_dial(id, after_gossip, now).is_ok();
        self.routes.entry(id).and_modify(|route| route.is_repeat = is_begun);
        is_begun
    }

    /// Records a connection that completed its hello, in either direction, and ends any dial in
    /// progress. Returns its precedence over the existing connection, if there is one.
    pub fn install(
        &mut self,
        id: NodeId,
        new: ConnectionRank,
        existing: Option<ExistingConnection>,
    ) -> Option<Precedence> {
        let route = self.routes.entry(id).or_default();
        if let Some(after_gossip) = route.first_dial.take() {
            self.first_dials.refund_token(after_gossip);
        }
        (route.failures, route.backoff_until) = (0, Duration::ZERO);
        if new.is_direct {
            route.relay_hint = None;
        }
        let ExistingConnection { standing, age, is_doubted } = existing?;
        let precedence = precedence(standing, new, age);
        if precedence.new_wins() {
            if age >= STABLE_AFTER {
                route.flaps = 0;
            } else if is_doubted {
                route.flaps = route.flaps.saturating_add(1);
            }
        }
        Some(precedence)
    }

    /// Records the addresses that a node advertised in its hello message, and the connection's
    /// network path. `resolve_ips` resolves addresses to their current IP addresses.
    pub fn record_hello(
        &mut self,
        id: NodeId,
        advertised: &[Address],
        roster: RosterAddrs,
        Condition { path, dialled, .. }: Condition,
        resolve_ips: impl Fn(&[Address]) -> Vec<SocketAddr>,
    ) {
        let route = self.routes.entry(id).or_default();
        route.addrs.record_hello(advertised, roster, path, dialled, resolve_ips);
    }

    /// Resets the backoff of a node that is known to be back.
    pub fn reset_backoff(&mut self, id: NodeId) {
        if let Some(route) = self.routes.get_mut(&id) {
            (route.failures, route.backoff_until, route.came_back) = (0, Duration::ZERO, true);
        }
    }

    /// Records that the member `through` reached the node while this node could not.
    pub fn set_relay_hint(&mut self, id: NodeId, through: NodeId) {
        if let Some(route) = self.routes.get_mut(&id) {
            route.relay_hint = Some(through);
        }
    }

    /// Whether another member is known to reach the node.
    pub fn has_relay_hint(&self, id: NodeId) -> bool {
        self.routes.get(&id).is_some_and(|route| route.relay_hint.is_some())
    }

    /// Whether the last dial of the node has failed.
    pub fn has_failed(&self, id: NodeId) -> bool {
        self.routes.get(&id).is_some_and(|route| route.failures > 0)
    }

    /// Returns how many consecutive times a path to the node failed soon after migrating to it.
    pub fn flap_count(&self, id: NodeId) -> u32 {
        self.routes.get(&id).map_or(0, |route| route.flaps)
    }

    /// Returns the addresses of a node, best first.
    pub fn addresses(&self, id: NodeId, roster: RosterAddrs) -> Vec<Address> {
        match self.routes.get(&id) {
            Some(route) => route.addrs.addresses_by_preference(roster),
            None => PeerAddrs::default().addresses_by_preference(roster),
        }
    }

    /// Orders relay candidates for a node: the member that recently reached it first, the rest at
    /// random.
    pub fn order_relays(
        &self,
        id: NodeId,
        mut candidates: Vec<NodeId>,
        rng: &mut impl Rng,
    ) -> Vec<NodeId> {
        let relay_hint = self.routes.get(&id).and_then(|route| route.relay_hint);
        candidates.retain(|member| *member != id);
        candidates.shuffle(rng);
        candidates.sort_by_key(|member| Some(*member) != relay_hint);
        candidates
    }

    /// Decides whether the connection to a node should move to another network path. `resolve_ips`
    /// resolves addresses to their current IP addresses.
    pub fn path_action(
        &self,
        id: NodeId,
        condition: Condition,
        roster: RosterAddrs,
        resolve_ips: impl Fn(&[Address]) -> Vec<SocketAddr>,
    ) -> PathAction {
        let Some(route) = self.routes.get(&id) else { return PathAction::Nothing };
        select_path_action(condition, &route.addrs, roster, resolve_ips)
    }
}
