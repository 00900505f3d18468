//! Drives the gossip over the mesh: when to publish, and with whom to exchange.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use peerage_cluster::wire::StreamKind;
use peerage_mesh::Message;
use peerage_model::node_meta::is_version_0_1;
use peerage_model::resources::gossip::{RecordTable, exchange_interval, record_interval};
use peerage_model::resources::history::{Range, Series};
use peerage_model::resources::{Figure, Record, node_prefix};
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use rand::seq::IndexedRandom;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::recorder::SAMPLE_INTERVAL;
use super::{Gossip, Gossiped, Measurement, Resources};

/// After a start or a change of the members, up to this many exchanges follow each other quickly
/// while an online member has no record.
const FAST_EXCHANGES: u32 = 8;
const FAST_INTERVAL: Duration = Duration::from_secs(1);

/// Gossip skips records. A later one stands for the minutes since the last, up to this many seconds.
const GAP_S_MAX: u64 = 600;

impl Resources {
    pub(super) async fn run_gossip(self, mut messages: mpsc::Receiver<Message>) {
        let mut memberships = self.0.node.watch_membership();
        loop {
            let membership = memberships.borrow_and_update().clone();
            let gossiping = async {
                if let Some(membership) = membership {
                    self.gossip_in(membership, &mut messages).await;
                }
                pending().await
            };
            tokio::select! {
                () = gossiping => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
            self.state().members.clear();
        }
    }

    async fn gossip_in(&self, membership: Arc<Membership>, messages: &mut mpsc::Receiver<Message>) {
        let (node, cluster) = (self.0.node.clone(), membership.clone());
        let send = Arc::new(move |prefix, bytes: Vec<u8>| {
            if let Some(peer) =
                cluster.roster().current().find(|member| node_prefix(&member.id) == prefix)
            {
                node.mesh().send_message(peer.id, StreamKind::Resources, bytes.into());
            }
        });
        let mut gossip = Gossip::start(membership.me, membership.datacenter, send).await;
        let (mut samples, mut statuses) =
            (self.0.sampled.subscribe(), membership.members.watch_statuses());
        let (mut members, mut fast_left) = (BTreeSet::new(), 0);
        let mut published: Option<Arc<Measurement>> = None;
        let mut next_exchange = Instant::now();
        loop {
            let now = self.0.node.now().mono;
            let current =
                BTreeSet::from_iter(membership.roster().current().map(|member| member.id));
            if current != members {
                members = current;
                gossip.set_members(&members, now).await;
                (fast_left, next_exchange) =
                    (FAST_EXCHANGES, next_exchange.min(Instant::now() + FAST_INTERVAL));
            }

            let interval = record_interval(members.len()) - SAMPLE_INTERVAL / 2;
            let is_due = |sample: &Arc<Measurement>| {
                published.as_ref().is_none_or(|last| sample.at >= last.at + interval)
                    || gossip.table().is_own_outdated()
            };
            if let Some(sample) = self.sampled().filter(is_due) {
                let earlier = published.as_ref().filter(|last| last.at < sample.at);
                let figures = earlier.map_or(sample.figures, |last| sample.figures_since(last));
                let record = Record::new(
                    sample.time_s,
                    sample.boot_s(),
                    figures,
                    &sample.file_systems,
                    &self.storages(),
                );
                gossip.publish(self.0.node.key(), &record).await;
                published = Some(sample);
            }
            self.store_records(gossip.table());
            tokio::select! {
                Some(message) = messages.recv() => self.receive_batch(&mut gossip, message, messages).await,
                Ok(()) = samples.changed() => {}
                Ok(()) = statuses.changed() => {}
                () = sleep_until(next_exchange) => {
                    let alive = membership.members.alive();
                    let lacks_record = alive.iter().any(|node| gossip.table().record_of(node).is_none());
                    let is_fast = fast_left > 0 && (lacks_record || alive.len() < members.len() - 1);
                    fast_left -= u32::from(is_fast);
                    next_exchange = Instant::now() + if is_fast { FAST_INTERVAL } else { exchange_interval(members.len()) };
                    choose_partner(&membership).inspect(|peer| gossip.exchange_with(peer));
                }
            }
        }
    }

    /// Handles a message and those queued behind it. Dropping one is cheap, so a flood from one peer
    /// does not keep the queue full.
    async fn receive_batch(
        &self,
        gossip: &mut Gossip,
        first: Message,
        queue: &mut mpsc::Receiver<Message>,
    ) {
        let queued = queue.len();
        for Message { from, bytes, .. } in
            std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok()).take(queued))
        {
            if let Err(error) = gossip.receive(from, &bytes, self.0.node.now().mono).await {
                debug!(from = %from.short(), "dropped a resource gossip message: {error}");
            }
        }
    }

    /// Decodes the new records, and adds them to the last hour of their nodes.
    fn store_records(&self, table: &RecordTable) {
        let members = &mut self.state().members;
        members.retain(|node, _| table.record_of(node).is_some());
        for (node, signed) in table.records() {
            let new = || Gossiped {
                version: 0,
                record: Arc::default(),
                last_hour: Series::new(Figure::ALL.len(), Range::Hour),
            };
            let known = members.entry(node).or_insert_with(new);
            if known.version == signed.version {
                continue;
            }
            let record = signed.to_record();
            let (before_s, time_s) = (u64::from(known.record.time_s), u64::from(record.time_s));
            let has_kept_running = time_s.abs_diff(before_s) <= GAP_S_MAX
                && record.boot_s.abs_diff(known.record.boot_s) < 10;
            let skipped = (before_s + 60..time_s).step_by(60).take_while(|_| has_kept_running);
            skipped
                .chain([time_s])
                .for_each(|time_s| known.last_hour.add(time_s, record.figures.values()));
            (known.version, known.record) = (signed.version, record.into());
        }
    }
}

/// Chooses among the peers that are connected anyway. Version 0.1 does not take part.
fn choose_partner(membership: &Membership) -> Option<NodeId> {
    let metadata = membership.vitals.all().borrow().clone();
    let mut peers = membership.members.active_view().alive;
    peers.retain(|peer| {
        metadata
            .get(peer)
            .and_then(|it| it.vitals.version.as_ref())
            .is_some_and(|version| !is_version_0_1(Some(version)))
    });
    peers.choose(&mut rand::rng()).copied()
}
