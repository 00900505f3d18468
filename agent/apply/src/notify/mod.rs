//! The task that delivers this node's events to notification targets, in coordination with the
//! other members. The logic is in `peerage_monitor_proto::notify`.

mod deferred_mail;
mod routes;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::settings::apply_status::Use;
use peerage_base::log_throttle::KeyedLogThrottle;
use peerage_base::task::spawn_blocking;
use peerage_cluster::wire::StreamKind;
use peerage_crdt::{Path, Replica};
use peerage_mesh::Message;
use peerage_monitor_proto::notify::{
    Deduplicator, Dispatch, EVENT_KINDS, EventId, Notification, NotificationMessage, Outbox, Pause,
    Step, is_expected_in_maintenance, rank_senders,
};
use peerage_node::feed::{FeedEntry, FeedEvent, FeedMessage};
use peerage_node::node::Node;
use peerage_settings::applies_to_node;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::notice::{NoticeText, NoticeTopic};
use peerage_types::token_bucket::{RateLimit, TokenBucket};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use self::deferred_mail::{Backlog, DeferredMail};
use self::routes::{Route, Routes, routes_to, target_name};
use super::checkpoint::CheckpointStore;
use super::delivery::{DeliveryResult, TargetSender};
use super::queue::query_replica;

/// Per-member rate limit for incoming coordination messages, in units of [`BYTES_PER_TOKEN`].
/// Dropping a message is safe, because a node repeats its request to have a notification sent.
const RATE_LIMIT: RateLimit = RateLimit { per_second: 64.0, burst: 512.0 };
const BYTES_PER_TOKEN: usize = 4096;

/// Minimum interval between writes of the queued notifications to disk.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a target's delivery failure stays visible after its queue has become empty.
const FAILURE_TTL: Duration = Duration::from_secs(300);

/// The number of refusals in a row after which the newest message is tried too, if the oldest is refused
/// again.
const REFUSALS_BEFORE_SKIPPING: u32 = 2;

/// Notification counters of this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NotifyCounts {
    /// Notifications observed on this node that a target has not received yet.
    pub waiting: usize,
    /// Notifications that this node has sent.
    pub sent: u64,
    /// Notifications that this node dropped because there were too many or they were too old.
    pub given_up: u64,
}

/// The status that the task publishes to the API.
#[derive(Debug, Default)]
pub(super) struct NotifierStatus {
    pub(super) uses: BTreeMap<Path, Use>,
    pub(super) counts: NotifyCounts,
}

/// The queue and status of one target on this node.
struct TargetQueue {
    outbox: Outbox,
    /// The error of this node's last delivery attempt, unless any node has succeeded since.
    failure: Option<String>,
    /// When this node's last delivery attempt ended, on the monotonic clock.
    last_attempt: Duration,
    /// The queued events that are saved on disk.
    saved: Vec<EventId>,
    deferred: DeferredMail,
}

/// A finished delivery attempt.
struct Attempt {
    target: Path,
    /// The one recipient, if this was a retry of deferred mail.
    only_to: Option<String>,
    batch: Backlog,
    result: DeliveryResult,
}

impl Attempt {
    async fn run(
        sender: TargetSender,
        target: Path,
        only_to: Option<String>,
        batch: Backlog,
    ) -> Self {
        let result =
            sender.deliver_notifications(&target, &batch.messages, only_to.as_deref()).await;
        Self { target, only_to, batch, result }
    }

    /// Sends the queued notifications to a server that has refused `refusals` attempts in a row.
    async fn run_queue(sender: TargetSender, target: Path, batch: Backlog, refusals: u32) -> Self {
        if refusals < REFUSALS_BEFORE_SKIPPING {
            return Self::run(sender, target, None, batch).await;
        }
        let result = sender.deliver_past_refused(&target, &batch.messages).await;
        Self { target, only_to: None, batch, result }
    }
}

impl TargetQueue {
    /// Returns when the recorded delivery failure expires, which happens only while the queue is
    /// empty.
    fn failure_expiry(&self) -> Option<Duration> {
        (self.failure.is_some() && self.outbox.waiting().is_empty())
            .then(|| self.last_attempt + FAILURE_TTL)
    }
}

/// The state of the task that delivers one cluster's notifications.
pub(super) struct Notifier {
    node: Arc<Node>,
    delivery: TargetSender,
    checkpoints: CheckpointStore,
    status: watch::Sender<NotifierStatus>,
    routes: Arc<Routes>,
    queues: BTreeMap<Path, TargetQueue>,
    /// This node's event stream. Subscribed only while the settings contain a notification matcher.
    events: Option<mpsc::Receiver<FeedMessage<FeedEvent>>>,
    deduplicator: Deduplicator,
    deliveries: JoinSet<Attempt>,
    buckets: BTreeMap<NodeId, TokenBucket>,
    /// The earliest time of the next write to disk, on the monotonic clock.
    next_save: Duration,
    drop_log: KeyedLogThrottle<()>,
}

impl Notifier {
    pub(super) fn new(
        node: Arc<Node>,
        delivery: TargetSender,
        checkpoints: CheckpointStore,
        status: watch::Sender<NotifierStatus>,
    ) -> Self {
        Self {
            node,
            delivery,
            checkpoints,
            status,
            routes: Arc::default(),
            queues: BTreeMap::new(),
            events: None,
            deduplicator: Deduplicator::default(),
            deliveries: JoinSet::new(),
            buckets: BTreeMap::new(),
            next_save: Duration::ZERO,
            drop_log: KeyedLogThrottle::default(),
        }
    }

    /// Delivers notifications until the replica stops. Starts with the events after `from`, or with
    /// all events since the agent started. `changed` signals that the routes must be reloaded.
    pub(super) async fn run(
        mut self,
        from: Option<String>,
        changed: &Notify,
        inbox: &mut mpsc::Receiver<Message>,
    ) -> Option<()> {
        self.reload_routes(from).await?;
        loop {
            self.send_due_notifications();
            let save_at = self.save_queues().await;
            self.publish_status();
            let deadlines = self
                .queues
                .values()
                .flat_map(|queue| {
                    [queue.outbox.deadline().or(queue.failure_expiry()), queue.deferred.deadline()]
                })
                .flatten();
            let wait =
                deadlines.chain(save_at).min().map(|at| at.saturating_sub(self.node.now().mono));
            tokio::select! {
                () = changed.notified() => self.reload_routes(Some(self.node.events().latest())).await?,
                Some(message) = inbox.recv() => self.on_message(&message),
                Some(Ok(attempt)) = self.deliveries.join_next() => self.on_delivery(attempt),
                () = sleep(wait.unwrap_or_default()), if wait.is_some() => {}
                next = recv_or_pend(&mut self.events) => match next? {
                    FeedMessage::Thing(event) => self.on_event(event).await,
                    FeedMessage::Gap(gap) => self.record_dropped(gap.missed.unwrap_or_default()),
                },
            }
        }
    }

    /// Reloads the routes, and restores the saved queue of each new target.
    async fn reload_routes(&mut self, from: Option<String>) -> Option<()> {
        let membership = &self.delivery.membership;
        let roster = membership.roster();
        let routes = query_replica(membership, move |replica: &Replica| {
            Routes::from_replica(replica, &roster)
        })
        .await?;
        self.queues.retain(|path, _| routes.target_fields(path).is_some());
        for path in routes.0.keys().filter(|path| routes.target_fields(path).is_some()) {
            if let Some(queue) = self.queues.get_mut(path) {
                if routes.revision(path) != self.routes.revision(path) {
                    queue.outbox.reset_backoff(self.node.now());
                }
                continue;
            }
            let stored: Option<(DataCenterId, Vec<Notification>)> =
                self.checkpoints.load(path).await;
            let stored = stored.filter(|(datacenter, _)| *datacenter == membership.datacenter);
            let mut outbox = Outbox::new(membership.me);
            for notification in stored.into_iter().flat_map(|(_, waiting)| waiting) {
                outbox.enqueue(notification, self.node.now());
            }
            let queue = TargetQueue {
                saved: queued_ids(&outbox),
                outbox,
                failure: None,
                last_attempt: Duration::ZERO,
                deferred: DeferredMail::default(),
            };
            self.queues.insert(path.clone(), queue);
        }
        self.checkpoints.retain(self.queues.keys()).await;
        if routes.matchers().next().is_none() {
            self.events = None;
        } else if self.events.is_none() {
            let include_future = true;
            self.events =
                Some(self.node.events().follow(from.as_deref(), include_future).ok()?.next);
        }
        self.routes = Arc::new(routes);
        Some(())
    }

    async fn on_event(&mut self, FeedEntry { thing: event, at_ms, .. }: FeedEntry<FeedEvent>) {
        let FeedEvent { kind, node, message, data } = &event;
        debug_assert!(
            EVENT_KINDS.contains(kind) || NoticeTopic::kinds().any(|known| known == *kind),
            "matchers cannot name the kind {kind}"
        );
        let membership = &self.delivery.membership;
        let subject_id =
            node.as_deref().and_then(|name| Some(membership.roster().holder_of(name)?.id));
        if subject_id.is_some_and(|id| membership.labels().maintenance(&id).is_some())
            && is_expected_in_maintenance(kind, data)
        {
            return;
        }
        let Some(notification) =
            self.deduplicator.observe(kind, node.as_deref(), message, data, at_ms)
        else {
            return;
        };
        if *kind == "alive"
            && let Some(Ok(member)) = data["id"].as_str().map(str::parse)
        {
            self.update_returned_member(member);
        }

        // Match on a blocking thread, because the patterns come from the settings and can be slow.
        let routes = self.routes.clone();
        let to_match = notification.clone();
        let targets =
            spawn_blocking(move || routes.targets_for(&to_match)).await.unwrap_or_default();
        for (target, queue) in &mut self.queues {
            // Skip the notice about failed notifications for a target that is itself failing. It
            // would otherwise get one from every node that tried it.
            let is_about_own_failure = *kind == NoticeTopic::Notify.as_str()
                && (queue.failure.is_some() || data["notice"] != "begins");
            // A member that comes back cancels a still queued "down" notification. That does not
            // apply if it restarted, because it then really was down.
            let is_withdrawn = data["restarted"] != true && queue.outbox.withdraw(&notification);
            if !is_withdrawn && targets.contains(target) && !is_about_own_failure {
                queue.outbox.enqueue(notification.clone(), self.node.now());
            }
        }
    }

    /// Informs a member that has come back of the notifications that were already sent. It would
    /// otherwise send them again as it catches up on what it missed.
    fn update_returned_member(&self, member: NodeId) {
        for (target, queue) in &self.queues {
            self.announce_sent([member], target, queue.outbox.sent_here());
            // Likewise, it does not know of a pause that this node requested.
            if let Some(pause) = queue.outbox.remaining_pause(self.node.now())
                && queue.failure.is_some()
            {
                self.node.mesh().send_message(member, StreamKind::Notify, pause.encode().into());
            }
        }
    }

    fn on_message(&mut self, Message { from, bytes }: &Message) {
        let now = self.node.now();
        let roster = self.delivery.membership.roster();
        if self.queues.is_empty() || !roster.is_current(from) {
            return;
        }
        let bucket = self.buckets.entry(*from).or_insert(TokenBucket::full(RATE_LIMIT, now.mono));
        bucket.refill(RATE_LIMIT, now.mono);
        if !bucket.take() {
            return;
        }
        bucket.take_with_debt(bytes.len() / BYTES_PER_TOKEN);

        let Ok(Dispatch { target, offered, sent }) = Dispatch::decode(bytes) else { return };
        let Some((target, queue)) =
            self.queues.iter_mut().find(|(path, _)| target_name(path) == target)
        else {
            return;
        };
        // A pause also decodes as a dispatch, which has supplied its target.
        if let Ok(pause) = Pause::decode(bytes) {
            return queue.outbox.on_pause(*from, pause, now);
        }
        if !sent.is_empty() {
            queue.outbox.on_delivered(&sent, now);
            queue.failure = None;
        }
        if !offered.is_empty()
            && let Some(fields) = self.routes.target_fields(target)
            && applies_to_node(fields, &roster, &self.node.id())
        {
            let already_sent = queue.outbox.accept_offer(*from, offered, now);
            let target = target.clone();
            self.announce_sent([*from], &target, already_sent);
        }
    }

    /// Does the work that is due for each target: delivers notifications, or asks another member to
    /// deliver them.
    fn send_due_notifications(&mut self) {
        let now = self.node.now();
        let membership = &self.delivery.membership;
        let roster = membership.roster();
        let mut given_up = 0;
        for (target, queue) in &mut self.queues {
            let Some(fields) = self.routes.target_fields(target) else { continue };
            let senders = || {
                let alive = membership.members.alive().into_iter().chain([membership.me]);
                rank_senders(
                    target_name(target),
                    alive.filter(|node| applies_to_node(fields, &roster, node)),
                )
            };
            // A node that reaches none of several other members may itself be partitioned.
            if queue.outbox.deadline().is_some_and(|at| at <= now.mono)
                && membership.members.alive().is_empty()
                && roster.count() > 2
            {
                queue.outbox.mark_isolated();
            }
            while let Some(step) = queue.outbox.step(now, senders) {
                match step {
                    Step::Offer(sender, offered) => {
                        let target = target_name(target).into();
                        let offer = Dispatch { target, offered, sent: Vec::new() }.encode();
                        membership.mesh.send_message(sender, StreamKind::Notify, offer.into());
                    }
                    Step::Send(batch) => {
                        let messages =
                            batch.into_iter().map(|(witness, notification)| NotificationMessage {
                                datacenter: roster.datacenter_name.clone(),
                                witness: roster.name_of(&witness),
                                notification,
                            });
                        let batch = Backlog::new(messages.collect());
                        let refusals = queue.outbox.refusals();
                        let attempt = Attempt::run_queue(
                            self.delivery.clone(),
                            target.clone(),
                            batch,
                            refusals,
                        );
                        self.deliveries.spawn(attempt);
                    }
                }
            }

            for (to, backlog) in queue.deferred.take_due(now.mono) {
                let attempt =
                    Attempt::run(self.delivery.clone(), target.clone(), Some(to), backlog);
                self.deliveries.spawn(attempt);
            }
            if queue.failure_expiry().is_some_and(|at| at <= now.mono) {
                queue.failure = None;
            }
            given_up += queue.outbox.take_given_up();
        }
        self.record_dropped(given_up);
    }

    fn on_delivery(&mut self, Attempt { target, only_to, batch, result }: Attempt) {
        let now = self.node.now();
        let failure = result.failure();
        let Some(queue) = self.queues.get_mut(&target) else { return };
        if let Some(why) = &failure
            && queue.failure != failure
        {
            warn!("{target}: {why}");
        }
        queue.failure = failure;
        queue.last_attempt = now.mono;

        let DeliveryResult { sent, rejected, refused_recipients, error } = result;
        if let Some(recipient) = only_to {
            if error.is_some() {
                let dropped = queue.deferred.defer(recipient, batch, now.mono);
                self.record_dropped(dropped as u64);
            }
            return;
        }

        let mut dropped = rejected.len();
        for refused in refused_recipients.into_iter().filter(|refusal| refusal.is_temporary) {
            let backlog = Backlog::new(batch.messages.clone());
            dropped += queue.deferred.defer(refused.address, backlog, now.mono);
        }
        self.status.send_modify(|status| status.counts.sent += sent.len() as u64);
        let finished = [sent, rejected].concat();
        queue.outbox.on_send_result(&finished, now);
        let pause = error.and_then(|error| {
            Pause::after(target_name(&target), error.kind, queue.outbox.refusals())
        });
        if let Some(pause) = &pause {
            queue.outbox.on_pause(self.node.id(), pause.clone(), now);
        }

        // The other members must neither repeat these notifications nor ignore the pause.
        let members = Vec::from_iter(self.delivery.membership.members.reachable_members());
        self.announce_sent(members.iter().copied(), &target, finished);
        if let Some(pause) = pause.map(|pause| bytes::Bytes::from(pause.encode())) {
            for member in members {
                self.node.mesh().send_message(member, StreamKind::Notify, pause.clone());
            }
        }
        self.record_dropped(dropped as u64);
    }

    fn announce_sent(
        &self,
        members: impl IntoIterator<Item = NodeId>,
        target: &Path,
        sent: Vec<EventId>,
    ) {
        if !sent.is_empty() {
            let announcement =
                Dispatch { target: target_name(target).into(), offered: Vec::new(), sent };
            let announcement = bytes::Bytes::from(announcement.encode());
            for member in members {
                self.node.mesh().send_message(member, StreamKind::Notify, announcement.clone());
            }
        }
    }

    fn record_dropped(&self, count: u64) {
        if count > 0 {
            self.status.send_modify(|status| status.counts.given_up += count);
            if let Some(repeated) = self.drop_log.record(()) {
                warn!(
                    "notifications were dropped because they were too many, too old or \
                     rejected{repeated}"
                );
            }
        }
    }

    /// Saves the queued notifications to disk. If it is too early for that, returns when to call
    /// again.
    async fn save_queues(&mut self) -> Option<Duration> {
        let now = self.node.now().mono;
        let due = self.next_save;
        for (target, queue) in &mut self.queues {
            let waiting = queued_ids(&queue.outbox);
            if waiting == queue.saved {
                continue;
            }
            if now < due {
                return Some(due);
            }
            self.checkpoints
                .save(target, &(self.delivery.membership.datacenter, queue.outbox.waiting()))
                .await;
            queue.saved = waiting;
            self.next_save = now + SAVE_INTERVAL;
        }
        None
    }

    /// Publishes the status of each target and matcher to the API and to the other members.
    fn publish_status(&self) {
        let mut uses = BTreeMap::new();
        let mut failing = None;
        let mut total_waiting = 0;
        for (path, (stamp, route)) in &self.routes.0 {
            let queue = self.queues.get(path);
            let waiting = queue.map_or(0, |queue| queue.outbox.waiting().len());
            let failure = match route {
                Route::Refused(why) => Some(why.clone()),
                Route::Withheld(_, error) => Some(error.to_string()),
                _ => queue.and_then(|queue| queue.failure.clone()),
            };
            if failure.is_some() {
                failing.get_or_insert(path);
            }
            let is_unused =
                queue.is_some() && !self.routes.matchers().any(|matcher| routes_to(matcher, path));
            let why = match failure {
                None if waiting > 0 => Some(format!("notifications waiting to be sent: {waiting}")),
                None if is_unused => Some("no matcher uses this target".to_owned()),
                failure => failure,
            };
            let stamp = stamp.filter(|_| why.is_none()).map(|stamp| stamp.to_string());
            uses.insert(
                path.clone(),
                Use { by: path.to_string(), at: "notifications".into(), stamp, why },
            );
            total_waiting += waiting;
        }
        self.status.send_modify(|status| {
            status.uses = uses;
            status.counts.waiting = total_waiting;
        });
        let state = failing.map(|path| {
            let hint = format!("`peerage settings status {path}` shows why");
            NoticeText::new(format!("notifications cannot be delivered: {path} failed"), hint)
        });
        self.node.notices().set(NoticeTopic::Notify, state);
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.status.send_modify(|status| {
            status.uses.clear();
            status.counts.waiting = 0;
        });
    }
}

fn queued_ids(outbox: &Outbox) -> Vec<EventId> {
    outbox.waiting().iter().map(|notification| notification.id).collect()
}

async fn recv_or_pend<T>(events: &mut Option<mpsc::Receiver<T>>) -> Option<T> {
    match events {
        Some(events) => events.recv().await,
        None => pending().await,
    }
}
