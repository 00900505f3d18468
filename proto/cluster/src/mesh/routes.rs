//! What a node knows about reaching each other node: where it is, whether it is being dialled, and
//! how long it rests after dials that failed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use peerage_types::address::Address;
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use rand::Rng;
use rand::seq::SliceRandom;

use super::precedence::{Precedence, Standing, precedence};
use super::tending::{Condition, Want, want};
use super::unmet::Unmet;
use super::whereabouts::{Places, Whereabouts};

/// The rest after a first failure.
pub const BACKOFF_MIN: Duration = Duration::from_millis(100);

/// The longest rest: a node that comes back is dialled within a few seconds.
pub const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// How long a node rests after dials that failed.
const REST: Backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);

/// After so long on a path, its connections no longer count as unsteady.
const STEADY: Duration = Duration::from_secs(60);

/// The routes to all nodes. A dial that finds no address removes the route of its node again, so
/// nearly all routes are of nodes that the roster has or had.
#[derive(Debug, Default)]
pub struct Routes {
    routes: BTreeMap<NodeId, Route>,
    unmet: Unmet,
}

#[derive(Debug, Default)]
struct Route {
    whereabouts: Whereabouts,
    /// The member that lately heard the node while the node did not answer here.
    heard_through: Option<NodeId>,
    failures: u32,
    rests_until: Duration,
    /// Whether the dial that failed was made only to carry packets of other nodes.
    rests_for_carrying: bool,
    /// While a dial of a node that was never met is under way: whether news of the node began it.
    unmet_dial: Option<bool>,
    /// Whether the node became known to be back after the last dial began.
    came_back: bool,
    /// Whether the last dial repeats one that failed.
    is_repeat: bool,
    /// How often in a row a path was lost soon after the connection had moved to it.
    falls: u32,
}

/// Why a node is not dialled now, and for how long from now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Held {
    /// The last dial failed a moment ago.
    Resting(Duration),
    /// The node was never reached, and too many such nodes were dialled in vain lately.
    Unmet(Duration),
}

/// How a dial failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The roster has no address of the node.
    NoAddress,
    /// Little was sent: the node refused, or its name leads nowhere.
    Cheap,
    /// The node was not reached.
    Unreached,
}

/// The connection that counts when another one arrives.
#[derive(Debug, Clone, Copy)]
pub struct Present {
    /// What decides between the two.
    pub standing: Standing,
    /// For how long it has been there.
    pub age: Duration,
    /// Whether the peer does not answer on it.
    pub is_doubted: bool,
}

impl Routes {
    /// Begins a dial of a node that is neither connected nor being dialled. With `on_news`, the node
    /// is known to be there, and its rest ends.
    ///
    /// # Errors
    /// [`Held`]; no dial may begin.
    pub fn begin_dial(&mut self, id: NodeId, on_news: bool, now: Duration) -> Result<(), Held> {
        let route = self.routes.entry(id).or_default();
        if !on_news && !route.rests_for_carrying && route.rests_until > now {
            return Err(Held::Resting(route.rests_until - now));
        }
        if !route.whereabouts.is_met {
            self.unmet.take(on_news, now).map_err(Held::Unmet)?;
            route.unmet_dial = Some(on_news);
        }
        (route.rests_until, route.came_back, route.is_repeat) = (Duration::ZERO, false, false);
        route.rests_for_carrying = false;
        if on_news {
            route.failures = 0;
        }
        Ok(())
    }

    /// The dial has failed, and the node rests.
    pub fn dial_failed(&mut self, id: NodeId, failure: Failure, now: Duration, draw: f64) {
        let Some(route) = self.routes.get_mut(&id) else { return };
        if let Some(on_news) = route.unmet_dial.take().filter(|_| failure != Failure::Unreached) {
            self.unmet.give_back(on_news);
        }
        route.rests_until = now + REST.drawn(route.failures, draw);
        route.failures = route.failures.saturating_add(1);
        if failure == Failure::NoAddress {
            self.routes.remove(&id);
        }
    }

    /// The dial that has [failed](Self::dial_failed) was made only to carry packets, and tried no detours.
    /// So its rest does not hold back [`Self::begin_dial`]; it shows in [`Self::rests`].
    pub fn failed_to_carry(&mut self, id: NodeId) {
        self.routes.entry(id).and_modify(|route| route.rests_for_carrying = true);
    }

    /// Whether the node rests after a dial of any kind.
    pub fn rests(&self, id: NodeId, now: Duration) -> bool {
        self.routes.get(&id).is_some_and(|route| route.rests_until > now)
    }

    /// A dial has [failed](Self::dial_failed) to reach a node. If the node came back during that dial,
    /// the failure says nothing of it: most of the dial's packets were sent while it was away. This then
    /// begins another dial, and answers `true`. That dial is never repeated, so nobody waits without end
    /// for a node that is said to come back again and again.
    pub fn dials_again(&mut self, id: NodeId, now: Duration) -> bool {
        let is_due = self.routes.get(&id).is_some_and(|route| route.came_back && !route.is_repeat);
        let is_begun = is_due && self.begin_dial(id, true, now).is_ok();
        self.routes.entry(id).and_modify(|route| route.is_repeat = is_begun);
        is_begun
    }

    /// A connection has passed its hello, whoever dialled; a dial that is under way is over. Tells
    /// how the connection relates to the present one, if there is one.
    pub fn install(
        &mut self,
        id: NodeId,
        new: Standing,
        present: Option<Present>,
    ) -> Option<Precedence> {
        let route = self.routes.entry(id).or_default();
        if let Some(on_news) = route.unmet_dial.take() {
            self.unmet.give_back(on_news);
        }
        (route.failures, route.rests_until) = (0, Duration::ZERO);
        if new.is_direct {
            route.heard_through = None;
        }
        let Present { standing, age, is_doubted } = present?;
        let precedence = precedence(standing, new, age);
        if precedence.new_counts() {
            route.falls =
                if age < STEADY { route.falls.saturating_add(is_doubted.into()) } else { 0 };
        }
        Some(precedence)
    }

    /// Notes the addresses in a node's hello, and the path of the connection. `known` turns
    /// addresses into the IP addresses at which the node may be reached now.
    pub fn hear(
        &mut self,
        id: NodeId,
        told: &[Address],
        roster: Places,
        Condition { path, dialled, .. }: Condition,
        known: impl Fn(&[Address]) -> Vec<SocketAddr>,
    ) {
        self.routes.entry(id).or_default().whereabouts.hear(told, roster, path, dialled, known);
    }

    /// The node is known to be back: it rests no longer.
    pub fn forgive(&mut self, id: NodeId) {
        if let Some(route) = self.routes.get_mut(&id) {
            (route.failures, route.rests_until, route.came_back) = (0, Duration::ZERO, true);
        }
    }

    /// Another member, `through`, heard the node while the node did not answer here.
    pub fn heard_through(&mut self, id: NodeId, through: NodeId) {
        if let Some(route) = self.routes.get_mut(&id) {
            route.heard_through = Some(through);
        }
    }

    /// Whether another member is known to hear the node.
    pub fn is_heard_elsewhere(&self, id: NodeId) -> bool {
        self.routes.get(&id).is_some_and(|route| route.heard_through.is_some())
    }

    /// Whether the last dial of the node has failed.
    pub fn has_failed(&self, id: NodeId) -> bool {
        self.routes.get(&id).is_some_and(|route| route.failures > 0)
    }

    /// How often in a row a path to the node was lost soon after the connection had moved to it.
    pub fn falls(&self, id: NodeId) -> u32 {
        self.routes.get(&id).map_or(0, |route| route.falls)
    }

    /// The addresses of a node, best first.
    pub fn addresses(&self, id: NodeId, roster: Places) -> Vec<Address> {
        match self.routes.get(&id) {
            Some(route) => route.whereabouts.addresses(roster),
            None => Whereabouts::default().addresses(roster),
        }
    }

    /// The order in which detours to a node through these members are tried: the member that lately
    /// heard the node comes first, and the others at random.
    pub fn detours(&self, id: NodeId, mut through: Vec<NodeId>, rng: &mut impl Rng) -> Vec<NodeId> {
        let heard_through = self.routes.get(&id).and_then(|route| route.heard_through);
        through.retain(|member| *member != id);
        through.shuffle(rng);
        through.sort_by_key(|member| Some(*member) != heard_through);
        through
    }

    /// What the path of the connection with a node needs. `known` is as for [`Self::hear`].
    pub fn want(
        &self,
        id: NodeId,
        condition: Condition,
        roster: Places,
        known: impl Fn(&[Address]) -> Vec<SocketAddr>,
    ) -> Want {
        let route = self.routes.get(&id);
        route.map_or(Want::Nothing, |route| want(condition, &route.whereabouts, roster, known))
    }
}
