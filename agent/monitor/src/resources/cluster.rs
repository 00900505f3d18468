//! Drives the gossip over the mesh: when to publish, and with whom to exchange.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use peerage_cluster::wire::StreamKind;
use peerage_mesh::Message;
use peerage_monitor_proto::resources::deadband::has_record_changed;
use peerage_monitor_proto::resources::gossip::{RecordTable, record_interval};
use peerage_monitor_proto::resources::history::{Range, Series};
use peerage_monitor_proto::resources::{Figure, Figures, Record, node_prefix};
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use rand::seq::IndexedRandom;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::recorder::SAMPLE_INTERVAL;
use super::schedule::Schedule;
use super::{Gossip, Gossiped, Measurement, Resources};

/// Unchanged figures are rarely sent, so a record stands for the minutes until the next, up to this many seconds.
const GAP_S_MAX: u64 = 600;

/// Two records whose boot times differ by less than this are from the same boot.
const BOOT_TOLERANCE_S: u32 = 10;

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
        let node = self.0.node.clone();
        let cluster = membership.clone();
        let send = Arc::new(move |prefix, bytes: Vec<u8>| {
            if let Some(peer) =
                cluster.roster().current().find(|member| node_prefix(&member.id) == prefix)
            {
                node.mesh().send_message(peer.id, StreamKind::Resources, bytes.into());
            }
        });
        let mut gossip = Gossip::start(membership.me, membership.datacenter, send).await;
        let mut samples = self.0.sampled.subscribe();
        let mut views = membership.replica.views();
        let mut members = BTreeSet::new();
        let mut schedule = Schedule::new();
        let mut published = None;
        views.mark_changed();
        samples.mark_changed();
        loop {
            tokio::select! {
                biased;
                Ok(()) = views.changed() => {
                    let current = BTreeSet::from_iter(membership.roster().current().map(|member| member.id));
                    if current == members {
                        continue;
                    }
                    members = current;
                    gossip.set_members(&members, self.0.node.now().mono).await;
                    schedule.on_members_changed(members.len());
                }
                Ok(()) = samples.changed() => {}
                () = sleep_until(schedule.next_exchange) => {
                    let alive = membership.members.alive();
                    let lacks_record = alive.iter().any(|node| gossip.table().record_of(node).is_none());
                    // `alive` does not include this node.
                    let has_absent_members = alive.len() + 1 < members.len();
                    if schedule.begin_exchange(lacks_record, has_absent_members)
                        && let Some(peer) = choose_partner(&membership)
                    {
                        gossip.exchange_with(&peer);
                    }
                    continue;
                }
                Some(message) = messages.recv() => self.receive_batch(&mut gossip, message, messages).await,
            }
            self.publish_if_due(&mut gossip, &mut schedule, &mut published, members.len()).await;
            if self.store_records(gossip.table()) {
                schedule.on_figures_changed();
            }
        }
    }

    /// Signs the last sample if it differs from the `published` one, or if that is due for renewal.
    async fn publish_if_due(
        &self,
        gossip: &mut Gossip,
        schedule: &mut Schedule,
        published: &mut Option<(Arc<Measurement>, Record)>,
        member_count: usize,
    ) {
        let Some(sample) = self.sampled() else { return };
        let mut has_changed = true;
        if let Some((last, record)) = published
            && !gossip.table().is_own_outdated()
        {
            // The next record goes out with the sample that is nearest to the end of the interval.
            let earliest = last.at + record_interval(member_count) - SAMPLE_INTERVAL / 2;
            if sample.at < earliest {
                return;
            }
            has_changed = has_record_changed(record, &self.record_with(&sample, sample.figures));
        }
        if has_changed || Instant::now() >= schedule.next_renewal {
            let figures = match published {
                Some((last, _)) if may_average(sample.at - last.at, has_changed, member_count) => {
                    sample.figures_since(last)
                }
                _ => sample.figures,
            };
            let record = self.record_with(&sample, figures);
            gossip.publish(self.0.node.key(), &record).await;
            schedule.on_published(has_changed);
            *published = Some((sample, record));
        }
    }

    fn record_with(&self, sample: &Measurement, figures: Figures) -> Record {
        Record::new(sample.time_s, sample.boot_s(), figures, &sample.file_systems, &self.storages())
    }

    /// Handles a message and those queued behind it. Dropping one is cheap, so a flood from one peer
    /// does not keep the queue full.
    async fn receive_batch(
        &self,
        gossip: &mut Gossip,
        first: Message,
        queue: &mut mpsc::Receiver<Message>,
    ) {
        let queued_count = queue.len();
        let queued = std::iter::from_fn(|| queue.try_recv().ok()).take(queued_count);
        for Message { from, bytes, .. } in std::iter::once(first).chain(queued) {
            if let Err(error) = gossip.receive(from, &bytes, self.0.node.now().mono).await {
                debug!(from = %from.short(), "dropped a resource gossip message: {error}");
            }
        }
    }

    /// Decodes the new records, and adds them to the last hour of their nodes. Returns whether the
    /// figures of any node have changed.
    fn store_records(&self, table: &RecordTable) -> bool {
        let mut has_changed = false;
        let members = &mut self.state().members;
        members.retain(|node, _| table.record_of(node).is_some());
        for (node, signed) in table.records() {
            let known = members.entry(node).or_insert_with(|| Gossiped {
                version: 0,
                record: Arc::default(),
                last_hour: Series::new(Figure::ALL.len(), Range::Hour),
            });
            if known.version == signed.version {
                continue;
            }
            let record = signed.to_record();
            let before_s = u64::from(known.record.time_s);
            let time_s = u64::from(record.time_s);
            let has_kept_running = time_s.abs_diff(before_s) <= GAP_S_MAX
                && record.boot_s.abs_diff(known.record.boot_s) < BOOT_TOLERANCE_S;
            if has_kept_running {
                // The previous record stands for the minutes in between.
                for gap_time_s in (before_s + 60..time_s).step_by(60) {
                    known.last_hour.add(gap_time_s, known.record.figures.values());
                }
            }
            known.last_hour.add(time_s, record.figures.values());
            let is_first_record = known.version == 0;
            has_changed |= !is_first_record && has_record_changed(&known.record, &record);
            known.version = signed.version;
            known.record = record.into();
        }
        has_changed
    }
}

/// Returns whether a record may hold the rates of the whole `period` since the previous one. An average
/// over a long quiet period would hide the change that ends it.
fn may_average(period: Duration, has_changed: bool, member_count: usize) -> bool {
    if period.is_zero() {
        return false;
    }
    !has_changed || period < record_interval(member_count) + SAMPLE_INTERVAL
}

/// Chooses among the peers that are connected anyway.
fn choose_partner(membership: &Membership) -> Option<NodeId> {
    membership.members.active_view().alive.choose(&mut rand::rng()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_is_not_averaged_with_the_quiet_period_before_it() {
        let periods = [Duration::ZERO, record_interval(32), Duration::from_secs(200)];
        assert_eq!(periods.map(|period| may_average(period, true, 32)), [false, true, false]);
        assert_eq!(periods.map(|period| may_average(period, false, 32)), [false, true, true]);
    }
}
