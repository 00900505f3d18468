//! Decides whether a node is as healthy as it was before its step.

use std::time::Duration;

use peerage_guests::Guests;
use peerage_node::membership::Membership;
use peerage_rollout_proto::Step;
use peerage_types::notice::NoticeTopic;
use tokio::time::{Instant, sleep};

use super::error::StepError;
use super::host::{HostCondition, RolloutHost, describe_kind};
use super::jobs::Jobs;
use super::recorder::StepRecorder;

/// How long a node must be healthy.
const HEALTHY_FOR: Duration = Duration::from_secs(2);

/// How long a host may take to settle, or to become healthy.
const TIMEOUT: Duration = Duration::from_secs(5 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// An older check of the disks is repeated before the step.
const DISK_CHECK_AGE_MAX: Duration = Duration::from_secs(60);

/// How often the host is probed again while it is not healthy.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);

const BOOTING: &str = "the host is still booting";

/// The notices that an upgrade or a reboot can cause on the node itself.
const HEALTH_NOTICES: [NoticeTopic; 10] = [
    NoticeTopic::Peers,
    NoticeTopic::Journal,
    NoticeTopic::Disk,
    NoticeTopic::Bulk,
    NoticeTopic::Descriptors,
    NoticeTopic::Clock,
    NoticeTopic::Migration,
    NoticeTopic::Engines,
    NoticeTopic::VmRecovery,
    NoticeTopic::Consumers,
];

pub(super) struct HealthCheck<'a, H> {
    pub(super) membership: &'a Membership,
    pub(super) guests: &'a Guests,
    pub(super) host: &'a H,
    pub(super) jobs: &'a Jobs<'a, H>,
    pub(super) recorder: &'a StepRecorder<'a>,
}

impl<H: RolloutHost> HealthCheck<'_, H> {
    /// Waits until the host has settled, and records the problems that it has before the step.
    pub(super) async fn record_baseline(&self) -> Result<(), StepError> {
        let started = Instant::now();
        self.host.probe(DISK_CHECK_AGE_MAX).await;
        let HostCondition { problems, pending } = loop {
            let condition = self.host.condition().await;
            let is_booting = self.jobs.host_report().await?.is_booting;
            let has_settled = condition.pending.is_empty() && !is_booting;
            if has_settled || started.elapsed() > TIMEOUT {
                break condition;
            }
            if started.elapsed() > HEALTHY_FOR {
                let why = describe_pending(&condition).unwrap_or_else(|| BOOTING.to_owned());
                self.recorder.report_wait(&why).await?;
            }
            sleep(POLL_INTERVAL).await;
        };
        let problems = problems.into_keys().chain(pending).collect();
        self.recorder.set_baseline(health_notices(self.membership), problems).await;
        Ok(())
    }

    /// Waits until the node has no problem that it did not have before `step`.
    pub(super) async fn wait_until_healthy(&self, step: &Step) -> Result<String, StepError> {
        // `plan_drain` returns once the engines have answered, or have had the time to. A maximum
        // age of zero has the disks checked again.
        tokio::join!(
            self.guests.drains.plan_drain(self.membership),
            self.host.probe(Duration::ZERO)
        );
        let started = Instant::now();
        let mut healthy_since = started;
        let mut probed_at = started;
        loop {
            if probed_at.elapsed() > PROBE_INTERVAL {
                self.host.probe(PROBE_INTERVAL).await;
                probed_at = Instant::now();
            }
            let is_late = started.elapsed() > TIMEOUT;
            let obstacle = match self.new_problem(step).await {
                Some(problem) if is_late => return Err(StepError::Unhealthy(problem)),
                // Booting counts only until the timeout, because one unit that never starts keeps
                // systemd in this state for good.
                None if !is_late && self.jobs.host_report().await?.is_booting => {
                    Some(BOOTING.to_owned())
                }
                problem => problem,
            };
            match obstacle {
                Some(why) if started.elapsed() > HEALTHY_FOR => {
                    self.recorder.report_wait(&why).await?;
                    healthy_since = Instant::now();
                }
                Some(_) => healthy_since = Instant::now(),
                None if healthy_since.elapsed() >= HEALTHY_FOR => {
                    return Ok("the node is healthy".to_owned());
                }
                None => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn new_problem(&self, step: &Step) -> Option<String> {
        let membership = self.membership;
        if step.had_peers && membership.members.alive().is_empty() {
            return Some(StepError::Isolated.to_string());
        }
        let mut condition = self.host.condition().await;
        // Keep only the new problems. `step.problems` is `None` if the baseline is from an older
        // agent, which recorded only the notices; no problem counts as new then.
        condition
            .problems
            .retain(|id, _| step.problems.as_ref().is_some_and(|known| !known.contains(id)));
        let engine = self.guests.drains.awaited_engine(membership);
        let notice =
            health_notices(membership).into_iter().find(|notice| !step.notices.contains(notice));

        if let Some(problem) =
            describe_pending(&condition).or_else(|| condition.problems.into_values().next())
        {
            return Some(problem);
        }
        if let Some(engine) = engine {
            return Some(format!("{} does not answer, so its guests cannot be started", engine));
        }
        Some(format!(
            "the node has a new notice of the kind {}, which `peerage node list` shows",
            notice?
        ))
    }
}

fn describe_pending(condition: &HostCondition) -> Option<String> {
    condition.pending.first().map(|path| format!("{} is not active yet", describe_kind(path)))
}

/// Returns the kinds of the active notices that count against the node's health.
fn health_notices(membership: &Membership) -> Vec<String> {
    let notices = membership.notices.subscribe().borrow().clone();
    let topics = notices.active().map(|(topic, _)| topic);
    topics
        .filter(|topic| HEALTH_NOTICES.contains(topic))
        .map(|topic| topic.kind().to_owned())
        .collect()
}
