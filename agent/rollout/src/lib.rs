//! Takes this node's turns in rollouts. [`peerage_rollout_proto`] describes the protocol.
//!
//! When the records show that it is this node's turn, the `recorder` claims it and keeps its `lease`,
//! while `step` performs the phases: `maintenance`, the helper's `jobs`, and the `health` check.

mod error;
mod health;
mod host;
mod jobs;
mod lease;
mod maintenance;
mod recorder;
mod step;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use peerage_base::task::spawn;
use peerage_cluster::roster::Roster;
use peerage_guests::Guests;
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_rollout_proto::updates::SHUTDOWN;
use peerage_rollout_proto::{Plan, Progress, ROOT, Rollout, RolloutRecords, RolloutState};
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use self::error::StepError;
pub use self::host::{HostCondition, LocalHost, RolloutHost};
use self::jobs::Jobs;
use self::recorder::StepRecorder;
use self::step::StepRunner;

/// The records are read at most this often.
const READ_INTERVAL: Duration = Duration::from_millis(250);

/// How often time limits and the states of members are checked during a rollout.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An agent that has just started first catches up, since the rollout may have been cancelled.
const CATCH_UP_DELAY: Duration = Duration::from_secs(3);

type Records = watch::Receiver<Arc<RolloutRecords>>;

/// The task that takes part in rollouts.
#[derive(Debug)]
pub struct Rollouts(JoinHandle<()>);

impl Rollouts {
    /// Starts the task. It goes on with a step that a restart or a reboot has interrupted.
    pub fn spawn(node: Arc<Node>, guests: Guests, host: impl RolloutHost) -> Self {
        Self(spawn(async move {
            let mut memberships = node.watch_membership();
            loop {
                let membership = memberships.borrow_and_update().clone();
                let working = async {
                    if let Some(membership) = membership {
                        let (sender, records) = watch::channel(Arc::default());
                        tokio::join!(
                            publish_records(&membership, sender),
                            take_turns(&node, &membership, &guests, &host, records.clone()),
                            report_failure(&node, &membership, records),
                        );
                    }
                    pending().await
                };
                tokio::select! {
                    never = working => never,
                    changed = memberships.changed() => if changed.is_err() { return },
                }
                node.notices().forget(&[NoticeTopic::Rollout]);
            }
        }))
    }

    /// Stops the task. A command that is running goes on.
    pub async fn stop(self) {
        self.0.abort();
        let _ = self.0.await;
    }
}

async fn publish_records(membership: &Membership, records: watch::Sender<Arc<RolloutRecords>>) {
    let mut commits = membership.replica.progress();
    let mut known_tags = Arc::new(Vec::new());
    loop {
        commits.mark_unchanged();
        let before = known_tags.clone();
        // Most commits are about something else, and parsing the steps of all nodes is not free.
        let changed = membership.replica.read(move |replica| {
            let tags = Vec::from_iter(replica.documents(ROOT).map(|(_, document)| document.tag()));
            (tags != *before).then(|| (tags, RolloutRecords::of(replica)))
        });
        if let Ok(Some((tags, current))) = changed.await {
            known_tags = Arc::new(tags);
            records.send_replace(Arc::new(current));
        }
        if commits.changed().await.is_err() {
            return;
        }
        sleep(READ_INTERVAL).await;
    }
}

/// Waits until the records change, or at most [`CHECK_INTERVAL`] if `should_poll`.
async fn wait_for_change(records: &mut Records, should_poll: bool) {
    tokio::select! {
        Ok(()) = records.changed() => {}
        () = sleep(CHECK_INTERVAL), if should_poll => {}
        else => pending().await,
    }
}

async fn take_turns(
    node: &Node,
    membership: &Arc<Membership>,
    guests: &Guests,
    host: &impl RolloutHost,
    mut records: Records,
) {
    let me = membership.me;

    sleep(CATCH_UP_DELAY).await;
    loop {
        let current = records.borrow_and_update().clone();
        let roster = membership.roster();
        let now_ms = node.now().wall_ms;
        let last_step = current.last_step(&me);
        if last_step.is_some_and(|step| step.is_shut_down) {
            end_shutdown(node, membership, guests, host).await;
        } else if last_step.is_some_and(|step| step.is_active(now_ms)) {
            if let Some((recorder, rollout)) = &StepRecorder::recover(node, membership).await {
                let work = async {
                    let rollout = rollout.as_ref().ok_or(StepError::Replaced)?;
                    let jobs = Jobs::of(&recorder.step().await, host);
                    let runner =
                        StepRunner { node, membership, guests, host, rollout, recorder, jobs };
                    runner.resume().await
                };
                recorder.hold_lease_during(work).await;
            }
        } else if current.is_turn_of(&me, |node| roster.is_current(node), now_ms)
            && let Some((recorder, rollout)) = &StepRecorder::claim(node, membership).await
        {
            let jobs = Jobs::of(&recorder.step().await, host);
            let runner = StepRunner { node, membership, guests, host, rollout, recorder, jobs };
            recorder.hold_lease_during(runner.perform()).await;
        }

        // The removal of a member, or a correction of the clock, can also change whose turn it is.
        let progress = current.progress(|node| roster.is_current(node), now_ms);
        wait_for_change(&mut records, is_unfinished(progress.as_ref())).await;
    }
}

/// Ends this node's shutdown, whose rollout may have been replaced while the host was off.
async fn end_shutdown(
    node: &Node,
    membership: &Arc<Membership>,
    guests: &Guests,
    host: &impl RolloutHost,
) {
    let records = membership.replica.read(RolloutRecords::of).await.unwrap_or_default();
    let Some(step) = records.last_step(&membership.me).filter(|step| step.is_shut_down) else {
        return;
    };
    let by = membership.labels().maintenance(&membership.me).map(|mark| mark.by.clone());
    let plan = Plan {
        command: SHUTDOWN.to_owned(),
        drain: step.drains,
        by: by.unwrap_or_default(),
        ..Plan::default()
    };
    let rollout = &Rollout { plan, ..Rollout::default() };
    let jobs = Jobs::of(step, host);
    let recorder = &StepRecorder::of(node, membership, step.clone());
    StepRunner { node, membership, guests, host, rollout, recorder, jobs }.end_shutdown().await;
}

fn is_unfinished(progress: Option<&Progress>) -> bool {
    progress.is_some_and(|progress| {
        matches!(progress.state, RolloutState::Running | RolloutState::Failed)
    })
}

/// Raises a notice while the latest rollout has failed. The node at which it failed may be gone or
/// in maintenance, which silences its alerts, so the first of the other members reports it.
async fn report_failure(node: &Node, membership: &Membership, mut records: Records) {
    sleep(CATCH_UP_DELAY).await;
    loop {
        let current = records.borrow_and_update().clone();
        let roster = membership.roster();
        let progress = current.progress(|node| roster.is_current(node), node.now().wall_ms);
        let should_poll = is_unfinished(progress.as_ref());
        let failure = progress.and_then(|progress| failure_notice(membership, &roster, &progress));
        node.notices().set(NoticeTopic::Rollout, failure);
        wait_for_change(&mut records, should_poll).await;
    }
}

/// Returns the notice about a failed rollout, if this node is the one to report it.
fn failure_notice(
    membership: &Membership,
    roster: &Roster,
    progress: &Progress,
) -> Option<NoticeText> {
    if progress.state != RolloutState::Failed {
        return None;
    }
    let failed = progress.current?;
    let labels = membership.labels();
    let candidates = membership.members.alive().into_iter().chain([membership.me]);
    // Prefer a member that is not in maintenance, then one that did not fail, then the lowest id.
    let reporter = candidates
        .min_by_key(|node| (labels.maintenance(node).is_some(), *node == failed, *node))?;
    let message = format!("the rollout has stopped at {}", roster.name_of(&failed));
    let hint = "`peerage rollout status` shows why; then continue or cancel it";
    (reporter == membership.me).then(|| NoticeText::new(message, hint))
}
