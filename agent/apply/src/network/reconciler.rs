//! One round of reconciliation: compare the host with the plan, probe the tunnels, repair what
//! differs, and report what was observed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use peerage_crdt::Actor;
use peerage_helper::HelperError;
use peerage_helper_proto::{HostRequest, HostResponse};
use peerage_network::{
    CHECK_INTERVAL, Checkpoint, Cluster, Documents, NetworkAction, NetworkReport, NetworkRequest,
    NodePlan, Plan, TunnelMonitor, TunnelState, claims_edit, next_claims, plan_for_host,
};
use peerage_types::backoff::Backoff;
use tokio::time::Instant;
use tracing::{info, warn};

use super::underlay::{observe_cluster, own_host};
use super::witnesses::Witnesses;
use super::{Observation, consumer_path};
use crate::context::ApplyContext;

/// Time until the next round while a result is outstanding.
const URGENT_INTERVAL: Duration = Duration::from_millis(250);

/// Backoff before a change that did not take effect is made again.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// Time that an interface may take to negotiate its link.
const CARRIER_GRACE: Duration = Duration::from_secs(6);

const NOT_ALLOWED: &str =
    "this node does not allow network changes: as root, run `peerage helper allow network`";

/// The state that rounds pass on to each other.
#[derive(Debug, Default)]
pub(super) struct Reconciler {
    pub(super) checkpoint: Checkpoint,
    /// The checkpoint as it is stored, once it has been loaded.
    stored: Option<Checkpoint>,
    pub(super) witnesses: Witnesses,
    /// The weighted count of the rollbacks which suggest that the pending change cuts this node off.
    pub(super) strikes: u32,
    monitor: TunnelMonitor,
    pub(super) standby_monitor: TunnelMonitor,
    /// The origin of the monitor's clock.
    started: Option<Instant>,
    failed_change: Option<FailedChange>,
    no_carrier_since: BTreeMap<String, Instant>,
}

/// A change after which the host still differs from the plan.
#[derive(Debug)]
struct FailedChange {
    plan: Plan,
    report: NetworkReport,
    retries: u32,
    retry_at: Instant,
}

/// The inputs of one round.
pub(super) struct Round<'r> {
    pub(super) context: &'r ApplyContext,
    /// The current documents.
    pub(super) documents: &'r Documents,
    /// The same without the changes that are held back.
    pub(super) applied: Documents,
    /// The plan of `applied`.
    pub(super) wanted: NodePlan,
    /// The plan of the confirmed documents, to which a rollback returns.
    pub(super) before: NodePlan,
    /// The other members' addresses, without those that this host has too.
    members: BTreeSet<IpAddr>,
}

impl Round<'_> {
    pub(super) async fn send(
        &self,
        plan: Plan,
        action: NetworkAction,
    ) -> Result<NetworkReport, HelperError> {
        let request = NetworkRequest { plan, members: self.members.clone(), action };
        match self.context.helper.request_host(&HostRequest::ReconcileNetwork(request)).await? {
            HostResponse::NetworkReport(report) => Ok(report),
            _ => Err(HelperError::NotAllowed(NOT_ALLOWED.to_owned())),
        }
    }
}

/// Stores this node's claims on DHCP addresses. Returns whether they have changed.
async fn claim_addresses(cluster: &Cluster, round: &Round<'_>, report: &NetworkReport) -> bool {
    let Some(leases) = &report.leases else { return false };
    let me = &cluster.me.id;
    let claims = next_claims(&round.wanted.pools, leases);
    if claims == cluster.claims.get(me).cloned().unwrap_or_default() {
        return false;
    }

    let (path, edit) = claims_edit(me, &claims);
    let wants_receipt = false;
    let replica = &round.context.membership.replica;
    let written = replica.write(path, edit, Actor::agent(), wants_receipt).await;
    written.inspect_err(|error| warn!(%error, "cannot claim DHCP addresses")).is_ok()
}

impl Reconciler {
    /// Returns what it observed, and when the next round is due. `mark_pending` gets the documents
    /// that are about to be repaired.
    pub(super) async fn run_round(
        &mut self,
        documents: &Documents,
        context: &ApplyContext,
        mark_pending: &(impl Fn(BTreeSet<String>) + Sync),
    ) -> (Observation, Option<Instant>) {
        self.load(context).await;
        self.checkpoint.release_edited(documents);
        let has_unfinished_work = self.checkpoint.is_trying || self.checkpoint.has_leftovers;
        if documents.is_empty() && self.checkpoint.confirmed.is_empty() && !has_unfinished_work {
            return (Observation::default(), None);
        }
        let Some(mut cluster) = observe_cluster(&context.membership, &self.checkpoint).await else {
            return (Observation::default(), None);
        };
        self.checkpoint.track_peer_names(documents, &mut cluster);

        // Plan for the documents to apply, for those that were written, and for the confirmed ones.
        let Checkpoint { confirmed, rejected, .. } = &self.checkpoint;
        let applied = self.checkpoint.documents_to_apply(documents);
        let wanted = plan_for_host(&applied, &cluster);
        let written =
            if *documents == applied { wanted.clone() } else { plan_for_host(documents, &cluster) };
        let before =
            if *confirmed == applied { wanted.clone() } else { plan_for_host(confirmed, &cluster) };
        if written.documents.is_empty()
            && before.plan.links.is_empty()
            && rejected.is_empty()
            && !has_unfinished_work
        {
            return (Observation::default(), None);
        }

        let members = cluster.others.iter().flat_map(|host| host.addresses.iter().copied());
        let members = members.filter(|address| !cluster.own_addresses.contains(address)).collect();
        let round = Round { context, documents, applied, wanted, before, members };
        self.witnesses.observe(&context.membership);
        let outcome = self.converge(&round, mark_pending).await;
        let endpoints = self.monitor.endpoints();
        let has_new_endpoints = outcome.is_ok() && endpoints != self.checkpoint.endpoints;
        if has_new_endpoints {
            self.checkpoint.endpoints = endpoints;
        }
        self.save(context).await;

        let tunnels = written.tunnels.iter().flat_map(|tunnel| {
            [&tunnel.zone, &tunnel.vnet].map(|id| (id.clone(), tunnel.is_encrypted))
        });
        let mut observation = Observation {
            tunnels: tunnels.collect(),
            documents: written.documents,
            warnings: written.warnings,
            forwards: written.forwards,
            ..Observation::default()
        };
        let affected =
            Vec::from_iter(observation.documents.union(&round.before.documents).cloned());
        let interval = match outcome {
            Ok(Some(report)) => {
                let has_claimed = claim_addresses(&cluster, &round, &report).await;
                let is_switching =
                    self.advance_encryption(&cluster, &round, &report, &mut observation).await;
                let is_outstanding = self.add_findings(&mut observation, report, &round);
                let is_urgent = is_outstanding || is_switching || has_new_endpoints || has_claimed;
                Some(if is_urgent { URGENT_INTERVAL } else { CHECK_INTERVAL })
            }
            // The change was rolled back.
            Ok(None) => {
                observation.pending.extend(affected);
                Some(URGENT_INTERVAL)
            }
            Err(why) => {
                observation.problems.extend(affected.into_iter().map(|id| (id, why.to_string())));
                // A host that has never allowed networks is not polled. Its allowlist is watched.
                (!round.before.plan.links.is_empty()).then_some(CHECK_INTERVAL)
            }
        };
        self.add_held_back(&mut observation, &round);
        observation.problems.extend(written.problems);
        (observation, interval.map(|interval| self.next_round_at(interval)))
    }

    /// Returns the time after `interval`, or that of a failed change's retry if it is earlier.
    fn next_round_at(&self, interval: Duration) -> Instant {
        let regular = Instant::now() + interval;
        match &self.failed_change {
            Some(failed) => failed.retry_at.min(regular),
            None => regular,
        }
    }

    /// Makes the host match the plan. Returns `None` if a change was rolled back.
    async fn converge(
        &mut self,
        round: &Round<'_>,
        mark_pending: &(impl Fn(BTreeSet<String>) + Sync),
    ) -> Result<Option<NetworkReport>, HelperError> {
        self.undo_interrupted_change(round).await?;
        let mut report = self.check(round).await?;
        let plan = self.allowed_part(&round.wanted.plan);

        // A change that has failed with the same plan and drift waits for its backoff.
        let failed = self
            .failed_change
            .take()
            .filter(|failed| failed.plan == plan && failed.report.drift == report.drift);
        let retries = failed.as_ref().map_or(0, |failed| failed.retries + 1);
        if let Some(failed) = failed
            && Instant::now() < failed.retry_at
        {
            report.problems.extend(failed.report.problems.clone());
            self.failed_change = Some(failed);
        } else if !report.drift.is_empty() {
            mark_pending(report.drift.keys().cloned().collect());
            for (id, commands) in &report.drift {
                if commands.iter().any(|command| command.starts_with("ip link")) {
                    self.monitor.reset(id);
                }
            }
            if retries == 0 && round.applied == self.checkpoint.confirmed {
                let commands = Vec::from_iter(report.drift.values().flatten().cloned()).join("; ");
                info!("updating the host's network: {commands:.500}");
            }
            let Some(report_after) = self.apply_with_rollback(round, &report.missing).await? else {
                return Ok(None);
            };
            report = report_after;
            self.hold_refusals(&report, round);
            let retry_at = Instant::now() + RETRY_BACKOFF.wait(retries);
            self.failed_change = (!report.drift.is_empty()).then(|| FailedChange {
                plan,
                report: report.clone(),
                retries,
                retry_at,
            });
        }

        let is_new = self.checkpoint.confirmed != round.applied;
        self.checkpoint.confirmed.clone_from(&round.applied);
        self.checkpoint.has_leftovers = !report.detached.is_empty() || !report.problems.is_empty();
        if !report.is_saved {
            self.save(round.context).await;
            round.send(self.allowed_part(&round.wanted.plan), NetworkAction::Confirm).await?;
            if is_new {
                info!(documents = ?round.wanted.documents, "saved the network for the next boot");
            }
        }
        Ok(Some(report))
    }

    /// Compares the host with the plan, without the elements that it refuses, and probes the tunnels.
    async fn check(&mut self, round: &Round<'_>) -> Result<NetworkReport, HelperError> {
        self.monitor.update(&round.wanted.tunnels);
        loop {
            let now = self.elapsed();
            let probes = self.monitor.start_round(&round.wanted.tunnels, now);
            let plan = self.allowed_part(&round.wanted.plan);
            let report = round.send(plan, NetworkAction::Check(probes)).await?;
            let now = self.elapsed();
            self.monitor.end_round(&report.probes, now);
            if !self.hold_refusals(&report, round) {
                return Ok(report);
            }
        }
    }

    /// Returns the time on the monitors' clock.
    pub(super) fn elapsed(&mut self) -> Duration {
        self.started.get_or_insert_with(Instant::now).elapsed()
    }

    /// Withholds the elements that the report refuses from later plans. Returns whether any is new.
    fn hold_refusals(&mut self, report: &NetworkReport, round: &Round<'_>) -> bool {
        let mut has_new = false;
        for (element, why) in &report.refusals {
            has_new |= self.checkpoint.refuse(element.clone(), why.clone(), round.documents);
        }
        has_new
    }

    pub(super) fn allowed_part(&self, plan: &Plan) -> Plan {
        plan.without(&self.checkpoint.refused())
    }

    /// Adds what the helper and the probes have found. Returns whether a result is outstanding.
    fn add_findings(
        &mut self,
        observation: &mut Observation,
        report: NetworkReport,
        round: &Round<'_>,
    ) -> bool {
        let links = round.wanted.plan.links.iter();
        observation.devices = links
            .flat_map(|link| link.lower_devices().chain([&link.name]))
            .map(ToString::to_string)
            .collect();
        observation.warnings.extend(report.warnings);
        observation.detached = report.detached;
        for (id, state) in self.monitor.states(&round.wanted.tunnels) {
            match state {
                TunnelState::Working => {}
                TunnelState::Pending => drop(observation.pending.insert(id)),
                TunnelState::Unverified(text) => {
                    observation.warnings.entry(id).or_insert(text);
                }
                TunnelState::Failed(why) => drop(observation.problems.insert(id, why)),
            }
        }

        self.no_carrier_since.retain(|id, _| report.no_carrier.contains_key(id));
        let mut is_urgent = self.monitor.is_urgent(&round.wanted.tunnels);
        for (id, why) in report.no_carrier {
            let since = self.no_carrier_since.entry(id.clone()).or_insert_with(Instant::now);
            if since.elapsed() < CARRIER_GRACE {
                is_urgent = true;
                observation.pending.insert(id);
            } else {
                observation.problems.insert(id, why);
            }
        }

        // Something may have been deleted just after the first attempt.
        let has_retried = self.failed_change.as_ref().is_some_and(|failed| failed.retries > 0);
        // The empty ID holds the commands that remove something, and names no document.
        for (id, commands) in report.drift.into_iter().filter(|(id, _)| !id.is_empty()) {
            if has_retried && let Some(command) = commands.first() {
                let why = format!(
                    "the effect of `{command}` does not persist: check whether another program \
                     manages the device"
                );
                observation.problems.insert(id, why);
            } else {
                observation.pending.insert(id);
            }
        }
        observation.problems.extend(report.problems);
        is_urgent
    }

    /// Adds the problems of the documents that were refused or rolled back.
    fn add_held_back(&self, observation: &mut Observation, round: &Round<'_>) {
        observation
            .problems
            .extend(self.checkpoint.refusal_problems(&round.wanted.plan.elements()));
        let rejected = Vec::from_iter(self.checkpoint.rejected.keys().cloned());
        if !rejected.is_empty() {
            let why = format!(
                "this node rolled the change back, because it then lost contact with peers; it \
                 tries again when one of these changes: {:.300}",
                rejected.join(", ")
            );
            let orphans = observation.documents.iter().filter(|id| {
                !round.wanted.documents.contains(*id) || round.wanted.problems.contains_key(*id)
            });
            let held_back = rejected.iter().chain(orphans);
            observation.problems.extend(held_back.map(|id| (id.clone(), why.clone())));
        }
    }

    async fn load(&mut self, context: &ApplyContext) {
        if self.stored.is_none() {
            self.checkpoint = context.checkpoints.load(&consumer_path()).await.unwrap_or_default();
            self.stored = Some(self.checkpoint.clone());
            self.checkpoint.migrate(&own_host(&context.membership), &context.membership.roster());
        }
    }

    pub(super) async fn save(&mut self, context: &ApplyContext) {
        if self.stored.as_ref() != Some(&self.checkpoint) {
            context.checkpoints.save(&consumer_path(), &self.checkpoint).await;
            self.stored = Some(self.checkpoint.clone());
        }
    }
}
