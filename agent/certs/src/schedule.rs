//! The certificate reconcile loop. It runs after every change and at every deadline, and starts the
//! jobs that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use peerage_api::certs::CertState;
use peerage_certs_proto::{
    CertCase, Entry, Fleet, NextAction, OrderBlockers, Permit, Slot, Source, digest,
};
use peerage_crdt::Edit;
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::actions::issuing_account;
use super::jobs::{CertJob, CertJobPool, CertJobResult};
use super::{CertContext, WebCertificate};

// The cooldowns that a job returns: how long it does not run again with the same input.
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Maximum interval between scheduler passes, in milliseconds. It is capped because deadlines use
/// the wall clock, which can jump.
const RECONCILE_INTERVAL_MS: u64 = 60_000;

/// What has a problem, such as "the account main", and its state.
type ProblemKey = (String, CertState);

/// The state of the reconcile loop, which owns the jobs.
pub(super) struct CertScheduler {
    context: Arc<CertContext>,
    web: WebCertificate,
    jobs: CertJobPool,
    /// The order attempts that are waiting only for their permit to start, each with the time since
    /// when, in Unix milliseconds.
    awaiting_permit: BTreeMap<u64, u64>,
    /// The problems that the notice currently reports.
    reported: BTreeSet<ProblemKey>,
    /// The earliest deadline found in the current pass, in Unix milliseconds.
    wake_ms: u64,
    /// Number of members that were offline in the last pass.
    offline_count: usize,
    /// When an offline member last came back, in Unix milliseconds.
    returned_ms: u64,
}

impl CertScheduler {
    pub(super) fn new(context: Arc<CertContext>, web: WebCertificate) -> Self {
        Self {
            context,
            web,
            jobs: CertJobPool::default(),
            awaiting_permit: BTreeMap::new(),
            reported: BTreeSet::new(),
            wake_ms: 0,
            offline_count: 0,
            returned_ms: 0,
        }
    }

    pub(super) async fn run(mut self) {
        let mut views = self.context.membership.replica.views();
        let mut statuses = self.context.membership.members.watch_statuses();
        loop {
            views.mark_unchanged();
            let pass_start = Instant::now();
            let fleet = Arc::new(self.context.fleet());
            let wake = self.start_due_jobs(&fleet, pass_start);
            // With many certificates a pass takes milliseconds, so sleep to leave most of the time
            // to other work.
            if pass_start.elapsed() > Duration::from_millis(1) {
                sleep((4 * pass_start.elapsed()).min(SECOND)).await;
            }

            let context = &self.context;
            let has_settings = *fleet.catalog != Default::default();
            let away_set_changed = async {
                while statuses.changed().await.is_ok() {
                    if !context.fleet().away.keys().eq(fleet.away.keys()) {
                        return Some(());
                    }
                }
                None
            };
            tokio::select! {
                biased;
                () = self.jobs.wait_for_completion() => {}
                changed = views.changed() => if changed.is_err() { return },
                Some(()) = away_set_changed, if has_settings => {}
                () = sleep_until(wake), if has_settings => {}
            }
        }
    }

    /// Starts the jobs that are due, and returns the time of the next pass.
    fn start_due_jobs(&mut self, fleet: &Arc<Fleet>, pass_start: Instant) -> Instant {
        self.wake_ms = fleet.now_ms + RECONCILE_INTERVAL_MS;
        if fleet.away.len() < self.offline_count {
            self.returned_ms = fleet.now_ms;
        }
        self.offline_count = fleet.away.len();
        // The clock may have been set back since the last pass.
        for time_ms in self.awaiting_permit.values_mut().chain([&mut self.returned_ms]) {
            *time_ms = fleet.now_ms.min(*time_ms);
        }

        let blockers = self.reconcile_accounts(fleet);
        let slots = fleet.catalog.slots_of(fleet.me, &fleet.roster);
        let cases: Vec<_> = slots.filter_map(|slot| fleet.case(&slot)).collect();
        self.reconcile_web_ui(fleet, &cases);
        for case in &cases {
            self.reconcile_certificate(fleet, case);
        }
        // Clean up only after an hour of uptime, because a node that has just started might not
        // have all records yet.
        if fleet.now_ms > fleet.started_ms + HOUR.as_millis() as u64 {
            let constant_input_hash = 0;
            self.jobs.start_if_due(CertJob::Sweep, constant_input_hash, || {
                remove_unused_keys_and_records(self.context.clone())
            });
        }

        let wake =
            pass_start + Duration::from_millis(self.wake_ms.saturating_sub(fleet.now_ms) + 1);
        let wake = self
            .jobs
            .end_scheduling_pass(pass_start)
            .map_or(wake, |cooldown_end| cooldown_end.min(wake));
        self.update_notice(self.problems(fleet, &cases, &blockers));
        wake
    }

    /// Returns whether `at_ms` has passed. If not, schedules a pass for that time at the latest.
    fn is_due(&mut self, fleet: &Fleet, at_ms: u64) -> bool {
        self.wake_at(fleet, at_ms);
        at_ms <= fleet.now_ms
    }

    /// Schedules a pass for `at_ms` at the latest, unless that time has passed.
    fn wake_at(&mut self, fleet: &Fleet, at_ms: u64) {
        if at_ms > fleet.now_ms {
            self.wake_ms = self.wake_ms.min(at_ms);
        }
    }

    fn reconcile_accounts(&mut self, fleet: &Fleet) -> OrderBlockers {
        let mut blockers = OrderBlockers::new();
        let previously_awaiting = std::mem::take(&mut self.awaiting_permit);
        for (name, setting) in &fleet.catalog.accounts {
            if fleet.account_setup_due_ms(name).is_some_and(|at_ms| self.is_due(fleet, at_ms)) {
                let context = self.context.clone();
                let name = name.to_string();
                let job = CertJob::Account(name.clone());
                self.jobs.start_if_due(job, setting.changed_ms, || async move {
                    context.reconcile_account(&name).await.map(|()| SECOND)
                });
            }

            // Permit the unblocked orders for which it is this node's turn.
            let rank = fleet.rank(name);
            let mut due = BTreeSet::new();
            for queued in fleet.queue(name) {
                if let Some(hold) = queued.hold {
                    self.wake_at(fleet, hold.until_ms().unwrap_or(u64::MAX));
                    blockers.insert(queued.slot, hold);
                    continue;
                }
                let since_ms =
                    previously_awaiting.get(&queued.attempt).copied().unwrap_or(fleet.now_ms);
                self.awaiting_permit.insert(queued.attempt, since_ms);
                let due_ms = fleet.permit_due_ms(rank, &queued.slot, since_ms);
                if due_ms.is_some_and(|at_ms| self.is_due(fleet, at_ms)) {
                    due.insert(queued.attempt);
                }
            }
            if !due.is_empty() {
                let job = CertJob::Permits(name.to_string());
                let input_hash = digest(&due);
                self.jobs.start_if_due(job, input_hash, || {
                    grant_permits(self.context.clone(), name.clone(), due)
                });
            }
        }
        blockers
    }

    fn reconcile_certificate(&mut self, fleet: &Arc<Fleet>, case: &CertCase) {
        let slot = &case.slot;
        let action = case.next_action();
        match action {
            NextAction::Rest(until_ms) => self.wake_at(fleet, until_ms),
            // After a member returns, wait for its records: it may have renewed the certificate.
            NextAction::Enqueue | NextAction::Sign
                if !self.is_due(fleet, case.caught_up_ms(self.returned_ms)) => {}
            _ => {
                let job = match action {
                    NextAction::Order => CertJob::Order(slot.clone()),
                    _ => CertJob::Action(slot.clone()),
                };
                let input =
                    (format!("{action:?}"), case.record.changed_ms, case.retry_trigger_hash());
                self.start_job_if_due(fleet, slot, job, digest(&input));
            }
        }

        let Some(issued) = &case.record.issued else { return };
        if !is_usable_on_this_node(case) {
            return;
        }
        let input_hash = digest(&(case.deployment_hash(), case.retry_trigger_hash()));
        self.start_job_if_due(fleet, slot, CertJob::Deploy(slot.clone()), input_hash);
        let has_expired = self.is_due(fleet, issued.leaf.until_ms);
        if !has_expired && issuing_account(case).is_some() && case.is_maintainer() {
            let job = CertJob::Window(slot.clone());
            self.start_job_if_due(fleet, slot, job, digest(&issued.leaf.serial));
        }
    }

    /// Gives the web UI its configured certificates, preferring valid ones and then those from a
    /// public CA.
    fn reconcile_web_ui(&mut self, fleet: &Arc<Fleet>, cases: &[CertCase]) {
        let candidates = cases.iter().filter(|case| case.spec.web && is_usable_on_this_node(case));
        let candidates =
            candidates.filter_map(|case| Some((&case.slot, case.record.issued.as_ref()?)));
        let mut candidates = Vec::from_iter(candidates);
        candidates.sort_by_key(|(_, issued)| {
            let has_expired = issued.leaf.until_ms <= fleet.now_ms;
            let is_internal = matches!(issued.source, Source::Internal { .. });
            (has_expired, is_internal)
        });
        if candidates.is_empty() {
            return self.web.revert_to_self_signed();
        }
        self.jobs.start_if_due(CertJob::WebUi, digest(&candidates), || {
            let slots = candidates.iter().map(|(slot, _)| (*slot).clone()).collect();
            install_in_web_ui(self.context.clone(), self.web.clone(), fleet.clone(), slots)
        });
    }

    fn start_job_if_due(&mut self, fleet: &Arc<Fleet>, slot: &Slot, job: CertJob, input_hash: u64) {
        self.jobs.start_if_due(job.clone(), input_hash, || {
            run_job(self.context.clone(), fleet.clone(), slot.clone(), job)
        });
    }

    /// Returns the reason for each problem of an order, a job or a spec on this node.
    fn problems(
        &self,
        fleet: &Fleet,
        cases: &[CertCase],
        blockers: &OrderBlockers,
    ) -> BTreeMap<ProblemKey, String> {
        let of_orders = cases.iter().filter_map(|case| {
            let (state, why) = CertState::of_order(case, blockers.get(&case.slot))?;
            let subject = format!("the certificate {}", case.slot.name);
            state.needs_attention().then_some(((subject, state), why?))
        });
        let of_jobs = self.jobs.failed_jobs().filter_map(|(job, why)| {
            let subject = match job {
                CertJob::Account(name) => format!("the account {name}"),
                CertJob::Deploy(Slot { name, .. }) => {
                    format!("the certificate {name} is issued, not deployed")
                }
                CertJob::Action(slot) | CertJob::Order(slot) => {
                    format!("the certificate {}", slot.name)
                }
                CertJob::WebUi => "the certificate of the web UI".to_owned(),
                _ => return None,
            };
            Some(((subject, CertState::Failing), why.clone()))
        });
        let of_specs = fleet.catalog.specs.iter().filter_map(|(name, setting)| {
            let why = setting.value.as_ref().err()?.to_string();
            Some(((format!("the certificate {name}"), CertState::Failing), why))
        });
        of_orders.chain(of_jobs).chain(of_specs).collect()
    }

    /// Shows the most severe problem in the notice, and reports one that has joined earlier ones.
    fn update_notice(&mut self, problems: BTreeMap<ProblemKey, String>) {
        let notices = self.context.node.notices();
        let unreported = problems.iter().find(|(key, _)| !self.reported.contains(key));
        if !self.reported.is_empty()
            && let Some(((subject, _), why)) = unreported
        {
            notices.report_newly_affected(NoticeTopic::Certificates, format!("{subject}: {why}"));
        }
        let worst = problems.iter().min_by_key(|((_, state), _)| *state);
        let text = worst.map(|((subject, _), why)| {
            let more = (problems.len() > 1).then(|| format!(" (and {} more)", problems.len() - 1));
            let hint =
                "`peerage cert list` shows more, and `peerage cert order NAME` tries again now";
            NoticeText::new(format!("{subject}: {why}{}", more.unwrap_or_default()), hint)
        });
        notices.set(NoticeTopic::Certificates, text);
        self.reported = problems.into_keys().collect();
    }
}

/// Returns whether a certificate is enabled and this node is a recipient of its key.
fn is_usable_on_this_node(case: &CertCase) -> bool {
    let issued = case.record.issued.as_ref();
    !case.spec.disable && issued.is_some_and(|issued| issued.key.nodes.contains(&case.fleet.me))
}

/// Runs one job on one certificate.
async fn run_job(
    context: Arc<CertContext>,
    fleet: Arc<Fleet>,
    slot: Slot,
    job: CertJob,
) -> CertJobResult {
    let Some(case) = fleet.case(&slot) else { return Ok(SECOND) };
    match job {
        CertJob::Deploy(_) => context.deploy_certificate(&case).await.map(|()| DAY),
        CertJob::Window(_) => Ok(context.fetch_renewal_window(&case).await.unwrap_or(HOUR)),
        _ => context.perform_action(&case, case.next_action()).await.map(|()| SECOND),
    }
}

/// Installs these certificates in the web UI. A missing key for one does not block the others.
async fn install_in_web_ui(
    context: Arc<CertContext>,
    web: WebCertificate,
    fleet: Arc<Fleet>,
    slots: Vec<Slot>,
) -> CertJobResult {
    let mut pairs = Vec::new();
    let mut result = Ok(DAY);
    for slot in slots {
        let Some(case) = fleet.case(&slot) else { continue };
        match context.current_certificate(&case).await {
            Ok((_, pair)) => pairs.push(pair),
            Err(why) => result = Err(why),
        }
    }
    if !pairs.is_empty() {
        debug!(count = pairs.len(), "installing certificates in the web UI");
        web.use_certificates(&pairs)?;
    }
    result
}

/// Allows these order attempts to start, if the account's queue still permits it.
async fn grant_permits(
    context: Arc<CertContext>,
    account: Arc<str>,
    attempts: BTreeSet<u64>,
) -> CertJobResult {
    debug!(%account, orders = attempts.len(), "permitting orders");
    let permitted = context.commit_edits(move |_, fleet| {
        let queue = fleet.queue(&account).into_iter();
        let unblocked =
            queue.filter(|queued| queued.hold.is_none() && attempts.contains(&queued.attempt));
        let edits = unblocked.map(|queued| {
            queued
                .slot
                .edit([Entry::Permit(Permit { attempt: queued.attempt, at_ms: fleet.now_ms })])
        });
        Some(edits.collect())
    });
    permitted.await.map(|_| SECOND)
}

/// Removes unused keys and orphaned records.
async fn remove_unused_keys_and_records(context: Arc<CertContext>) -> CertJobResult {
    let fleet = context.fleet();
    let own_records = fleet.catalog.records.iter().filter(|(slot, _)| slot.node == Some(fleet.me));
    let keys = own_records
        .flat_map(|(_, record)| record.issued.iter().map(|issued| &issued.key).chain(&record.next));
    let ids = keys.map(|key| key.id.clone()).collect();
    context.vault.remove_keys_except(ids, fleet.now_ms).await?;
    let removed = context.commit_edits(|_, fleet| {
        let orphans = fleet.catalog.orphans(&fleet.roster, fleet.now_ms);
        let removals = orphans.map(|slot| (slot.path(), Edit { remove: true, ..Edit::default() }));
        let is_first_in_rank = fleet.rank("sweep") == 0;
        is_first_in_rank.then(|| removals.collect())
    });
    removed.await.map(|_| HOUR)
}
