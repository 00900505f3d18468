//! The task that delivers this node's events to notification targets, in coordination with the
//! other members. The logic is in `peerage_model::notify`.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::effects::Use;
use peerage_base::repeats::Lines;
use peerage_cluster::wire::StreamKind;
use peerage_crdt::{Path, Replica};
use peerage_mesh::Message;
use peerage_model::notify::{
    Dispatch, EventId, Letter, Notification, Outbox, Step, Witness, is_expected_in_maintenance,
    ranked,
};
use peerage_model::settings::is_for;
use peerage_node::feed::{Happening, Next, Numbered};
use peerage_node::node::Node;
use peerage_types::allowance::{Allowance, Bucket};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::notice::{NoticeKind, State};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tracing::warn;

use super::courier::{Courier, Delivery};
use super::due::read;
use super::records::Records;
use super::routes::{Route, Routes, name_of, names};

/// Per-member rate limit for incoming messages, in units of [`PIECE_BYTES`]. The node that observed
/// an event repeats an offer that was dropped.
const PIECES: Allowance = Allowance { per_second: 64.0, burst: 512.0 };
const PIECE_BYTES: usize = 4096;

/// Minimum interval between writes of the queued notifications to disk.
const SAVE_EVERY: Duration = Duration::from_secs(1);

/// Time for which a failure stays visible after the queue has become empty.
const FAILURE_SHOWN_FOR: Duration = Duration::from_secs(300);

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
pub(super) struct Shown {
    pub(super) uses: BTreeMap<Path, Use>,
    pub(super) counts: NotifyCounts,
}

/// The queue and status of one target on this node.
struct Lane {
    outbox: Outbox,
    /// The error of this node's last attempt, unless any node has succeeded since.
    failure: Option<String>,
    /// When that attempt ended.
    tried: Duration,
    /// The queued events that are saved on disk.
    saved: Vec<EventId>,
}

impl Lane {
    /// Returns when the failure expires even without a successful delivery.
    fn failure_ends(&self) -> Option<Duration> {
        (self.failure.is_some() && self.outbox.waiting().is_empty())
            .then(|| self.tried + FAILURE_SHOWN_FOR)
    }
}

/// The state of the task for one cluster.
pub(super) struct Notifier {
    node: Arc<Node>,
    courier: Courier,
    records: Records,
    shown: watch::Sender<Shown>,
    routes: Arc<Routes>,
    lanes: BTreeMap<Path, Lane>,
    /// This node's event stream. Subscribed only while there is a matcher.
    events: Option<mpsc::Receiver<Next<Happening>>>,
    witness: Witness,
    deliveries: JoinSet<(Path, Delivery)>,
    allowances: BTreeMap<NodeId, Bucket>,
    next_save: Duration,
    losses: Lines<()>,
}

impl Notifier {
    pub(super) fn new(
        node: Arc<Node>,
        courier: Courier,
        records: Records,
        shown: watch::Sender<Shown>,
    ) -> Self {
        Self {
            node,
            courier,
            records,
            shown,
            routes: Arc::default(),
            lanes: BTreeMap::new(),
            events: None,
            witness: Witness::default(),
            deliveries: JoinSet::new(),
            allowances: BTreeMap::new(),
            next_save: Duration::ZERO,
            losses: Lines::default(),
        }
    }

    /// Runs until the replica stops. Starts with the events after `from`, or with all events since
    /// the agent started. `changed` signals that the routes may have changed.
    pub(super) async fn run(
        mut self,
        from: Option<String>,
        changed: &Notify,
        inbox: &mut mpsc::Receiver<Message>,
    ) -> Option<()> {
        self.renew(from).await?;
        loop {
            self.step();
            let saves = self.save().await;
            self.show();
            let offers = self
                .lanes
                .values()
                .filter_map(|lane| lane.outbox.deadline().or(lane.failure_ends()));
            let wait = offers.chain(saves).min().map(|at| at.saturating_sub(self.node.now().mono));
            tokio::select! {
                () = changed.notified() => self.renew(Some(self.node.happenings().latest())).await?,
                Some(message) = inbox.recv() => self.hear(&message),
                Some(Ok((target, delivery))) = self.deliveries.join_next() => self.settle(&target, delivery),
                () = sleep(wait.unwrap_or_default()), if wait.is_some() => {}
                next = next(&mut self.events) => match next? {
                    Next::Thing(event) => self.see(event).await,
                    Next::Gap(gap) => self.lose(gap.missed.unwrap_or_default()),
                },
            }
        }
    }

    /// Reloads the routes, and restores the saved queue of each new target.
    async fn renew(&mut self, from: Option<String>) -> Option<()> {
        let membership = &self.courier.membership;
        let roster = membership.roster();
        let routes =
            read(membership, move |replica: &Replica| Routes::read(replica, &roster)).await?;
        self.lanes.retain(|path, _| routes.target(path).is_some());
        for path in routes.0.keys().filter(|path| routes.target(path).is_some()) {
            if self.lanes.contains_key(path) {
                continue;
            }
            let kept: Option<(DataCenterId, Vec<Notification>)> = self.records.of(path).await;
            let kept = kept.filter(|(datacenter, _)| *datacenter == membership.datacenter);
            let mut outbox = Outbox::new(membership.me);
            for notification in kept.into_iter().flat_map(|(_, waiting)| waiting) {
                outbox.keep(notification, self.node.now());
            }
            self.lanes.insert(
                path.clone(),
                Lane { saved: waiting(&outbox), outbox, failure: None, tried: Duration::ZERO },
            );
        }
        self.records.retain(self.lanes.keys()).await;
        if routes.matchers().next().is_none() {
            self.events = None;
        } else if self.events.is_none() {
            self.events = Some(self.node.happenings().follow(from.as_deref(), true).ok()?.next);
        }
        self.routes = Arc::new(routes);
        Some(())
    }

    async fn see(&mut self, Numbered { thing: event, at_ms, .. }: Numbered<Happening>) {
        let Happening { kind, node, message, data } = &event;
        let membership = &self.courier.membership;
        let about = node.as_deref().and_then(|name| Some(membership.roster().holder_of(name)?.id));
        if about.is_some_and(|node| membership.marks().maintenance(&node).is_some())
            && is_expected_in_maintenance(kind, data)
        {
            return;
        }
        let Some(seen) = self.witness.see(kind, node.as_deref(), message, data, at_ms) else {
            return;
        };
        if let ("alive", Some(Ok(back))) = (*kind, data["id"].as_str().map(str::parse)) {
            // The member is catching up, and would otherwise send duplicates of what happened while
            // it was offline.
            for (target, lane) in &self.lanes {
                self.tell_sent([back], target, lane.outbox.sent_here());
            }
        }
        // The patterns come from the settings, so matching may be slow.
        let (routes, one) = (self.routes.clone(), seen.clone());
        let targets = spawn_blocking(move || routes.of(&one)).await.unwrap_or_default();
        for (target, lane) in &mut self.lanes {
            // Do not notify a target of its own failure from every node that tried it.
            let is_own = *kind == NoticeKind::Notify.word()
                && (lane.failure.is_some() || data["notice"] != "begins");
            // If the member restarted, it really was down, so the notification is not withdrawn.
            let is_withdrawn = data["restarted"] != true && lane.outbox.withdraw(&seen);
            if !is_withdrawn && targets.contains(target) && !is_own {
                lane.outbox.keep(seen.clone(), self.node.now());
            }
        }
    }

    fn hear(&mut self, Message { from, bytes }: &Message) {
        let (now, roster) = (self.node.now(), self.courier.membership.roster());
        if self.lanes.is_empty() || !roster.is_current(from) {
            return;
        }
        let allowance = self.allowances.entry(*from).or_insert(Bucket::full(PIECES, now.mono));
        allowance.refill(PIECES, now.mono);
        if !allowance.take() {
            return;
        }
        allowance.owe(bytes.len() / PIECE_BYTES);
        let Ok(Dispatch { target, offered, sent }) = Dispatch::decode(bytes) else { return };
        let Some((target, lane)) = self.lanes.iter_mut().find(|(path, _)| name_of(path) == target)
        else {
            return;
        };
        if !sent.is_empty() {
            lane.outbox.hear(&sent, now);
            lane.failure = None;
        }
        let sends = |fields| is_for(fields, &roster, &self.node.id());
        if !offered.is_empty() && self.routes.target(target).is_some_and(sends) {
            let (known, target) = (lane.outbox.take(*from, offered, now), target.clone());
            self.tell_sent([*from], &target, known);
        }
    }

    /// Sends the offers and deliveries that are due for each target.
    fn step(&mut self) {
        let (now, membership) = (self.node.now(), &self.courier.membership);
        let (roster, mut given_up) = (membership.roster(), 0);
        let is_alone = || membership.members.alive().is_empty() && roster.count() > 2;
        for (target, lane) in &mut self.lanes {
            let Some(fields) = self.routes.target(target) else { continue };
            let senders = || {
                let living = membership.members.alive().into_iter().chain([membership.me]);
                ranked(name_of(target), living.filter(|node| is_for(fields, &roster, node)))
            };
            if lane.outbox.deadline().is_some_and(|at| at <= now.mono) && is_alone() {
                lane.outbox.doubt();
            }
            while let Some(step) = lane.outbox.step(now, senders) {
                match step {
                    Step::Offer(sender, offered) => {
                        let offer =
                            Dispatch { target: name_of(target).into(), offered, sent: Vec::new() };
                        membership.mesh.send_message(
                            sender,
                            StreamKind::Notify,
                            offer.encode().into(),
                        );
                    }
                    Step::Send(batch) => {
                        let letter = |(witness, notification)| Letter {
                            datacenter: roster.datacenter_name.clone(),
                            witness: roster.name_of(&witness),
                            notification,
                        };
                        let letters: Vec<_> = batch.into_iter().map(letter).collect();
                        let (courier, to) = (self.courier.clone(), target.clone());
                        self.deliveries.spawn(async move {
                            (to.clone(), courier.deliver(&to, &letters).await)
                        });
                    }
                }
            }
            if lane.failure_ends().is_some_and(|at| at <= now.mono) {
                lane.failure = None;
            }
            given_up += lane.outbox.take_given_up();
        }
        self.lose(given_up);
    }

    fn settle(&mut self, target: &Path, Delivery { sent, failure }: Delivery) {
        let Some(lane) = self.lanes.get_mut(target) else { return };
        lane.outbox.tried(&sent, self.node.now());
        if let Some(why) = failure.as_ref().filter(|_| lane.failure != failure) {
            warn!("{target}: {why}");
        }
        (lane.failure, lane.tried) = (failure, self.node.now().mono);
        self.shown.send_modify(|shown| shown.counts.sent += sent.len() as u64);
        self.tell_sent(self.courier.membership.members.reached(), target, sent);
    }

    fn tell_sent(
        &self,
        members: impl IntoIterator<Item = NodeId>,
        target: &Path,
        sent: Vec<EventId>,
    ) {
        if !sent.is_empty() {
            let told = Dispatch { target: name_of(target).into(), offered: Vec::new(), sent };
            let told = bytes::Bytes::from(told.encode());
            for member in members {
                self.node.mesh().send_message(member, StreamKind::Notify, told.clone());
            }
        }
    }

    fn lose(&self, count: u64) {
        if count > 0 {
            self.shown.send_modify(|shown| shown.counts.given_up += count);
            if let Some(repeated) = self.losses.come(()) {
                warn!("notifications were dropped because there were too many or they were too \
                     old{repeated}");
            }
        }
    }

    /// Saves the queued notifications to disk. If it is too early for that, returns when to call
    /// again.
    async fn save(&mut self) -> Option<Duration> {
        let (now, due) = (self.node.now().mono, self.next_save);
        for (target, lane) in &mut self.lanes {
            let waiting = waiting(&lane.outbox);
            if waiting == lane.saved {
                continue;
            }
            if now < due {
                return Some(due);
            }
            self.records
                .keep(target, &(self.courier.membership.datacenter, lane.outbox.waiting()))
                .await;
            (lane.saved, self.next_save) = (waiting, now + SAVE_EVERY);
        }
        None
    }

    /// Publishes the status of each target and matcher to the API and to the other members.
    fn show(&self) {
        let (mut uses, mut failing, mut all) = (BTreeMap::new(), None, 0);
        for (path, (stamp, route)) in &self.routes.0 {
            let lane = self.lanes.get(path);
            let waiting = lane.map_or(0, |lane| lane.outbox.waiting().len());
            let failure = match route {
                Route::Refused(why) => Some(why.clone()),
                Route::Withheld(_, error) => Some(error.to_string()),
                _ => lane.and_then(|lane| lane.failure.clone()),
            };
            failing = failing.or(failure.as_ref().map(|_| path));
            let is_unused = lane.is_some() && !self.routes.matchers().any(|one| names(one, path));
            let why = failure
                .or_else(|| {
                    (waiting > 0).then(|| format!("notifications wait to be sent: {waiting}"))
                })
                .or_else(|| is_unused.then(|| "no matcher names this target".to_owned()));
            let stamp = stamp.filter(|_| why.is_none()).map(|stamp| stamp.to_string());
            uses.insert(
                path.clone(),
                Use { by: path.to_string(), at: "notifications".into(), stamp, why },
            );
            all += waiting;
        }
        self.shown.send_modify(|shown| (shown.uses, shown.counts.waiting) = (uses, all));
        let state = failing.map(|path| {
            let hint = format!("`peerage settings status {path}` shows why");
            State::new(format!("notifications do not get through: {path} failed"), hint)
        });
        self.node.notices().set(NoticeKind::Notify, state);
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.shown.send_modify(|shown| (shown.uses, shown.counts.waiting) = Default::default());
    }
}

fn waiting(outbox: &Outbox) -> Vec<EventId> {
    outbox.waiting().iter().map(|one| one.id).collect()
}

async fn next<T>(events: &mut Option<mpsc::Receiver<T>>) -> Option<T> {
    match events {
        Some(events) => events.recv().await,
        None => pending().await,
    }
}
