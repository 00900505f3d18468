//! Starts the rounds of this node's guests when they are due.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_api::{ApiError, ErrorCode};
use peerage_backups::replication::home_edit;
use peerage_base::task::spawn;
use peerage_guest::vm::replica::{ReplicaRequest, late_after_ms};
use peerage_guest::vm::{VmContext, VmId, VmRequest};
use peerage_inventory::vm_index;
use peerage_node::membership::Membership;
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, info, warn};

use super::plans::{Plan, RoundOrder};
use crate::Vms;
use crate::identity::commit_edits;

/// An agent that has just started first learns what has changed while it was away.
const CATCH_UP_DELAY: Duration = Duration::from_secs(5);
/// The time in which changes are coalesced, and the longest time between two passes while there are rounds.
const DEBOUNCE: Duration = Duration::from_millis(200);
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// The delay after a round has met another operation, and after one has failed.
const BUSY_DELAY: Duration = Duration::from_secs(2);
const RETRY: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(60));

/// How many rounds run at once. Up to `LONG_ROUNDS_MAX` that are older than `LONG_ROUND` do not count, so
/// that first copies do not make the other replicas late.
const ROUNDS_MAX: usize = 4;
const LONG_ROUNDS_MAX: usize = 8;
const LONG_ROUND: Duration = Duration::from_secs(10);

/// How long a replica is unwanted before it is deleted. A change of tags or a move takes several writes.
const OBSOLETE_DELAY: Duration = Duration::from_secs(3);

type Key = (VmId, NodeId);

/// The rounds of one guest to one node.
struct Series {
    order: RoundOrder,
    next_at: Instant,
    /// The round in progress, and its start.
    running: Option<(AbortHandle, Instant)>,
    /// When the last round has succeeded, or else when the series began.
    succeeded_at: Instant,
    failures: u32,
}

struct Scheduler<'a> {
    vms: &'a Vms,
    membership: &'a Membership,
    series: BTreeMap<Key, Series>,
    rounds: JoinSet<(RoundOrder, Result<(), ApiError>)>,
    /// Since when each guest has a replica that it should not have.
    unwanted_since: BTreeMap<VmId, Instant>,
}

impl Vms {
    /// Returns when the membership has ended.
    pub(super) async fn schedule_rounds(&self, membership: &Membership) {
        tokio::join!(sleep(CATCH_UP_DELAY), self.0.guests.wait_for_inventory());
        let mut scheduler = Scheduler {
            vms: self,
            membership,
            series: BTreeMap::new(),
            rounds: JoinSet::new(),
            unwanted_since: BTreeMap::new(),
        };
        let mut commits = membership.replica.progress();
        let mut listings = self.0.guests.changes();
        loop {
            commits.mark_unchanged();
            listings.mark_unchanged();
            match self.read_plans(membership).await {
                Ok(plans) => scheduler.poll(&plans).await,
                Err(error) => debug!(%error, "cannot read which guests are replicated"),
            }

            sleep(DEBOUNCE).await;
            let next_at = scheduler.next_pass();
            tokio::select! {
                Some(ended) = scheduler.rounds.join_next() => if let Ok((order, result)) = ended {
                    scheduler.on_round_end(&order, result);
                },
                changed = commits.changed() => if changed.is_err() { return },
                Ok(()) = listings.changed() => {}
                () = sleep_until(next_at.unwrap_or_else(Instant::now)), if next_at.is_some() => {}
            }
        }
    }
}

impl Scheduler<'_> {
    async fn poll(&mut self, plans: &[Plan]) {
        while let Some(ended) = self.rounds.try_join_next() {
            if let Ok((order, result)) = ended {
                self.on_round_end(&order, result);
            }
        }
        self.update_series(plans);
        self.save_homes_and_obsolete(plans).await;
        self.start_due_rounds(plans);

        let alive = self.membership.members.alive();
        let has_diverged_copy = plans.iter().any(|plan| {
            plan.policy.is_some() && plan.diverged_on.iter().any(|node| alive.contains(node))
        });
        let has_failing_rounds = self.series.values().any(Series::is_failing);
        self.vms.report_replication(|problems| {
            problems.has_diverged_copy = has_diverged_copy;
            problems.has_failing_rounds = has_failing_rounds;
        });
    }

    /// Returns the time of the next pass, unless only a change calls for one.
    fn next_pass(&self) -> Option<Instant> {
        let now = Instant::now();
        if !self.unwanted_since.is_empty() {
            return Some(now + OBSOLETE_DELAY / 2);
        }
        // A round that is overdue waits for the end of another.
        let times = self
            .series
            .values()
            .map(|series| series.next_at)
            .filter(|time| *time > now - 2 * DEBOUNCE);
        (!self.series.is_empty()).then(|| times.fold(now + INTERVAL_MAX, Instant::min))
    }

    /// Ends the series that are not wanted as they are, and begins the new ones.
    fn update_series(&mut self, plans: &[Plan]) {
        let orders = plans.iter().flat_map(|plan| plan.orders(self.membership.me));
        let orders: BTreeMap<Key, RoundOrder> =
            orders.map(|order| ((order.vm.clone(), order.target), order)).collect();

        for (key, series) in
            self.series.extract_if(.., |key, series| orders.get(key) != Some(&series.order))
        {
            if let Some((round, _)) = series.running {
                round.abort();
            }
            self.vms.0.replication.rounds().remove(&key);
            if !orders.contains_key(&key) && plans.iter().any(|plan| plan.vm == key.0) {
                spawn(self.vms.clone().untrack(series.order));
            }
        }

        let now = Instant::now();
        for (key, order) in orders {
            self.series.entry(key).or_insert(Series {
                order,
                next_at: now,
                running: None,
                succeeded_at: now,
                failures: 0,
            });
        }
    }

    async fn save_homes_and_obsolete(&mut self, plans: &[Plan]) {
        let me = self.membership.me;
        let mut homeless = Vec::new();
        let mut wanted = Vec::new();
        let mut unwanted_since = BTreeMap::new();
        for plan in plans.iter().filter(|plan| !plan.is_migrating) {
            if plan.home != Some(me)
                && plan.policy.as_ref().is_some_and(|policy| !policy.nodes.contains(&me))
            {
                homeless.push(plan.vm.clone());
            }

            // The volumes of a guest's replica become its own, but a container's files are copied.
            let mut kept = plan.targets(me);
            kept.extend((!plan.vm.is_container()).then_some(me));
            let is_unwanted = plan.holders.iter().any(|node| !kept.contains(node));
            let since = self.unwanted_since.get(&plan.vm).copied().unwrap_or_else(Instant::now);
            unwanted_since.extend(is_unwanted.then(|| (plan.vm.clone(), since)));
            if !plan.holders.is_empty() && (!is_unwanted || since.elapsed() >= OBSOLETE_DELAY) {
                wanted.push((plan.vm.clone(), kept));
            }
        }
        self.unwanted_since = unwanted_since;
        if homeless.is_empty() && wanted.is_empty() {
            return;
        }

        let written = commit_edits(self.membership, move |replica, _| {
            let homes = homeless.iter().map(|vm| home_edit(vm.as_str(), me));
            let marks = wanted
                .iter()
                .flat_map(|(vm, kept)| vm_index::obsolete_edits(replica, vm.as_str(), kept));
            homes.chain(marks).collect()
        });
        // The next pass tries again.
        if let Err(error) = written.await {
            debug!(%error, "cannot save which replicas are wanted");
        }
    }

    fn start_due_rounds(&mut self, plans: &[Plan]) {
        let now = Instant::now();
        // A round holds its guest's lock.
        let mut busy: BTreeSet<&VmId> =
            plans.iter().filter(|plan| plan.is_migrating).map(|plan| &plan.vm).collect();
        let mut starts = Vec::new();
        let mut due = Vec::new();
        for Series { order, running, next_at, .. } in self.series.values() {
            if let Some((_, started_at)) = running {
                busy.insert(&order.vm);
                starts.push(*started_at);
            } else if *next_at <= now {
                due.push((*next_at, order));
            }
        }
        let long_rounds =
            starts.iter().filter(|started_at| started_at.elapsed() > LONG_ROUND).count();
        let room = (ROUNDS_MAX + long_rounds.min(LONG_ROUNDS_MAX)).saturating_sub(starts.len());
        due.sort_by_key(|(next_at, _)| *next_at);
        let chosen = due.into_iter().filter(|(_, order)| busy.insert(&order.vm)).take(room);
        let chosen: Vec<RoundOrder> = chosen.map(|(_, order)| order.clone()).collect();

        for order in chosen {
            let Some(series) = self.series.get_mut(&(order.vm.clone(), order.target)) else {
                continue;
            };
            let vms = self.vms.clone();
            let round = self.rounds.spawn(async move {
                let result = Box::pin(vms.run_round(&order)).await;
                (order, result)
            });
            series.running = Some((round, now));
        }
    }

    fn on_round_end(&mut self, order: &RoundOrder, result: Result<(), ApiError>) {
        let series = self.series.get_mut(&(order.vm.clone(), order.target));
        let Some(series) = series.filter(|series| series.order == *order) else { return };
        let Some((_, started_at)) = series.running.take() else { return };
        let every = Duration::from_secs(order.every_s.into());
        let now = Instant::now();

        let problem = match result {
            Ok(()) => {
                if series.failures > 0 {
                    info!(vm = %order.vm, target = %order.target, "the guest is replicated again");
                }
                series.failures = 0;
                series.succeeded_at = now;
                series.next_at = now.max(started_at + every);
                None
            }
            Err(error) if error.code == ErrorCode::Busy => {
                series.next_at = now + BUSY_DELAY;
                series.is_overdue().then_some(error.message)
            }
            Err(error) => {
                if series.failures == 0 {
                    warn!(vm = %order.vm, target = %order.target, %error, "cannot replicate the guest");
                }
                series.next_at = now + RETRY.wait(series.failures).min(every);
                series.failures = series.failures.saturating_add(1);
                Some(error.message)
            }
        };
        self.vms.0.replication.update_round(order, |status| {
            status.progress = None;
            status.problem = problem;
        });
    }
}

impl Series {
    fn is_overdue(&self) -> bool {
        self.succeeded_at.elapsed() > Duration::from_millis(late_after_ms(self.order.every_s))
    }

    /// A first copy that takes long is no failure. The target reports a replica that is late for that reason.
    fn is_failing(&self) -> bool {
        self.failures > 0 && self.is_overdue()
    }
}

impl Vms {
    async fn untrack(self, order: RoundOrder) {
        let request =
            VmRequest::Replica(ReplicaRequest::Untrack(order.vm.clone(), order.target.to_string()));
        // A bitmap that stays costs a little memory.
        if let Err(error) = self.run_unattended(request, VmContext::default()).await {
            debug!(vm = %order.vm, %error, "cannot remove the bitmaps of a former replica");
        }
    }
}
