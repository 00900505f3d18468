//! The task that runs the failure detector. It feeds the sans-IO core with datagrams, the roster
//! and the time, and executes its outputs.
//!
//! It talks to the mesh through [`Datagrams`] and a bounded queue. A full queue drops datagrams,
//! which the detector tolerates like any packet loss.

use std::collections::{BTreeMap, BTreeSet};
use std::future;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use peerage_base::task::spawn;
use peerage_host::clock::Clock;
use peerage_swim::liveness::{Evidence, Liveness, LivenessEvent, MemberStatus, Outputs};
use peerage_swim::overlay::ActiveView;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::Instant;

/// Capacity of the datagram queue.
pub const INBOX_LEN: usize = 1_024;

/// Capacity of the command queue.
const COMMANDS_LEN: usize = 64;

/// Capacity of the event channel. All slots are allocated up front, so each holds only an `Arc`.
const EVENTS_LEN: usize = 1_024;

/// Maximum number of datagrams handled before timers are checked again.
const BATCH_MAX: usize = 64;

/// Minimum interval for republishing the statuses if only last-seen times have changed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// The status of every other member, by id.
pub type MemberStatuses = Arc<BTreeMap<NodeId, MemberStatus>>;

/// Sends datagrams to peers without blocking. A datagram that cannot be sent immediately is
/// dropped.
pub trait Datagrams: Send + 'static {
    /// Sends a datagram to `node`.
    fn send_datagram(&self, node: NodeId, datagram: Bytes);

    /// Sends a heartbeat, for which the caller checks the ACK itself.
    fn send_heartbeat(&self, node: NodeId, datagram: Bytes) {
        self.send_datagram(node, datagram);
    }

    /// Returns the number of ACKs from `node` and its round-trip time, or `None` without a
    /// connection.
    fn confirmations(&self, _node: NodeId) -> Option<(u64, Duration)> {
        None
    }
}

impl<F: Fn(NodeId, Bytes) + Send + 'static> Datagrams for F {
    fn send_datagram(&self, node: NodeId, datagram: Bytes) {
        self(node, datagram);
    }
}

/// A datagram from an authenticated peer.
#[derive(Debug, Clone)]
pub struct ReceivedDatagram {
    /// The peer.
    pub from: NodeId,
    /// The payload.
    pub bytes: Bytes,
}

enum LivenessCommand {
    Connected(NodeId),
    Evidence(NodeId, Evidence),
    Left(NodeId),
    Leave(oneshot::Sender<()>),
}

/// A handle to the task. The task ends when all handles are dropped, or after the leave message.
#[derive(Debug, Clone)]
pub struct LivenessHandle {
    commands: mpsc::Sender<LivenessCommand>,
    statuses: watch::Receiver<MemberStatuses>,
    health: watch::Receiver<u32>,
    events: broadcast::Sender<Arc<LivenessEvent>>,
    short_digest: Arc<AtomicU32>,
    digest_mismatch: watch::Receiver<Option<NodeId>>,
}

impl LivenessHandle {
    /// Starts the failure detector task. It publishes the members to stay connected with to
    /// `active_view`. The times in [`MemberStatus`] are from `clock`. `inbox` should have a
    /// capacity of [`INBOX_LEN`].
    pub fn spawn(
        key: Keypair,
        core: Liveness,
        active_view: watch::Sender<ActiveView>,
        clock: Clock,
        members: watch::Receiver<BTreeSet<NodeId>>,
        inbox: mpsc::Receiver<ReceivedDatagram>,
        datagrams: impl Datagrams,
    ) -> Self {
        let (commands, command_rx) = mpsc::channel(COMMANDS_LEN);
        let (statuses_tx, statuses) = watch::channel(MemberStatuses::default());
        let (health_tx, health) = watch::channel(1);
        let (events, _) = broadcast::channel(EVENTS_LEN);
        let short_digest = Arc::<AtomicU32>::default();
        let (digest_mismatch_tx, digest_mismatch) = watch::channel(None);
        let task = LivenessTask {
            core,
            active_view,
            short_digest: short_digest.clone(),
            digest_mismatch: digest_mismatch_tx,
            heartbeat: None,
            key,
            clock,
            datagrams,
            statuses: statuses_tx,
            health: health_tx,
            events: events.clone(),
            published_at: clock.zero(),
            has_unpublished_updates: false,
            pending_events: Vec::new(),
        };
        spawn(task.run(members, inbox, command_rx));
        Self { commands, statuses, health, events, short_digest, digest_mismatch }
    }

    /// Sets the short replica digest that heartbeats carry.
    pub fn set_short_digest(&self, short_digest: u32) {
        self.short_digest.store(short_digest, Ordering::Relaxed);
    }

    /// Returns a watch channel of the last member whose heartbeat carried a different digest.
    pub fn digest_mismatches(&self) -> watch::Receiver<Option<NodeId>> {
        self.digest_mismatch.clone()
    }

    /// Returns a watch channel of the members' statuses.
    pub fn statuses(&self) -> watch::Receiver<MemberStatuses> {
        self.statuses.clone()
    }

    /// Returns a watch channel of this host's overload factor, from 1 (not overloaded) to 9.
    /// Timeouts are multiplied by it.
    pub fn local_health_multiplier(&self) -> watch::Receiver<u32> {
        self.health.clone()
    }

    /// Subscribes to liveness changes. A subscriber that lags by more than 1,024 events misses
    /// some.
    pub fn events(&self) -> broadcast::Receiver<Arc<LivenessEvent>> {
        self.events.subscribe()
    }

    /// Reports a new connection to `node`.
    pub fn on_connected(&self, node: NodeId) {
        self.send_hint(LivenessCommand::Connected(node));
    }

    /// Reports a hint that `node` is down, which triggers an immediate probe.
    pub fn report_evidence(&self, node: NodeId, evidence: Evidence) {
        self.send_hint(LivenessCommand::Evidence(node, evidence));
    }

    /// Reports that `node` closed its connection because it is shutting down or leaving.
    pub fn on_peer_left(&self, node: NodeId) {
        self.send_hint(LivenessCommand::Left(node));
    }

    /// Sends a leave message to all members and ends the task. Returns once the datagrams have been
    /// passed to the mesh.
    pub async fn leave(&self) {
        let (done, finished) = oneshot::channel();
        if self.commands.send(LivenessCommand::Leave(done)).await.is_ok() {
            // An error means that the task has already ended.
            let _ = finished.await;
        }
    }

    /// Sends a command, or drops it if the queue is full. These commands are only hints that speed
    /// up detection.
    fn send_hint(&self, command: LivenessCommand) {
        let _ = self.commands.try_send(command);
    }
}

struct LivenessTask<D> {
    core: Liveness,
    active_view: watch::Sender<ActiveView>,
    short_digest: Arc<AtomicU32>,
    digest_mismatch: watch::Sender<Option<NodeId>>,
    /// The recipient of the last heartbeat, and the number of ACKs received from it before that
    /// heartbeat was sent.
    heartbeat: Option<(NodeId, u64)>,
    key: Keypair,
    clock: Clock,
    datagrams: D,
    statuses: watch::Sender<MemberStatuses>,
    health: watch::Sender<u32>,
    events: broadcast::Sender<Arc<LivenessEvent>>,
    published_at: Instant,
    /// Whether a datagram has been received since the statuses were last published.
    has_unpublished_updates: bool,
    /// The events that occurred since the statuses were last published. They are sent after the
    /// next publication.
    pending_events: Vec<LivenessEvent>,
}

impl<D: Datagrams> LivenessTask<D> {
    async fn run(
        mut self,
        mut members: watch::Receiver<BTreeSet<NodeId>>,
        mut inbox: mpsc::Receiver<ReceivedDatagram>,
        mut commands: mpsc::Receiver<LivenessCommand>,
    ) {
        self.set_members(&members.borrow_and_update().clone());
        let mut batch = Vec::with_capacity(BATCH_MAX);
        loop {
            let deadline = self.core.next_deadline().map(|deadline| self.clock.zero() + deadline);
            // Datagrams are handled before timers. After this host stalls, responses are waiting in
            // the inbox, and their senders would otherwise be suspected wrongly.
            tokio::select! {
                biased;
                command = commands.recv() => {
                    let Some(command) = command else { return };
                    if self.handle_command(command).is_break() {
                        return;
                    }
                }
                Ok(()) = members.changed() => {
                    self.set_members(&members.borrow_and_update().clone());
                }
                count = inbox.recv_many(&mut batch, BATCH_MAX) => {
                    if count == 0 {
                        return;
                    }
                    self.handle_datagrams(&mut batch);
                    // A flood of datagrams must not starve the timers.
                    if count == BATCH_MAX {
                        self.handle_timeout_if_due();
                    }
                }
                () = sleep_until_or_forever(deadline) => self.handle_timeout_if_due(),
            }
            self.publish_changes();
        }
    }

    /// Executes a command. Breaks if the task is to end.
    fn handle_command(&mut self, command: LivenessCommand) -> ControlFlow<()> {
        let now = self.clock.now();
        let outputs = match command {
            LivenessCommand::Connected(node) => match self.datagrams.confirmations(node) {
                Some((_, rtt)) => self.core.on_connected(now, node, rtt),
                None => return ControlFlow::Continue(()),
            },
            LivenessCommand::Evidence(node, evidence) => self.core.on_evidence(now, node, evidence),
            LivenessCommand::Left(node) => self.core.on_peer_left(now, node),
            LivenessCommand::Leave(done) => {
                let outputs = self.core.leave(now, &self.key);
                self.apply_outputs(outputs);
                let _ = done.send(());
                return ControlFlow::Break(());
            }
        };
        self.apply_outputs(outputs);
        ControlFlow::Continue(())
    }

    fn handle_datagrams(&mut self, batch: &mut Vec<ReceivedDatagram>) {
        self.core.set_replica_hash(self.short_digest.load(Ordering::Relaxed));
        for ReceivedDatagram { from, bytes } in batch.drain(..) {
            match self.core.on_datagram(self.clock.now(), from, &bytes) {
                Ok(outputs) => self.apply_outputs(outputs),
                Err(refused) => tracing::debug!(%from, %refused, "a liveness datagram was refused"),
            }
        }
        self.has_unpublished_updates = true;
    }

    /// Publishes whatever the last input has changed.
    fn publish_changes(&mut self) {
        let health = self.core.local_health_multiplier();
        self.health.send_if_modified(|known| std::mem::replace(known, health) != health);
        if *self.active_view.borrow() != *self.core.active_view() {
            self.active_view.send_replace(self.core.active_view().clone());
        }
        // The statuses are published at most once per batch, because that copies a map as large as
        // the roster.
        let is_refresh_due =
            self.has_unpublished_updates && self.published_at.elapsed() >= REFRESH_INTERVAL;
        if !self.pending_events.is_empty() || is_refresh_due {
            self.publish_statuses();
        }
    }

    fn handle_timeout_if_due(&mut self) {
        let now = self.clock.now();
        if self.core.next_deadline().is_none_or(|deadline| deadline > now.mono) {
            return;
        }
        // Any QUIC ACK since the last heartbeat was sent counts as the response to it.
        if let Some((node, acks_before)) = self.heartbeat.take()
            && let Some((acks, rtt)) = self.datagrams.confirmations(node)
        {
            if acks == acks_before {
                // No ACK yet: check again at the next timeout.
                self.heartbeat = Some((node, acks_before));
            } else {
                let outputs = self.core.on_heartbeat_acked(now, node, rtt);
                self.apply_outputs(outputs);
            }
        }
        self.core.set_replica_hash(self.short_digest.load(Ordering::Relaxed));
        let outputs = self.core.on_timeout(now);
        self.apply_outputs(outputs);
    }

    fn set_members(&mut self, members: &BTreeSet<NodeId>) {
        let outputs = self.core.set_members(self.clock.now(), members.iter().copied().collect());
        self.apply_outputs(outputs);
        self.active_view.send_replace(self.core.active_view().clone());
        self.publish_statuses();
    }

    fn apply_outputs(&mut self, outputs: Outputs) {
        for (node, datagram) in outputs.send {
            self.datagrams.send_datagram(node, datagram.into());
        }
        if let Some((node, heartbeat)) = outputs.beat {
            self.heartbeat = self.datagrams.confirmations(node).map(|(count, _)| (node, count));
            self.datagrams.send_heartbeat(node, heartbeat.into());
        }
        if outputs.differs.is_some() {
            self.digest_mismatch.send_replace(outputs.differs);
        }
        self.pending_events.extend(outputs.notify);
    }

    fn publish_statuses(&mut self) {
        self.statuses.send_replace(Arc::new(self.core.statuses().collect()));
        self.published_at = Instant::now();
        self.has_unpublished_updates = false;
        for event in self.pending_events.drain(..) {
            // Sending fails only if there are no subscribers, which is fine.
            let _ = self.events.send(Arc::new(event));
        }
    }
}

async fn sleep_until_or_forever(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use peerage_swim::liveness::{State, StateReason};
    use peerage_swim::overlay::ACTIVE_VIEW_MAX;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    type Inboxes = Arc<Mutex<BTreeMap<NodeId, mpsc::Sender<ReceivedDatagram>>>>;

    struct Node {
        id: NodeId,
        handle: LivenessHandle,
        _members: watch::Sender<BTreeSet<NodeId>>,
    }

    fn test_keypair(node: u8) -> Keypair {
        Keypair::from_seed([node; 32])
    }

    fn test_node_id(node: u8) -> NodeId {
        test_keypair(node).node_id()
    }

    fn start_node(node: u8, boot: u64, node_count: u8, inboxes: &Inboxes) -> Node {
        let id_of_me = test_node_id(node);
        let (inbox_tx, inbox) = mpsc::channel(INBOX_LEN);
        inboxes.lock().unwrap().insert(id_of_me, inbox_tx);
        let (members_tx, members) = watch::channel((0..node_count).map(test_node_id).collect());
        let inboxes = inboxes.clone();
        let send = move |to: NodeId, bytes: Bytes| {
            if let Some(inbox) = inboxes.lock().unwrap().get(&to) {
                let _ = inbox.try_send(ReceivedDatagram { from: id_of_me, bytes });
            }
        };
        let rng = StdRng::seed_from_u64(u64::from(node));
        let core = Liveness::new(id_of_me, boot, ACTIVE_VIEW_MAX, rng);
        let active_view = watch::Sender::default();
        let handle = LivenessHandle::spawn(
            test_keypair(node),
            core,
            active_view,
            Clock::start(),
            members,
            inbox,
            send,
        );
        Node { id: id_of_me, handle, _members: members_tx }
    }

    fn start_nodes(node_count: u8) -> (Vec<Node>, Inboxes) {
        let inboxes = Inboxes::default();
        ((0..node_count).map(|node| start_node(node, 1, node_count, &inboxes)).collect(), inboxes)
    }

    /// Waits until `node` sees the member `about` in `state`. Panics after `time_limit`.
    async fn wait_for_state(
        node: &Node,
        about: NodeId,
        state: State,
        time_limit: Duration,
    ) -> MemberStatus {
        let mut statuses = node.handle.statuses();
        let seen = statuses.wait_for(|s| s.get(&about).is_some_and(|s| s.state == state));
        let seen = tokio::time::timeout(time_limit, seen).await.expect("in time").expect("it runs");
        seen[&about].clone()
    }

    async fn wait_all_alive(nodes: &[Node]) {
        for node in nodes {
            for other in nodes.iter().filter(|other| other.id != node.id) {
                wait_for_state(node, other.id, State::Alive, Duration::from_secs(3)).await;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn leave_is_seen_by_all_immediately() {
        let (nodes, inboxes) = start_nodes(5);
        wait_all_alive(&nodes).await;
        let mut events = nodes[1].handle.events();
        nodes[0].handle.leave().await;
        inboxes.lock().unwrap().remove(&nodes[0].id);
        for node in &nodes[1..] {
            let status =
                wait_for_state(node, test_node_id(0), State::Left, Duration::from_millis(200))
                    .await;
            assert_eq!(status.why, StateReason::Goodbye);
        }
        let event = events.recv().await.unwrap();
        assert_eq!((event.node, event.to), (test_node_id(0), State::Left));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_node_is_down_until_it_restarts() {
        let (mut nodes, inboxes) = start_nodes(5);
        wait_all_alive(&nodes).await;
        inboxes.lock().unwrap().remove(&test_node_id(0));
        drop(nodes.remove(0));
        for node in &nodes {
            wait_for_state(node, test_node_id(0), State::Down, Duration::from_secs(4)).await;
        }
        nodes.push(start_node(0, 2, 5, &inboxes));
        for node in &nodes[..4] {
            let status =
                wait_for_state(node, test_node_id(0), State::Alive, Duration::from_secs(4)).await;
            assert_eq!(status.boot, Some(2));
        }
    }

    /// The limit on accepted restart counters (`boot`) must grow over time. If a member forges the
    /// largest accepted value for a node, that node has to exceed it on its next start.
    #[tokio::test(start_paused = true)]
    async fn restart_counter_above_the_initial_limit_is_accepted() {
        let inboxes = Inboxes::default();
        wait_all_alive(&[start_node(0, (1 << 40) + 1, 2, &inboxes), start_node(1, 1, 2, &inboxes)])
            .await;
    }

    #[tokio::test(start_paused = true)]
    async fn removed_member_has_no_status() {
        let (nodes, _inboxes) = start_nodes(3);
        wait_all_alive(&nodes).await;
        nodes[0]._members.send_replace([test_node_id(0), test_node_id(1)].into());
        let mut statuses = nodes[0].handle.statuses();
        let vanished = statuses.wait_for(|statuses| !statuses.contains_key(&test_node_id(2)));
        tokio::time::timeout(Duration::from_secs(1), vanished).await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(!statuses.borrow().contains_key(&test_node_id(2)));
    }
}
