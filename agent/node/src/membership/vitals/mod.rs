//! What each node says of itself, exchanged with the others over the mesh.
//!
//! [`Book`] decides what is said and believed. Whom this node speaks with and how often is decided by
//! [`circle`]; who is alive is decided without any of this.
//!
//! After urgent news a node begins a few exchanges in quick succession, and then one every half
//! minute (the idea of Trickle, RFC 6206). Load and use of memory travel with those.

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

/// How many messages may wait for the task.
pub const INBOX_LEN: usize = 128;

/// How many exchanges follow urgent news. The last one is with the next member on the ring, so that
/// the news miss nobody.
const LIVELY_TURNS: u32 = 5;

/// The pause between two exchanges while there are no urgent news.
const QUIET_PAUSE: Duration = Duration::from_secs(30);

/// A new load or use of memory is told after this time for each member of the circle, and not
/// sooner than it is sampled: so a node hears one such word in this time, however many members
/// there are.
const SAMPLE_PER_MEMBER: Duration = Duration::from_secs(2);

/// Where a node does not keep all members, it tells urgent news at most once in this time for each member
/// of the circle. Every write changes the digest of every node, and every node verifies every word.
const URGENT_PER_MEMBER: Duration = Duration::from_millis(200);

/// A member counts as silent when nothing was heard of it for so long.
const SILENT_AFTER: Duration = Duration::from_secs(600);

/// One of so many exchanges is with a silent member.
const SILENT_TURN: u32 = 3;

/// News are published after this part of a pause, together with the news that follow meanwhile.
const NEWS_PER_PAUSE: u32 = 4;

/// After this time a node that has nothing new says the same once more, so that all see that it still
/// says so.
const RENEWAL: Duration = Duration::from_secs(240);

/// How many messages are taken in from one member: an exchange takes three, and most members begin one
/// in a few seconds, each with another member.
const MESSAGES: Allowance = Allowance { per_second: 5.0, burst: 50.0 };

/// Sends messages to peers. It never waits: a message that cannot be taken on is dropped.
pub trait Messages: Send + Sync + 'static {
    /// Sends a message to `node`, if a connection with it stands.
    fn send_message(&self, node: NodeId, message: Bytes);

    /// Whether there is time to begin a round, asked once for each round. Where the host is late,
    /// some rounds are left out: a later round brings all that they would have brought.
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
    /// What it sent.
    pub bytes: Bytes,
}

/// What a node said of itself, and when that was last renewed.
#[derive(Debug, Clone)]
pub struct Vital {
    /// What it said.
    pub vitals: Arc<Vitals>,
    /// How old it was when it was published here, and when that was.
    age_then: Duration,
    then: Instant,
}

impl Vital {
    /// How long ago these vitals were last renewed.
    pub fn age(&self) -> Duration {
        self.age_then + self.then.elapsed()
    }
}

/// The vitals of all other members, as far as any are known.
pub type AllVitals = Arc<BTreeMap<NodeId, Vital>>;

/// A handle of the task. The task ends when all handles are gone.
#[derive(Debug, Clone)]
pub struct VitalsHandle {
    own: watch::Sender<Vitals>,
    all: watch::Receiver<AllVitals>,
    circle: watch::Receiver<usize>,
    /// Closed when the last handle is dropped; a message through it ends the task before that.
    alive: mpsc::Sender<()>,
}

impl VitalsHandle {
    /// Starts the task for the node with this key in its `boot`. What it says of itself begins as
    /// `own`. It speaks with the kept ones of the other members; `inbox` should hold [`INBOX_LEN`] messages.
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

    /// Changes what this node says of itself. What did not change is not sent again.
    pub fn tell(&self, change: impl FnOnce(&mut Vitals)) {
        self.own.send_if_modified(|own| {
            let before = own.clone();
            change(own);
            *own != before
        });
    }

    /// What this node says of itself.
    pub fn own(&self) -> Vitals {
        self.own.borrow().clone()
    }

    /// The vitals of the others, as a value to read or to wait on.
    pub fn all(&self) -> watch::Receiver<AllVitals> {
        self.all.clone()
    }

    /// With how many members this node exchanges vitals: with all, unless there are more than
    /// [`circle::CIRCLE_MAX`].
    pub fn circle(&self) -> usize {
        *self.circle.borrow()
    }

    /// As [`Self::circle`], as a value to wait on.
    pub fn circle_changes(&self) -> watch::Receiver<usize> {
        self.circle.clone()
    }

    /// Ends the task, also while there are other handles.
    pub async fn stop(&self) {
        // An error means that the task is gone already, or was told to end already.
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
    /// The nodes whose messages are taken in, and how many of each may come: the circle, and the nodes
    /// in whose circle this node may be.
    acquainted: BTreeMap<NodeId, Bucket>,
    /// The members with which this node begins exchanges, and whose vitals it keeps.
    circle: Vec<NodeId>,
    all: watch::Sender<AllVitals>,
    sizes: watch::Sender<usize>,
    /// How many leading bits all ids of the circle share.
    shared_bits: u32,
    /// How many exchanges this node began.
    turns: u32,
    /// The silent member that was greeted last.
    greeted: Option<NodeId>,
    kept: watch::Receiver<Kept>,
    /// What this node said of itself last, and when.
    said: (Vitals, Instant),
    /// How many exchanges still follow in quick succession.
    lively: u32,
    /// The members with which the latest exchanges were begun.
    spoken: Vec<NodeId>,
}

impl<M: Messages> Task<M> {
    async fn run(mut self, mut inbox: mpsc::Receiver<Received>, mut handles: mpsc::Receiver<()>) {
        // News that came a moment ago are published at `look`; it is `None` where there are no
        // news.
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
                    // The pause is random, so that nodes that started together do not speak
                    // together.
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

    /// Takes over the roster's members.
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

    /// Takes a message in and answers it. Tells whether it brought news.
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
                tracing::debug!(%from, %newer, "vitals of a peer were skipped");
                false
            }
            Err(unfit) => {
                tracing::warn!(%from, %unfit, "vitals of a peer were refused");
                false
            }
        }
    }

    /// Signs what this node says of itself now.
    fn say(&mut self) {
        self.said = (self.own.borrow().clone(), Instant::now());
        self.book.tell(&self.said.0);
    }

    /// Says what is urgent, unless this node has just spoken among many members.
    fn say_what_is_urgent(&mut self) {
        if self.own.borrow().is_urgent_after(&self.said.0) {
            let members = if self.kept.borrow().is_partial { self.book.entries() - 1 } else { 0 };
            if self.said.1.elapsed() >= URGENT_PER_MEMBER * members as u32 {
                self.say();
                self.lively = LIVELY_TURNS;
            }
        }
    }

    /// Begins an exchange.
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

    /// The members of the circle with which this node may begin an exchange: the kept ones that are
    /// alive, or else any.
    fn partners(&self) -> Vec<NodeId> {
        let kept = self.kept.borrow();
        let inside = kept.alive.iter().filter(|node| self.circle.binary_search(node).is_ok());
        let partners: Vec<NodeId> = inside.copied().collect();
        let waits_for_kept = kept.is_partial && kept.alive.is_empty();
        if partners.is_empty() && !waits_for_kept { self.circle.clone() } else { partners }
    }

    /// The member to exchange with next: at random one that was heard of lately, and every
    /// [`SILENT_TURN`] turns a silent one, in turn.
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

    /// Publishes what is known now.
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
