//! Gossips node metadata: each node's signed record about itself.
//!
//! [`NodeMetaTable`] decides what to send and accept, and [`peer_subset`] decides with whom and how
//! often. Failure detection is independent of this.
//!
//! After an urgent update a node starts a few exchanges in quick succession, then one every 30
//! seconds (as in Trickle, RFC 6206). Load and memory usage travel with these exchanges, when they
//! have changed by more than a deadband.

pub mod host;
pub mod peer_subset;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerage_base::task::spawn;
use peerage_monitor_proto::node_meta::{
    InvalidMessage, MetaExchangeOutcome, NodeMeta, NodeMetaTable, RETENTION,
};
use peerage_monitor_proto::resources::deadband::{has_load_changed, has_memory_changed};
use peerage_swim::overlay::ActiveView;
use peerage_types::codec::DecodeError;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::notice::ActiveNotices;
use peerage_types::token_bucket::{RateLimit, TokenBucket};
use rand::seq::IndexedRandom;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::join_debounce::JoinDebounce;

/// Capacity of the task's inbox.
pub const INBOX_LEN: usize = 128;

/// Number of fast exchanges after an urgent update. The last one is with the ring successor, so
/// that the update reaches every node.
const FAST_ROUNDS: u32 = 5;

/// Interval between exchanges without urgent updates.
const QUIET_PAUSE: Duration = Duration::from_secs(30);

/// Minimum interval between a node's memory updates. It is multiplied by the number of
/// nodes that gossip with each other, so each node receives about one update per this interval,
/// regardless of cluster size.
const MEMORY_PER_MEMBER: Duration = Duration::from_secs(2);

/// Minimum interval between a node's load updates, multiplied like [`MEMORY_PER_MEMBER`]. It is
/// longer, because the load of a busy host changes all the time and decides no placement.
const LOAD_PER_MEMBER: Duration = Duration::from_secs(10);

/// Minimum interval between a node's urgent updates, multiplied by the number of nodes it gossips
/// with. It applies only in clusters too large for a full mesh. The limit is needed because every
/// settings write changes every node's record, and every node verifies every record.
const URGENT_PER_MEMBER: Duration = Duration::from_millis(200);

/// Time without contact after which a member counts as silent.
const SILENT_AFTER: Duration = Duration::from_secs(600);

/// One in this many exchanges goes to a member that has not been heard from for [`SILENT_AFTER`].
const SILENT_TURN: u32 = 3;

/// Received updates are batched for this fraction (1/n) of the exchange interval before being
/// published.
const PUBLISHES_PER_INTERVAL: u32 = 4;

/// Interval after which an unchanged record is signed again, to show that it is still current.
const RENEWAL: Duration = Duration::from_secs(240);

/// The same in a full mesh, where a record needs less of its [`RETENTION`] to spread.
const FULL_MESH_RENEWAL: Duration = Duration::from_secs(420);

/// Rate limit for messages from one member. An exchange takes three messages, and members start one
/// every few seconds, each time with a different peer.
const MESSAGE_RATE_LIMIT: RateLimit = RateLimit { per_second: 5.0, burst: 50.0 };

/// Sends messages to peers without blocking. A message that cannot be queued is dropped.
pub trait NodeMetaTransport: Send + Sync + 'static {
    /// Sends a message to `node` if it is connected.
    fn send_message(&self, node: NodeId, message: Bytes);

    /// Returns whether the host has spare time to start a gossip round. Called once per round.
    /// Skipping a round is harmless because a later round carries the same data.
    fn has_time(&self) -> bool {
        true
    }
}

impl<F: Fn(NodeId, Bytes) + Send + Sync + 'static> NodeMetaTransport for F {
    fn send_message(&self, node: NodeId, message: Bytes) {
        self(node, message);
    }
}

/// A message from an authenticated peer.
#[derive(Debug, Clone)]
pub struct ReceivedMessage {
    /// The peer.
    pub from: NodeId,
    /// The payload.
    pub bytes: Bytes,
}

/// A node's metadata with its age.
#[derive(Debug, Clone)]
pub struct NodeMetaEntry {
    /// The metadata.
    pub vitals: Arc<NodeMeta>,
    /// The record's age when it was published here, and the time of publishing.
    age_at_publish: Duration,
    published_at: Instant,
}

impl NodeMetaEntry {
    /// Returns the time since the record was last renewed.
    pub fn age(&self) -> Duration {
        self.age_at_publish + self.published_at.elapsed()
    }
}

/// The known metadata of all other members.
pub type AllNodeMeta = Arc<BTreeMap<NodeId, NodeMetaEntry>>;

/// A handle to the metadata task. The task ends when all handles are dropped.
#[derive(Debug, Clone)]
pub struct NodeMetaHandle {
    own: watch::Sender<NodeMeta>,
    all: watch::Receiver<AllNodeMeta>,
    subset_size: watch::Receiver<usize>,
    /// Keeps the task running: the channel closes when the last handle is dropped. Sending on it
    /// stops the task at once.
    keep_alive: mpsc::Sender<()>,
}

impl NodeMetaHandle {
    /// Starts the task with `own` as this node's initial metadata. It gossips with the members of
    /// the active view. `inbox` should have a capacity of [`INBOX_LEN`].
    pub fn spawn(
        key: Keypair,
        boot: u64,
        datacenter: DataCenterId,
        own: NodeMeta,
        (members, view_rx): (watch::Receiver<BTreeSet<NodeId>>, watch::Receiver<ActiveView>),
        inbox: mpsc::Receiver<ReceivedMessage>,
        messages: impl NodeMetaTransport,
    ) -> Self {
        let me = key.node_id();
        let table = NodeMetaTable::new(key, datacenter, boot, &own);
        let last_signed = own.clone();
        let (own, own_rx) = watch::channel(own);
        let (all_tx, all) = watch::channel(AllNodeMeta::default());
        let (subset_size_tx, subset_size) = watch::channel(0);
        let (keep_alive, handles) = mpsc::channel(1);
        let mut task = NodeMetaTask {
            me,
            table,
            started: Instant::now(),
            transport: messages,
            members,
            own: own_rx,
            rate_limits: BTreeMap::new(),
            subset: Vec::new(),
            all: all_tx,
            subset_size_tx,
            shared_bits: 0,
            rounds: 0,
            last_silent: None,
            active_view: view_rx,
            last_signed,
            signed_at: Instant::now(),
            renewal_share: rand::random(),
            debounce: JoinDebounce::default(),
            fast_rounds_left: 0,
            recent_partners: Vec::new(),
        };
        task.update_members();
        spawn(task.run(inbox, handles));
        Self { own, all, subset_size, keep_alive }
    }

    /// Updates this node's metadata. Nothing is sent if it is unchanged.
    pub fn update(&self, change: impl FnOnce(&mut NodeMeta)) {
        self.own.send_if_modified(|own| {
            let before = own.clone();
            change(own);
            *own != before
        });
    }

    /// Updates the notices in this node's metadata.
    pub(super) fn share_notices(&self, active: &ActiveNotices) {
        let notices = active.to_shared();
        // The topics are sent only if one of them differs from its kind.
        let mut topics = Vec::new();
        if active.active().any(|(topic, _)| topic.as_str() != topic.kind()) {
            topics.extend(active.active().map(|(topic, _)| topic.as_str().to_owned()));
        }
        self.own.send_if_modified(|own| {
            let has_changed = own.notices != notices || own.topics != topics;
            own.notices = notices;
            own.topics = topics;
            has_changed
        });
    }

    /// Returns this node's metadata.
    pub fn own(&self) -> NodeMeta {
        self.own.borrow().clone()
    }

    /// Returns a watch channel of the other members' metadata.
    pub fn all(&self) -> watch::Receiver<AllNodeMeta> {
        self.all.clone()
    }

    /// Returns the number of members with which this node exchanges metadata: all of them, unless
    /// there are more than [`peer_subset::CIRCLE_MAX`].
    pub fn subset_size(&self) -> usize {
        *self.subset_size.borrow()
    }

    /// Returns a watch channel of [`Self::subset_size`].
    pub fn watch_subset_size(&self) -> watch::Receiver<usize> {
        self.subset_size.clone()
    }

    /// Ends the task, even if other handles exist.
    pub async fn stop(&self) {
        // An error means that the task has ended or is already stopping.
        let _ = self.keep_alive.try_send(());
        self.wait_ended().await;
    }

    /// Returns when the task has ended.
    pub(crate) async fn wait_ended(&self) {
        self.own.closed().await;
    }
}

struct NodeMetaTask<M> {
    me: NodeId,
    table: NodeMetaTable,
    started: Instant,
    transport: M,
    members: watch::Receiver<BTreeSet<NodeId>>,
    own: watch::Receiver<NodeMeta>,
    /// Token buckets for the accepted senders: this node's peer subset, and nodes whose subset may
    /// include this node.
    rate_limits: BTreeMap<NodeId, TokenBucket>,
    /// The peer subset: the members with which this node starts exchanges and whose metadata it
    /// stores.
    subset: Vec<NodeId>,
    all: watch::Sender<AllNodeMeta>,
    subset_size_tx: watch::Sender<usize>,
    /// The number of leading bits that all ids in the subset share.
    shared_bits: u32,
    /// The number of exchanges started.
    rounds: u32,
    /// The member contacted last among those not heard from for [`SILENT_AFTER`], which are tried
    /// round-robin.
    last_silent: Option<NodeId>,
    active_view: watch::Receiver<ActiveView>,
    /// This node's last signed metadata, and when it was signed.
    last_signed: NodeMeta,
    signed_at: Instant,
    /// The share of the interval after which the next renewal is due. It is random after an urgent update,
    /// since all nodes often have one together.
    renewal_share: f64,
    debounce: JoinDebounce,
    /// The number of remaining fast exchanges.
    fast_rounds_left: u32,
    /// The partners of the latest exchanges.
    recent_partners: Vec<NodeId>,
}

impl<M: NodeMetaTransport> NodeMetaTask<M> {
    async fn run(
        mut self,
        mut inbox: mpsc::Receiver<ReceivedMessage>,
        mut handles: mpsc::Receiver<()>,
    ) {
        let mut next_exchange = Instant::now();
        // When to publish the received updates, if there are any.
        let mut next_publish = None;
        loop {
            tokio::select! {
                _ = handles.recv() => return,
                Ok(()) = self.members.changed() => self.update_members(),
                Ok(()) = self.active_view.changed() => self.fast_rounds_left = FAST_ROUNDS,
                Ok(()) = self.own.changed() => self.sign_if_urgent(),
                Some(received) = inbox.recv() => {
                    if self.handle_message(received) {
                        if self.table.take_urgent() {
                            self.fast_rounds_left = FAST_ROUNDS;
                        }
                        let delay = self.fast_interval() / PUBLISHES_PER_INTERVAL;
                        next_publish.get_or_insert_with(|| Instant::now() + delay);
                    }
                }
                () = sleep_until(next_publish.unwrap_or(next_exchange)), if next_publish.is_some() => {
                    next_publish = None;
                    self.publish_metadata();
                }
                () = sleep_until(next_exchange) => {
                    next_publish = None;
                    self.publish_metadata();
                    self.start_exchange();
                    next_exchange = Instant::now() + self.pause_after_exchange();
                }
            }

            // Cut a quiet pause short if fast rounds have become due.
            let pause = self.fast_interval();
            if self.fast_rounds_left > 0 && next_exchange > Instant::now() + pause.mul_f64(1.25) {
                next_exchange = Instant::now() + pause.mul_f64(rand::random_range(0.1..0.5));
            }
        }
    }

    fn fast_interval(&self) -> Duration {
        peer_subset::exchange_interval(self.table.entries())
    }

    fn pause_after_exchange(&self) -> Duration {
        let fast = self.fast_interval();
        let pause = if self.fast_rounds_left > 0 { fast } else { QUIET_PAUSE.max(3 * fast) };
        // Add jitter, so that nodes that started together do not send in lockstep.
        pause.mul_f64(rand::random_range(0.75..1.25))
    }

    /// Returns the table's time. It starts at [`RETENTION`], so that a record's age can be
    /// subtracted from it.
    fn now(&self) -> Duration {
        RETENTION + self.started.elapsed()
    }

    /// Recomputes the peer subset from the roster.
    fn update_members(&mut self) {
        let members = self.members.borrow_and_update().clone();
        self.shared_bits = peer_subset::shared_prefix_bits(members.len(), self.shared_bits);
        let subset = peer_subset::subset_of(self.me, &members, self.shared_bits);
        let sender_bits = peer_subset::accepted_sender_bits(self.shared_bits);
        let accepted_senders = peer_subset::subset_of(self.me, &members, sender_bits);
        let now = self.now();
        self.rate_limits.retain(|node, _| accepted_senders.contains(node));
        for node in accepted_senders {
            self.rate_limits
                .entry(node)
                .or_insert_with(|| TokenBucket::full(MESSAGE_RATE_LIMIT, now));
        }
        self.table.set_members(&subset);
        self.debounce.set_members(members.len());
        self.fast_rounds_left = FAST_ROUNDS;
        self.subset_size_tx.send_replace(subset.len());
        self.subset = subset.into_iter().collect();
    }

    /// Handles a message and sends any response. Returns whether it contained updates.
    fn handle_message(&mut self, ReceivedMessage { from, bytes }: ReceivedMessage) -> bool {
        let now = self.now();
        let Some(bucket) = self.rate_limits.get_mut(&from) else { return false };
        bucket.refill(MESSAGE_RATE_LIMIT, now);
        if !bucket.take() {
            return false;
        }
        match self.table.handle_message(now, from, &bytes) {
            Ok(MetaExchangeOutcome { answer, news }) => {
                if let Some(answer) = answer {
                    self.transport.send_message(from, answer.into());
                }
                news
            }
            Err(InvalidMessage::Malformed(newer @ DecodeError::Unknown(_))) => {
                tracing::debug!(%from, %newer, "node metadata of a peer was skipped");
                false
            }
            Err(error) => {
                tracing::warn!(%from, %error, "node metadata of a peer was rejected");
                false
            }
        }
    }

    fn sign_own(&mut self) {
        let own = self.own.borrow();
        self.last_signed = own.clone();
        self.signed_at = Instant::now();
        self.table.set_own_metadata(&own);
    }

    /// Signs an urgent update, subject to the rate limit for large clusters.
    fn sign_if_urgent(&mut self) {
        let gossip_peers =
            if self.active_view.borrow().is_partial { self.table.entries() - 1 } else { 0 };
        if self.signed_at.elapsed() >= URGENT_PER_MEMBER * gossip_peers as u32
            && self.own.borrow().is_urgent_after(&self.last_signed)
        {
            self.sign_own();
            self.fast_rounds_left = FAST_ROUNDS;
            self.renewal_share = rand::random();
        }
    }

    /// Signs the record again if it is due for renewal, or if the load or the memory usage has changed.
    fn sign_if_due(&mut self) {
        let renewal =
            if self.active_view.borrow().is_partial { RENEWAL } else { FULL_MESH_RENEWAL };
        let mut interval = renewal.mul_f64(self.renewal_share);
        let members = self.table.entries() as u32;
        if has_memory_changed(&self.last_signed, &self.own.borrow()) {
            interval = interval.min(MEMORY_PER_MEMBER * members);
        } else if has_load_changed(&self.last_signed, &self.own.borrow()) {
            interval = interval.min(LOAD_PER_MEMBER * members);
        }
        if self.signed_at.elapsed() >= interval {
            self.table.renew();
            self.sign_own();
            self.renewal_share = 1.0;
        }
    }

    fn start_exchange(&mut self) {
        if !self.debounce.try_begin_round() {
            return;
        }
        self.sign_if_urgent();
        self.rounds = self.rounds.wrapping_add(1);
        self.sign_if_due();
        if !self.transport.has_time() {
            return;
        }
        if let Some(node) = self.next_partner() {
            self.transport.send_message(node, self.table.digest_message().into());
            self.recent_partners.insert(0, node);
            self.recent_partners.truncate(FAST_ROUNDS as usize - 1);
        }
        self.fast_rounds_left = self.fast_rounds_left.saturating_sub(1);
    }

    /// Returns the candidates for an exchange: the subset's live members in the active view, or
    /// else the whole subset. There are none while a limited view waits for its first connection.
    fn exchange_candidates(&self) -> Vec<NodeId> {
        let view = self.active_view.borrow();
        let in_subset = view.alive.iter().filter(|node| self.subset.binary_search(node).is_ok());
        let partners: Vec<NodeId> = in_subset.copied().collect();
        let is_smaller_than_subset = (1..self.subset.len()).contains(&view.members.len());
        let is_limited = view.is_partial || is_smaller_than_subset;
        let awaits_connection = is_limited && view.alive.is_empty();
        if partners.is_empty() && !awaits_connection { self.subset.clone() } else { partners }
    }

    /// Picks the peer for the next exchange, normally a random member that was heard from recently.
    /// Every [`SILENT_TURN`] rounds it picks a member that was not.
    fn next_partner(&mut self) -> Option<NodeId> {
        let partners = self.exchange_candidates();
        let successor = self.active_view.borrow().next.filter(|next| partners.contains(next));
        if self.fast_rounds_left == 1 && successor.is_some() {
            return successor;
        }

        let silence_cutoff = self.now().saturating_sub(SILENT_AFTER);
        let (mut fresh, silent): (Vec<NodeId>, Vec<NodeId>) =
            partners.iter().partition(|node| self.table.last_seen(node) > Some(silence_cutoff));
        // Avoid the latest partners, but leave at least one candidate.
        let avoided_count = self.recent_partners.len().min(fresh.len().saturating_sub(1));
        let recent = &self.recent_partners[..avoided_count];
        fresh.retain(|node| !recent.contains(node));
        let is_silent_turn = !silent.is_empty() && self.rounds.is_multiple_of(SILENT_TURN);
        if !fresh.is_empty() && !is_silent_turn {
            return fresh.choose(&mut rand::rng()).copied();
        }

        let next = silent.iter().find(|node| self.last_silent.is_none_or(|last| **node > last));
        self.last_silent = next.or(silent.first()).copied();
        self.last_silent
    }

    /// Expires old records and publishes the rest.
    fn publish_metadata(&mut self) {
        let now = self.now();
        let published_at = Instant::now();
        self.table.evict_stale(now);
        let entries = self.table.all().map(|(node, vitals, heard_at)| {
            let entry = NodeMetaEntry {
                vitals: vitals.clone(),
                age_at_publish: now.saturating_sub(heard_at),
                published_at,
            };
            (node, entry)
        });
        self.all.send_replace(Arc::new(entries.collect()));
    }
}

#[cfg(test)]
mod tests;
