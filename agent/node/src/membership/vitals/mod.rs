//! Gossips node metadata: each node's signed record about itself.
//!
//! [`Book`] decides what to send and accept, and [`circle`] decides with whom and how often.
//! Failure detection is independent of this.
//!
//! After an urgent update a node starts a few exchanges in quick succession, then one every 30
//! seconds (as in Trickle, RFC 6206). Load and memory usage travel with these exchanges.

pub mod circle;
pub mod host;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerage_model::vitals::{Book, Heard, KEPT, Unfit, Vitals};
use peerage_swim::overlay::Kept;
use peerage_types::allowance::{Allowance, Bucket};
use peerage_types::codec::DecodeError;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use rand::seq::IndexedRandom;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// Capacity of the task's inbox.
pub const INBOX_LEN: usize = 128;

/// Number of fast exchanges after an urgent update. The last one is with the ring successor, so
/// that the update reaches every node.
const LIVELY_TURNS: u32 = 5;

/// Interval between exchanges without urgent updates.
const QUIET_PAUSE: Duration = Duration::from_secs(30);

/// Minimum interval between load or memory updates, per member of the peer subset. A node thus
/// receives about one such update in this time, regardless of cluster size.
const SAMPLE_PER_MEMBER: Duration = Duration::from_secs(2);

/// Minimum interval between urgent updates, per member of the peer subset, if the active view is
/// partial. Every write changes every node's digest, and every node verifies every record.
const URGENT_PER_MEMBER: Duration = Duration::from_millis(200);

/// Time without contact after which a member counts as silent.
const SILENT_AFTER: Duration = Duration::from_secs(600);

/// One in this many exchanges is with a silent member.
const SILENT_TURN: u32 = 3;

/// Received updates are batched for this fraction (1/n) of the exchange interval before being
/// published.
const NEWS_PER_PAUSE: u32 = 4;

/// Interval after which an unchanged record is signed again, to show that it is still current.
const RENEWAL: Duration = Duration::from_secs(240);

/// Rate limit for messages from one member. An exchange takes three messages, and members start one
/// every few seconds, each time with a different peer.
const MESSAGES: Allowance = Allowance { per_second: 5.0, burst: 50.0 };

/// Sends messages to peers without blocking. A message that cannot be queued is dropped.
pub trait Messages: Send + Sync + 'static {
    /// Sends a message to `node` if it is connected.
    fn send_message(&self, node: NodeId, message: Bytes);

    /// Whether to start a round; called once per round. A slow host skips some, which is harmless
    /// because a later round carries the same data.
    fn has_time(&self) -> bool {
        true
    }
}

impl<F: Fn(NodeId, Bytes) + Send + Sync + 'static> Messages for F {
    fn send_message(&self, node: NodeId, message: Bytes) {
        self(node, message);
    }
}

/// A message from an authenticated peer.
#[derive(Debug, Clone)]
pub struct Received {
    /// The peer.
    pub from: NodeId,
    /// The payload.
    pub bytes: Bytes,
}

/// A node's metadata with its age.
#[derive(Debug, Clone)]
pub struct Vital {
    /// The metadata.
    pub vitals: Arc<Vitals>,
    /// The record's age when it was published here, and the time of publishing.
    age_then: Duration,
    then: Instant,
}

impl Vital {
    /// Returns the time since the record was last renewed.
    pub fn age(&self) -> Duration {
        self.age_then + self.then.elapsed()
    }
}

/// The known metadata of all other members.
pub type AllVitals = Arc<BTreeMap<NodeId, Vital>>;

/// A handle to the metadata task. The task ends when all handles are dropped.
#[derive(Debug, Clone)]
pub struct VitalsHandle {
    own: watch::Sender<Vitals>,
    all: watch::Receiver<AllVitals>,
    circle: watch::Receiver<usize>,
    /// Closed when the last handle is dropped. Sending on it ends the task earlier.
    alive: mpsc::Sender<()>,
}

impl VitalsHandle {
    /// Starts the task with `own` as this node's initial metadata. It gossips with the members of
    /// the active view. `inbox` should have a capacity of [`INBOX_LEN`].
    pub fn spawn(
        key: Keypair,
        boot: u64,
        datacenter: DataCenterId,
        own: Vitals,
        (members, kept): (watch::Receiver<BTreeSet<NodeId>>, watch::Receiver<Kept>),
        inbox: mpsc::Receiver<Received>,
        messages: impl Messages,
    ) -> Self {
        let me = key.node_id();
        let book = Book::new(key, datacenter, boot, &own);
        let said = (own.clone(), Instant::now());
        let (own, own_rx) = watch::channel(own);
        let (all_tx, all) = watch::channel(AllVitals::default());
        let (circle_tx, circle) = watch::channel(0);
        let (alive, handles) = mpsc::channel(1);
        let mut task = Task {
            me,
            book,
            started: Instant::now(),
            messages,
            members,
            own: own_rx,
            acquainted: BTreeMap::new(),
            circle: Vec::new(),
            all: all_tx,
            sizes: circle_tx,
            shared_bits: 0,
            turns: 0,
            greeted: None,
            kept,
            said,
            lively: 0,
            spoken: Vec::new(),
        };
        task.learn_members();
        tokio::spawn(task.run(inbox, handles));
        Self { own, all, circle, alive }
    }

    /// Updates this node's metadata. Nothing is sent if it is unchanged.
    pub fn tell(&self, change: impl FnOnce(&mut Vitals)) {
        self.own.send_if_modified(|own| {
            let before = own.clone();
            change(own);
            *own != before
        });
    }

    /// Returns this node's metadata.
    pub fn own(&self) -> Vitals {
        self.own.borrow().clone()
    }

    /// Returns a watch channel of the other members' metadata.
    pub fn all(&self) -> watch::Receiver<AllVitals> {
        self.all.clone()
    }

    /// Returns the number of members with which this node exchanges metadata: all of them, unless
    /// there are more than [`circle::CIRCLE_MAX`].
    pub fn circle(&self) -> usize {
        *self.circle.borrow()
    }

    /// Returns a watch channel of [`Self::circle`].
    pub fn circle_changes(&self) -> watch::Receiver<usize> {
        self.circle.clone()
    }

    /// Ends the task, even if other handles exist.
    pub async fn stop(&self) {
        // An error means that the task has ended or is already stopping.
        let _ = self.alive.try_send(());
        self.ended().await;
    }

    /// Returns when the task has ended.
    pub(crate) async fn ended(&self) {
        self.own.closed().await;
    }
}

struct Task<M> {
    me: NodeId,
    book: Book,
    started: Instant,
    messages: M,
    members: watch::Receiver<BTreeSet<NodeId>>,
    own: watch::Receiver<Vitals>,
    /// Token buckets for the accepted senders: this node's peer subset, and nodes whose subset may
    /// include this node.
    acquainted: BTreeMap<NodeId, Bucket>,
    /// The peer subset: the members with which this node starts exchanges and whose metadata it
    /// stores.
    circle: Vec<NodeId>,
    all: watch::Sender<AllVitals>,
    sizes: watch::Sender<usize>,
    /// The number of leading bits that all ids in the subset share.
    shared_bits: u32,
    /// The number of exchanges started.
    turns: u32,
    /// The silent member that was contacted last.
    greeted: Option<NodeId>,
    kept: watch::Receiver<Kept>,
    /// This node's last signed metadata, and when it was signed.
    said: (Vitals, Instant),
    /// The number of remaining fast exchanges.
    lively: u32,
    /// The partners of the latest exchanges.
    spoken: Vec<NodeId>,
}

impl<M: Messages> Task<M> {
    async fn run(mut self, mut inbox: mpsc::Receiver<Received>, mut handles: mpsc::Receiver<()>) {
        // `turn` is the time of the next exchange, and `look` the time to publish received updates,
        // if there are any.
        let (mut turn, mut look) = (Instant::now(), None);
        loop {
            tokio::select! {
                _ = handles.recv() => return,
                Ok(()) = self.members.changed() => self.learn_members(),
                Ok(()) = self.kept.changed() => self.lively = LIVELY_TURNS,
                Ok(()) = self.own.changed() => self.say_what_is_urgent(),
                Some(received) = inbox.recv() => {
                    if self.hear(received) {
                        if self.book.take_urgent() {
                            self.lively = LIVELY_TURNS;
                        }
                        let soon = circle::pause(self.book.entries()) / NEWS_PER_PAUSE;
                        look.get_or_insert_with(|| Instant::now() + soon);
                    }
                }
                () = tokio::time::sleep_until(look.unwrap_or(turn)), if look.is_some() => {
                    look = None;
                    self.publish();
                }
                () = tokio::time::sleep_until(turn) => {
                    look = None;
                    self.publish();
                    self.speak();
                    let lively = circle::pause(self.book.entries());
                    let pause = if self.lively > 0 { lively } else { QUIET_PAUSE.max(3 * lively) };
                    // Add jitter, so that nodes that started together do not send in lockstep.
                    turn = Instant::now() + pause.mul_f64(rand::random_range(0.75..1.25));
                }
            }
            let pause = circle::pause(self.book.entries());
            if self.lively > 0 && turn > Instant::now() + pause.mul_f64(1.25) {
                turn = Instant::now() + pause.mul_f64(rand::random_range(0.1..0.5));
            }
        }
    }

    fn now(&self) -> Duration {
        KEPT + self.started.elapsed()
    }

    /// Recomputes the peer subset from the roster.
    fn learn_members(&mut self) {
        let members = self.members.borrow_and_update().clone();
        self.shared_bits = circle::shared_bits(members.len(), self.shared_bits);
        let circle = circle::circle(self.me, &members, self.shared_bits);
        let acquainted = circle::acquainted_bits(self.shared_bits);
        let acquainted = circle::circle(self.me, &members, acquainted);
        let now = self.now();
        self.acquainted.retain(|node, _| acquainted.contains(node));
        for node in acquainted {
            self.acquainted.entry(node).or_insert_with(|| Bucket::full(MESSAGES, now));
        }
        self.book.keep(&circle);
        self.lively = LIVELY_TURNS;
        self.sizes.send_replace(circle.len());
        self.circle = circle.into_iter().collect();
    }

    /// Handles a message and sends any response. Returns whether it contained updates.
    fn hear(&mut self, Received { from, bytes }: Received) -> bool {
        let now = self.now();
        let Some(left) = self.acquainted.get_mut(&from) else { return false };
        left.refill(MESSAGES, now);
        if !left.take() {
            return false;
        }
        match self.book.hear(now, from, &bytes) {
            Ok(Heard { answer, news }) => {
                if let Some(answer) = answer {
                    self.messages.send_message(from, answer.into());
                }
                news
            }
            Err(Unfit::Malformed(newer @ DecodeError::Unknown(_))) => {
                tracing::debug!(%from, %newer, "node metadata of a peer was skipped");
                false
            }
            Err(unfit) => {
                tracing::warn!(%from, %unfit, "node metadata of a peer was rejected");
                false
            }
        }
    }

    /// Signs this node's current metadata.
    fn say(&mut self) {
        self.said = (self.own.borrow().clone(), Instant::now());
        self.book.tell(&self.said.0);
    }

    /// Signs an urgent update, subject to the rate limit for large clusters.
    fn say_what_is_urgent(&mut self) {
        if self.own.borrow().is_urgent_after(&self.said.0) {
            let members = if self.kept.borrow().is_partial { self.book.entries() - 1 } else { 0 };
            if self.said.1.elapsed() >= URGENT_PER_MEMBER * members as u32 {
                self.say();
                self.lively = LIVELY_TURNS;
            }
        }
    }

    /// Starts an exchange.
    fn speak(&mut self) {
        self.say_what_is_urgent();
        self.turns = self.turns.wrapping_add(1);
        let (quiet_for, is_same) =
            (self.said.1.elapsed(), self.own.borrow().facts() == self.said.0.facts());
        let sample = SAMPLE_PER_MEMBER * self.book.entries() as u32;
        if quiet_for >= if is_same { RENEWAL } else { sample.min(RENEWAL) } {
            self.book.renew();
            self.say();
        }
        if !self.messages.has_time() {
            return;
        }
        if let Some(node) = self.next() {
            self.messages.send_message(node, self.book.ask().into());
            self.spoken.insert(0, node);
            self.spoken.truncate(LIVELY_TURNS as usize - 1);
        }
        self.lively = self.lively.saturating_sub(1);
    }

    /// Returns the candidates for an exchange: the subset's live members in the active view, or
    /// else the whole subset.
    fn partners(&self) -> Vec<NodeId> {
        let kept = self.kept.borrow();
        let inside = kept.alive.iter().filter(|node| self.circle.binary_search(node).is_ok());
        let partners: Vec<NodeId> = inside.copied().collect();
        let waits_for_kept = kept.is_partial && kept.alive.is_empty();
        if partners.is_empty() && !waits_for_kept { self.circle.clone() } else { partners }
    }

    /// Picks the next partner: a random recently heard member, or every [`SILENT_TURN`] rounds the
    /// next silent one.
    fn next(&mut self) -> Option<NodeId> {
        let partners = self.partners();
        let next = self.kept.borrow().next.filter(|next| partners.contains(next));
        if self.lively == 1 && next.is_some() {
            return next;
        }
        let silent_since = self.now().saturating_sub(SILENT_AFTER);
        let lately = |node: &NodeId| self.book.heard(node) > Some(silent_since);
        let (mut fresh, silent): (Vec<NodeId>, Vec<NodeId>) =
            partners.iter().partition(|n| lately(n));
        let spoken = &self.spoken[..self.spoken.len().min(fresh.len().saturating_sub(1))];
        fresh.retain(|node| !spoken.contains(node));
        if !fresh.is_empty() && (silent.is_empty() || !self.turns.is_multiple_of(SILENT_TURN)) {
            return fresh.choose(&mut rand::rng()).copied();
        }
        let next = silent.iter().find(|node| self.greeted.is_none_or(|last| **node > last));
        self.greeted = next.or(silent.first()).copied();
        self.greeted
    }

    /// Expires old records and publishes the rest.
    fn publish(&mut self) {
        let (now, then) = (self.now(), Instant::now());
        self.book.forget(now);
        let vital = |(node, vitals, heard): (NodeId, &Arc<Vitals>, Duration)| {
            let age_then = now.saturating_sub(heard);
            (node, Vital { vitals: vitals.clone(), age_then, then })
        };
        self.all.send_replace(Arc::new(self.book.all().map(vital).collect()));
    }
}

#[cfg(test)]
mod tests;
