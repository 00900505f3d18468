//! The per-target notification queue of one node, and the choice of the node that sends.
//!
//! For each target, all nodes rank the live members identically (rendezvous hashing; Thaler,
//! Ravishankar: "Using Name-Based Mappings to Increase Hit Rates", 1998). A node offers its pending
//! notifications to the top-ranked member, and fails over to the next after [`FAILOVER_TIMEOUT`] without
//! progress. The sender makes one attempt per offer and broadcasts what was delivered. It discards
//! failed notifications, so a target that recovers receives the backlog from a single node.
//! After a failure the sender backs off, and may ask all nodes to [`Pause`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::time::Now;

use super::backoff::{Pause, UNREACHABLE};
use super::dedup::stable_hash;
use super::{EventId, Notification};

/// Batching delay, so that notifications with a common cause go into one mail.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// Interval at which a node again asks the current sender to deliver its pending notifications.
const OFFER_EVERY: Duration = Duration::from_secs(10);

/// Time without progress after which the next member takes over as sender.
pub(super) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of pending notifications. The oldest are dropped first.
pub(super) const WAITING_MAX: usize = 1000;
const WAITING_TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// Maximum number of notifications in one delivery request to the sending node.
pub(super) const OFFER_MAX: usize = 32;
const ACCEPTED_MAX: usize = 256;

/// Maximum number of delivered event ids that a node remembers.
pub(super) const SENT_MAX: usize = 4096;

/// Returns the nodes in the order in which they act as sender for `target`.
pub fn rank_senders(target: &str, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
    let mut nodes = Vec::from_iter(nodes);
    nodes.sort_by_cached_key(|node| stable_hash(&[target.as_bytes(), node.as_bytes()]));
    nodes
}

/// The next action for the caller to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Ask this member to send these notifications.
    Offer(NodeId, Vec<Notification>),
    /// Send these notifications, each paired with the node that observed it, then call
    /// [`Outbox::on_send_result`].
    Send(Vec<(NodeId, Notification)>),
}

/// One node's delivery state for one notification target.
#[derive(Debug)]
pub struct Outbox {
    me: NodeId,
    /// Events observed by this node and not yet delivered, oldest first.
    pending: VecDeque<Notification>,
    /// When each pending event is dropped, on the monotonic clock. Its own time can be from a wall
    /// clock that has been corrected since.
    expiries: BTreeMap<EventId, Duration>,
    /// The `down` events that this node observed while it could reach no other member.
    unreliable_downs: BTreeSet<EventId>,
    /// The current sender's index in the ranking of nodes. It advances when the sender makes no
    /// progress.
    sender_index: usize,
    failover_at: Duration,
    next_offer: Duration,
    /// Notifications that this node has accepted for sending, each with its witness: the node that
    /// observed it.
    accepted: Vec<(NodeId, Notification)>,
    is_sending: bool,
    /// Until when offers are ignored, after this node failed to deliver. All witnesses offer the same
    /// notifications, so each offer would otherwise cause a retry.
    cooldown_until: Duration,
    /// The consecutive attempts of this node that delivered nothing.
    own_failures: u32,
    /// The latest pause since a delivery succeeded, and when it ends.
    pause: Option<(Pause, Duration)>,
    /// The node that requested the pause, until it has determined the next sender.
    paused_by: Option<NodeId>,
    /// The delivered events. The value is `true` if this node delivered the event itself.
    sent: BTreeMap<EventId, bool>,
    delivery_order: VecDeque<EventId>,
    dropped: u64,
}

impl Outbox {
    /// Creates an empty outbox for the node `me`.
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            pending: VecDeque::new(),
            expiries: BTreeMap::new(),
            unreliable_downs: BTreeSet::new(),
            sender_index: 0,
            failover_at: Duration::ZERO,
            next_offer: Duration::ZERO,
            accepted: Vec::new(),
            is_sending: false,
            cooldown_until: Duration::ZERO,
            own_failures: 0,
            pause: None,
            paused_by: None,
            sent: BTreeMap::new(),
            delivery_order: VecDeque::new(),
            dropped: 0,
        }
    }

    /// Queues an event observed by this node until it is delivered.
    pub fn enqueue(&mut self, notification: Notification, now: Now) {
        if is_delivered(&self.sent, notification.id) {
            return;
        }
        if self.pending.is_empty() {
            if now.mono >= self.paused_until() {
                self.sender_index = 0;
            }
            self.restart_failover_timer(now.mono + BATCH_DELAY);
        }
        // Events leave `pending` without their expiry, so stale expiries are pruned here in bulk.
        if self.pending.is_empty() || self.expiries.len() > 2 * WAITING_MAX {
            let pending: BTreeSet<EventId> = self.pending.iter().map(|event| event.id).collect();
            self.expiries.retain(|id, _| pending.contains(id));
        }
        // An event from before a restart has already waited.
        let waited = Duration::from_millis(now.wall_ms.saturating_sub(notification.at_ms));
        self.expiries.insert(notification.id, now.mono + WAITING_TIME_MAX.saturating_sub(waited));
        self.pending.push_back(notification);
        if self.pending.len() > WAITING_MAX {
            self.pending.pop_front();
            self.dropped += 1;
        }
    }

    /// Marks the pending `down` events as unreliable. Called when this node reaches none of several
    /// members, since it may be the one that is partitioned.
    pub fn mark_isolated(&mut self) {
        self.unreliable_downs = self
            .pending
            .iter()
            .filter(|event| event.kind == "down")
            .map(|event| event.id)
            .collect();
    }

    /// If `event` reports a node alive, drops any pending `down` event for that node that was
    /// observed while this node was isolated. Returns whether there was one, in which case `event`
    /// need not be sent either.
    pub fn withdraw(&mut self, event: &Notification) -> bool {
        let before = self.pending.len();
        if event.kind == "alive" {
            self.pending.retain(|down| {
                down.node != event.node || !self.unreliable_downs.contains(&down.id)
            });
        }
        self.pending.len() < before
    }

    /// Accepts notifications that the node `from` asks this node to deliver. Returns the IDs of
    /// those that were already delivered.
    pub fn accept_offer(
        &mut self,
        from: NodeId,
        offered: Vec<Notification>,
        now: Now,
    ) -> Vec<EventId> {
        let mut already_delivered = Vec::new();
        self.accepted.retain(|(witness, _)| *witness != from);
        for event in offered.into_iter().take(OFFER_MAX) {
            let is_taken =
                self.accepted.iter().any(|(_, other)| event.id.dedup_range().contains(&other.id));
            if is_delivered(&self.sent, event.id) {
                already_delivered.push(event.id);
            } else if !is_taken
                && self.accepted.len() < ACCEPTED_MAX
                && now.mono >= self.cooldown_until
            {
                self.accepted.push((from, event.sanitize()));
            }
        }
        already_delivered
    }

    /// Records that another member has delivered these events.
    pub fn on_delivered(&mut self, sent: &[EventId], now: Now) {
        let is_own = false;
        self.record_delivered(sent, is_own, now);
    }

    /// Completes a [`Step::Send`] with the events that were delivered. The caller must broadcast
    /// them to all members.
    pub fn on_send_result(&mut self, sent: &[EventId], now: Now) {
        self.is_sending = false;
        let is_own = true;
        self.record_delivered(sent, is_own, now);
        if sent.is_empty() {
            self.accepted.clear();
            self.cooldown_until = now.mono + UNREACHABLE.wait(self.own_failures);
            self.own_failures = self.own_failures.saturating_add(1);
        }
    }

    /// Returns how many times in a row the server has refused a delivery, by any node.
    pub fn refusals(&self) -> u32 {
        self.pause.as_ref().map_or(0, |(pause, _)| pause.failures)
    }

    /// Pauses delivery at the request of the node `from`, which may be this node. Offers continue,
    /// so that the next sender has the notifications of all witnesses in order when the pause ends.
    pub fn on_pause(&mut self, from: NodeId, pause: Pause, now: Now) {
        let until = self.paused_until().max(now.mono + pause.duration());
        self.pause = Some((pause, until));
        self.paused_by = Some(from);
        self.end_cooldown();
        self.accepted.clear();
        self.restart_failover_timer(now.mono + BATCH_DELAY / 2);
    }

    /// Returns the rest of the current pause, if there is one.
    pub fn remaining_pause(&self, now: Now) -> Option<Pause> {
        let (pause, until) = self.pause.as_ref().filter(|(_, until)| *until > now.mono)?;
        Some(pause.shortened_to(*until - now.mono))
    }

    /// Ends all backoff, because the target's settings have changed.
    pub fn reset_backoff(&mut self, now: Now) {
        self.pause = None;
        self.end_cooldown();
        self.restart_failover_timer(now.mono + BATCH_DELAY);
    }

    /// Returns the next action, if any. `senders` returns the live nodes that may send, ordered by
    /// [`rank_senders`].
    pub fn step(&mut self, now: Now, senders: impl FnOnce() -> Vec<NodeId>) -> Option<Step> {
        if !self.pending.is_empty() && self.next_offer <= now.mono {
            let before = self.pending.len();
            self.pending
                .retain(|event| self.expiries.get(&event.id).is_some_and(|at| now.mono < *at));
            self.dropped += (before - self.pending.len()) as u64;
            if now.mono >= self.failover_at {
                self.sender_index += 1;
                self.restart_failover_timer(now.mono);
            }
            self.next_offer = now.mono + OFFER_EVERY;

            let offer = Vec::from_iter(self.pending.iter().take(OFFER_MAX).cloned());
            let senders = senders();
            // All witnesses continue with the same sender, or several would send when the pause ends.
            if let Some(paused_by) = self.paused_by.take()
                && let Some(index) = senders.iter().position(|sender| *sender == paused_by)
            {
                let hands_over = self.pause.as_ref().is_some_and(|(pause, _)| pause.hands_over);
                self.sender_index = index + usize::from(hands_over);
            }
            match senders.get(self.sender_index % senders.len().max(1)) {
                Some(sender) if *sender == self.me => drop(self.accept_offer(self.me, offer, now)),
                Some(sender) if !offer.is_empty() => return Some(Step::Offer(*sender, offer)),
                _ => {}
            }
        }

        if self.is_sending || self.accepted.is_empty() || now.mono < self.paused_until() {
            return None;
        }
        self.is_sending = true;
        self.accepted.sort_by_key(|(_, event)| event.at_ms);
        Some(Step::Send(std::mem::take(&mut self.accepted)))
    }

    /// Returns when the next step is due in the absence of other input, on the [`Now::mono`] clock.
    pub fn deadline(&self) -> Option<Duration> {
        let offer_at = (!self.pending.is_empty()).then_some(self.next_offer);
        let waits_for_pause = !self.is_sending && !self.accepted.is_empty() && self.pause.is_some();
        let send_at = waits_for_pause.then(|| self.paused_until());
        offer_at.into_iter().chain(send_at).min()
    }

    /// Returns the events observed by this node and not yet delivered, oldest first.
    pub fn waiting(&self) -> &VecDeque<Notification> {
        &self.pending
    }

    /// Returns the events that this node has delivered, for a member that was offline and observes
    /// them late.
    pub fn sent_here(&self) -> Vec<EventId> {
        self.sent.iter().filter(|(_, is_own)| **is_own).map(|(id, _)| *id).collect()
    }

    /// Returns the number of notifications dropped since the last call.
    pub fn take_given_up(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    fn end_cooldown(&mut self) {
        self.cooldown_until = Duration::ZERO;
        self.own_failures = 0;
    }

    fn paused_until(&self) -> Duration {
        self.pause.as_ref().map_or(Duration::ZERO, |(_, until)| *until)
    }

    fn restart_failover_timer(&mut self, at: Duration) {
        self.next_offer = at;
        self.failover_at = at.max(self.paused_until()) + FAILOVER_TIMEOUT;
    }

    fn record_delivered(&mut self, sent: &[EventId], is_own: bool, now: Now) {
        for id in sent.iter().take(SENT_MAX) {
            if !self.sent.contains_key(id) {
                self.sent.insert(*id, is_own);
                self.delivery_order.push_back(*id);
                // The target works again, so backoff starts over. A pause runs to its end.
                self.pause.take_if(|(_, until)| *until <= now.mono);
                self.end_cooldown();
            }
        }
        let before = self.pending.len();
        self.pending.retain(|event| !is_delivered(&self.sent, event.id));
        self.accepted.retain(|(_, event)| !is_delivered(&self.sent, event.id));
        if self.pending.len() < before {
            // The current sender made progress, so restart its failover timeout.
            self.restart_failover_timer(now.mono + BATCH_DELAY);
        }
        let surplus = self.delivery_order.len().saturating_sub(SENT_MAX);
        for oldest in self.delivery_order.drain(..surplus) {
            self.sent.remove(&oldest);
        }
    }
}

fn is_delivered(sent: &BTreeMap<EventId, bool>, id: EventId) -> bool {
    sent.range(id.dedup_range()).next().is_some()
}
