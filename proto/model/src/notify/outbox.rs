//! The notifications for one target on one node, and whose turn it is to send them.
//!
//! All nodes rank the living members alike for a target (rendezvous hashing; Thaler, Ravishankar: "Using Name-Based
//! Mappings to Increase Hit Rates", 1998). A witness offers what waits to the first of them, and to the next one
//! after [`TURN`] without progress. The sender tries once for each offer, and tells all members what arrived. It
//! keeps nothing that failed, so a target that comes back gets the backlog from one node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::time::Now;

use super::witness::hash;
use super::{EventId, Notification};

/// How long notifications gather, so that those of one cause are one mail.
const GATHER: Duration = Duration::from_secs(1);

/// How often a witness offers what still waits.
const OFFER_EVERY: Duration = Duration::from_secs(10);

/// After how long without progress the next member takes over.
pub(super) const TURN: Duration = Duration::from_secs(30);

/// How long a sender takes no offers after a failure: all witnesses make the same one.
const REST: Duration = Duration::from_secs(5);

/// How many notifications wait, and for how long. The oldest are given up.
pub(super) const WAITING_MAX: usize = 1000;
const WAITING_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Once the oldest has waited so long, each second offer has the newest: the target may refuse the oldest for good.
const STUCK_MS: u64 = 15 * 60 * 1000;

/// How many notifications one offer has, and how many a sender holds of all witnesses.
pub(super) const OFFER_MAX: usize = 32;
const TAKEN_MAX: usize = 256;

/// Of how many events a node remembers that the target has them.
pub(super) const SENT_MAX: usize = 4096;

/// The nodes in the order in which they send to a target.
pub fn ranked(target: &str, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
    let mut nodes = Vec::from_iter(nodes);
    nodes.sort_by_cached_key(|node| hash(&[target.as_bytes(), node.as_bytes()]));
    nodes
}

/// What the node is to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Ask this member to send these.
    Offer(NodeId, Vec<Notification>),
    /// Send these, each with its witness, and then call [`Outbox::tried`].
    Send(Vec<(NodeId, Notification)>),
}

/// What one node knows of the notifications for one target.
#[derive(Debug)]
pub struct Outbox {
    me: NodeId,
    /// What this node has seen and the target has not got, the oldest first.
    waiting: VecDeque<Notification>,
    /// The deaths that this node saw while it reached nobody.
    doubted: BTreeSet<EventId>,
    /// The place of the sender in the ranking, and when its turn ends.
    turn: usize,
    turn_ends: Duration,
    next_offer: Duration,
    offers_newest: bool,
    /// What this node was asked to send.
    taken: Vec<(NodeId, Notification)>,
    is_sending: bool,
    rests_until: Duration,
    /// What the target has got, with whether this node sent it; `order` has the same ids, the oldest first.
    sent: BTreeMap<EventId, bool>,
    order: VecDeque<EventId>,
    given_up: u64,
}

impl Outbox {
    /// The empty outbox of this node.
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            waiting: VecDeque::new(),
            doubted: BTreeSet::new(),
            turn: 0,
            turn_ends: Duration::ZERO,
            next_offer: Duration::ZERO,
            offers_newest: false,
            taken: Vec::new(),
            is_sending: false,
            rests_until: Duration::ZERO,
            sent: BTreeMap::new(),
            order: VecDeque::new(),
            given_up: 0,
        }
    }

    /// Keeps what this node has seen, until the target has it.
    pub fn keep(&mut self, notification: Notification, now: Now) {
        if is_among(&self.sent, notification.id) {
            return;
        }
        if self.waiting.is_empty() {
            self.turn = 0;
            self.begin_turn(now.mono + GATHER);
        }
        self.waiting.push_back(notification);
        if self.waiting.len() > WAITING_MAX {
            self.waiting.pop_front();
            self.given_up += 1;
        }
    }

    /// Notes that this node reaches none of several members. It may be cut off itself, and they may be well.
    pub fn doubt(&mut self) {
        self.doubted =
            self.waiting.iter().filter(|one| one.kind == "down").map(|one| one.id).collect();
    }

    /// Takes back the doubted death of a node that this event tells alive. Answers with whether there was one: then
    /// the event is no news either.
    pub fn withdraw(&mut self, event: &Notification) -> bool {
        let before = self.waiting.len();
        if event.kind == "alive" {
            self.waiting.retain(|one| one.node != event.node || !self.doubted.contains(&one.id));
        }
        self.waiting.len() < before
    }

    /// Takes the offer of a witness. Answers with those of its events that the target has already.
    pub fn take(&mut self, from: NodeId, offered: Vec<Notification>, now: Now) -> Vec<EventId> {
        let mut known = Vec::new();
        self.taken.retain(|(witness, _)| *witness != from);
        for one in offered.into_iter().take(OFFER_MAX) {
            let is_taken = self.taken.iter().any(|(_, other)| one.id.alike().contains(&other.id));
            if is_among(&self.sent, one.id) {
                known.push(one.id);
            } else if !is_taken && self.taken.len() < TAKEN_MAX && now.mono >= self.rests_until {
                self.taken.push((from, one.bounded()));
            }
        }
        known
    }

    /// Hears from a member that the target has got these events.
    pub fn hear(&mut self, sent: &[EventId], now: Now) {
        self.remember(sent, false, now);
    }

    /// Ends a [`Step::Send`]: the target has got these events. All members are to hear of them.
    pub fn tried(&mut self, sent: &[EventId], now: Now) {
        self.is_sending = false;
        self.remember(sent, true, now);
        if sent.is_empty() {
            self.taken.clear();
            self.rests_until = now.mono + REST;
        }
    }

    /// The next thing to do now. `senders` tells the living nodes that may send, [`ranked`].
    pub fn step(&mut self, now: Now, senders: impl FnOnce() -> Vec<NodeId>) -> Option<Step> {
        if self.deadline().is_some_and(|deadline| deadline <= now.mono) {
            let before = self.waiting.len();
            self.waiting.retain(|one| now.wall_ms.saturating_sub(one.at_ms) < WAITING_MS_MAX);
            self.given_up += (before - self.waiting.len()) as u64;
            if now.mono >= self.turn_ends {
                self.turn += 1;
                self.begin_turn(now.mono);
            }
            self.next_offer = now.mono + OFFER_EVERY;
            let (offer, senders) = (self.offer(now), senders());
            match senders.get(self.turn % senders.len().max(1)) {
                Some(sender) if *sender == self.me => drop(self.take(self.me, offer, now)),
                Some(sender) if !offer.is_empty() => return Some(Step::Offer(*sender, offer)),
                _ => {}
            }
        }
        if self.is_sending || self.taken.is_empty() {
            return None;
        }
        self.is_sending = true;
        Some(Step::Send(std::mem::take(&mut self.taken)))
    }

    /// When there is a step though nothing happens, on the clock of [`Now::mono`].
    pub fn deadline(&self) -> Option<Duration> {
        (!self.waiting.is_empty()).then_some(self.next_offer)
    }

    /// What this node has seen and the target has not got, the oldest first.
    pub fn waiting(&self) -> &VecDeque<Notification> {
        &self.waiting
    }

    /// The events that this node has sent, for a member that was away and sees them only now.
    pub fn sent_here(&self) -> Vec<EventId> {
        self.sent.iter().filter(|(_, is_own)| **is_own).map(|(id, _)| *id).collect()
    }

    /// How many notifications were given up since the last call.
    pub fn take_given_up(&mut self) -> u64 {
        std::mem::take(&mut self.given_up)
    }

    fn offer(&mut self, now: Now) -> Vec<Notification> {
        let is_stuck = |oldest: &Notification| now.wall_ms.saturating_sub(oldest.at_ms) > STUCK_MS;
        self.offers_newest = !self.offers_newest && self.waiting.front().is_some_and(is_stuck);
        let skipped =
            if self.offers_newest { self.waiting.len().saturating_sub(OFFER_MAX) } else { 0 };
        self.waiting.iter().skip(skipped).take(OFFER_MAX).cloned().collect()
    }

    fn begin_turn(&mut self, at: Duration) {
        (self.next_offer, self.turn_ends) = (at, at + TURN);
    }

    fn remember(&mut self, sent: &[EventId], is_own: bool, now: Now) {
        for id in sent.iter().take(SENT_MAX) {
            if !self.sent.contains_key(id) {
                self.sent.insert(*id, is_own);
                self.order.push_back(*id);
            }
        }
        let before = self.waiting.len();
        self.waiting.retain(|one| !is_among(&self.sent, one.id));
        self.taken.retain(|(_, one)| !is_among(&self.sent, one.id));
        if self.waiting.len() < before {
            // A sender that gets through keeps its turn.
            self.begin_turn(now.mono + GATHER);
        }
        for oldest in self.order.drain(..self.order.len().saturating_sub(SENT_MAX)) {
            self.sent.remove(&oldest);
        }
    }
}

fn is_among(sent: &BTreeMap<EventId, bool>, id: EventId) -> bool {
    sent.range(id.alike()).next().is_some()
}
