//! Records this node's step in the replica, and keeps its lease.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Actor, Edit, Path};
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_node::replica::{AcknowledgedWrite, TransactionError};
use peerage_rollout_proto::{REBOOT_MS, Rollout, RolloutRecords, Step, StepPhase};
use peerage_types::id::NodeId;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::error::StepError;
use super::lease::{LEASE_MS, Lease};

const RENEW_INTERVAL: Duration = Duration::from_secs(60);

/// How long a write waits for the other members.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The same before a reboot. It outlasts the failure detection, so that a member that has just
/// crashed is known to be down by then.
const REBOOT_REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a refused write is repeated. After a reboot, writes are refused until the clock is set.
const WRITE_TIMEOUT: Duration = Duration::from_secs(180);
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Every write asks for receipts, which show the members that have stored it.
const WANTS_RECEIPT: bool = true;

/// How a step has ended, if it has not failed.
pub(super) enum StepOutcome {
    Done,
    /// The rollout was paused or called off before anything was done, so the claim is withdrawn.
    Withdrawn,
}

pub(super) struct StepRecorder<'a> {
    node: &'a Node,
    membership: &'a Membership,
    /// The lock is held during a write, which keeps the writes in order.
    step: Mutex<Step>,
    lease: Mutex<Lease>,
    /// The record that the claim has replaced.
    earlier: Option<Step>,
}

impl<'a> StepRecorder<'a> {
    /// Claims the turn, if it is this node's and another member learns of the claim.
    pub(super) async fn claim(
        node: &'a Node,
        membership: &'a Membership,
    ) -> Option<(Self, Rollout)> {
        let me = membership.me;
        let now_ms = node.now().wall_ms;
        let had_peers = !membership.members.alive().is_empty();
        let was_in_maintenance = membership.labels().maintenance(&me).is_some();
        let claim =
            membership.replica.transact(Actor::agent(), WANTS_RECEIPT, move |replica, views| {
                let records = RolloutRecords::of(replica);
                let is_turn = records.is_turn_of(&me, |node| views.roster.is_current(node), now_ms);
                if !is_turn {
                    return Err(());
                }
                let rollout = records.latest.clone().ok_or(())?;
                if !had_peers && needs_witness(&rollout, &views.roster, me) {
                    return Err(());
                }
                // What an earlier attempt has broken must not count as normal.
                let Step { notices, problems, .. } = records.step(&me).cloned().unwrap_or_default();
                let step = Step {
                    rollout: rollout.id.clone(),
                    attempt: rollout.control.attempt,
                    phase: StepPhase::Starting,
                    since_ms: now_ms,
                    lease_until_ms: now_ms + LEASE_MS,
                    notices,
                    problems,
                    had_peers,
                    drains: rollout.plan.drain,
                    was_in_maintenance,
                    ..Step::default()
                };
                let edit = Step::edit(Some(&step), &me);
                Ok(((rollout, step, records.last_step(&me).cloned()), vec![edit]))
            });
        let ((rollout, step, earlier), write) = claim.await.ok()?;

        // A rival claim or a cancellation may arrive while the members store this one.
        let recorder = Self { earlier, ..Self::of(node, membership, step) };
        let is_witnessed = recorder.wait_for_members(write, REPLICATION_TIMEOUT).await;
        let roster = membership.roster();
        let records = membership.replica.read(RolloutRecords::of).await.unwrap_or_default();
        let lacks_witness = !is_witnessed && needs_witness(&rollout, &roster, me);
        if !lacks_witness
            && records.upholds_claim(&rollout, &me, |node| roster.is_current(node), now_ms)
        {
            info!(rollout = %rollout.id, command = rollout.plan.command, "the step begins");
            return Some((recorder, rollout));
        }
        recorder.write_or_warn(Step::edit(recorder.earlier.as_ref(), &me)).await;
        None
    }

    /// Takes over the step that was in progress when the agent stopped, with its rollout unless
    /// another has replaced it.
    pub(super) async fn recover(
        node: &'a Node,
        membership: &'a Membership,
    ) -> Option<(Self, Option<Rollout>)> {
        let records = membership.replica.read(RolloutRecords::of).await.ok()?;
        let step = records
            .last_step(&membership.me)
            .filter(|step| step.is_active(node.now().wall_ms))?
            .clone();
        info!(rollout = %step.rollout, phase = ?step.phase, "resuming the interrupted step");
        let rollout = records.latest.filter(|rollout| rollout.id == step.rollout);
        Some((Self::of(node, membership, step), rollout))
    }

    pub(super) fn of(node: &'a Node, membership: &'a Membership, step: Step) -> Self {
        let lease = Mutex::new(Lease::of(&step, node.now()));
        Self { node, membership, step: Mutex::new(step), lease, earlier: None }
    }

    pub(super) async fn holds_lease(&self, step: &Step) -> bool {
        self.lease.lock().await.is_held(step, self.node.now())
    }

    pub(super) async fn step(&self) -> Step {
        self.step.lock().await.clone()
    }

    /// Renews the lease during `work`, and records its result.
    pub(super) async fn hold_lease_during(
        &self,
        work: impl Future<Output = Result<StepOutcome, StepError>>,
    ) {
        let renewing = async {
            loop {
                sleep(RENEW_INTERVAL).await;
                // A shutdown is recorded as done before its command starts.
                if self.step().await.phase != StepPhase::Done {
                    self.update(|_| {}).await?;
                }
            }
        };
        let result = tokio::select! { result = work => result, result = renewing => result };
        match result {
            Ok(StepOutcome::Withdrawn) => {
                let rollout = self.step().await.rollout;
                info!(%rollout, "the rollout was paused or called off, so the step is withdrawn");
                self.write_or_warn(Step::edit(self.earlier.as_ref(), &self.membership.me)).await
            }
            result => self.finish(result.map(drop)).await,
        }
    }

    /// Records the result of the step.
    pub(super) async fn finish(&self, result: Result<(), StepError>) {
        let mut step = self.step.lock().await;
        step.since_ms = self.node.now().wall_ms;
        if let Err(why) = result {
            warn!("the rollout failed on this node: {why}");
            step.phase = StepPhase::Failed;
            step.message = why.to_string();
            step.is_shut_down = false;
        } else {
            info!(rollout = %step.rollout, "the step is done");
            step.phase = StepPhase::Done;
        }
        self.write_or_warn(Step::edit(Some(&step), &self.membership.me)).await;
    }

    /// Sets the outcome so far. The next write records it.
    pub(super) async fn set_message(&self, message: &str) {
        message.clone_into(&mut self.step.lock().await.message);
    }

    pub(super) async fn set_shut_down(&self, is_shut_down: bool) {
        self.step.lock().await.is_shut_down = is_shut_down;
    }

    /// Sets the problems that the host has before the step, unless an earlier attempt has.
    pub(super) async fn set_baseline(&self, notices: Vec<String>, problems: BTreeSet<String>) {
        let mut step = self.step.lock().await;
        if step.problems.is_none() {
            step.notices = notices;
            step.problems = Some(problems);
        }
    }

    /// Records what the step is waiting for, until its next phase.
    pub(super) async fn report_wait(&self, why: &str) -> Result<(), StepError> {
        let step = self.step().await;
        // A message can contain a figure that keeps changing, and each write goes to every node.
        if step.phase == StepPhase::Done
            || step
                .waiting_for
                .is_some_and(|previous| without_digits(&previous) == without_digits(why))
        {
            return Ok(());
        }
        self.update(|step| step.waiting_for = Some(why.to_owned())).await.map(drop)
    }

    pub(super) async fn enter(&self, phase: StepPhase) -> Result<(), StepError> {
        let now_ms = self.node.now().wall_ms;
        let updated = self.update(|step| {
            step.phase = phase;
            step.since_ms = now_ms;
            step.waiting_for = None;
        });
        updated.await.map(drop)
    }

    /// Records that the host is about to reboot. Fails if no other member learns of it: they may
    /// have given this node up, and have gone on with the next.
    pub(super) async fn enter_reboot(
        &self,
        rollout: &Rollout,
        boot_id: String,
    ) -> Result<(), StepError> {
        let now_ms = self.node.now().wall_ms;
        let update = self.update(|step| {
            step.phase = StepPhase::Rebooting;
            step.since_ms = now_ms;
            step.boot_id = boot_id;
            step.waiting_for = None;
        });
        let is_witnessed = update.await?;
        if !is_witnessed && needs_witness(rollout, &self.membership.roster(), self.membership.me) {
            return Err(StepError::Isolated);
        }
        Ok(())
    }

    /// Changes the step, renews its lease and records it. Returns whether another member has stored
    /// it, and fails if the lease has ended.
    async fn update(&self, change: impl FnOnce(&mut Step)) -> Result<bool, StepError> {
        let mut step = self.step.lock().await;
        if !self.holds_lease(&step).await {
            return Err(StepError::LeaseEnded(step.failure()));
        }
        let before = step.phase;
        change(&mut step);
        if step.phase != before {
            info!(rollout = %step.rollout, phase = ?step.phase, "the step enters a new phase");
        }
        let was_rebooting = before == StepPhase::Rebooting;
        let is_rebooting = step.phase == StepPhase::Rebooting;

        // A reboot gets one long lease, which is not renewed.
        if !(was_rebooting && is_rebooting) {
            let length_ms = if is_rebooting { REBOOT_MS } else { LEASE_MS };
            step.lease_until_ms = self.lease.lock().await.renew(length_ms, self.node.now());
        }
        let timeout = if is_rebooting { REBOOT_REPLICATION_TIMEOUT } else { REPLICATION_TIMEOUT };
        self.write_within(Step::edit(Some(&step), &self.membership.me), timeout).await
    }

    /// Writes a record, and returns whether another member has stored it.
    pub(super) async fn write(&self, edit: (Path, Edit)) -> Result<bool, StepError> {
        self.write_within(edit, REPLICATION_TIMEOUT).await
    }

    async fn write_within(&self, edit: (Path, Edit), timeout: Duration) -> Result<bool, StepError> {
        let started = Instant::now();
        loop {
            let edits = vec![edit.clone()];
            let write = self
                .membership
                .replica
                .transact(Actor::agent(), WANTS_RECEIPT, |_, _| Ok::<_, Infallible>(((), edits)));
            match write.await {
                Ok(((), write)) => return Ok(self.wait_for_members(write, timeout).await),
                Err(_) if started.elapsed() < WRITE_TIMEOUT => sleep(WRITE_RETRY_DELAY).await,
                Err(TransactionError::Failed(why)) => return Err(why.into()),
            }
        }
    }

    async fn write_or_warn(&self, edit: (Path, Edit)) {
        if let Err(why) = self.write(edit).await {
            warn!("the step of the rollout cannot be recorded: {why}");
        }
    }

    /// Gives the members that are alive some time to store a write. Returns whether any has.
    async fn wait_for_members(&self, write: AcknowledgedWrite, timeout: Duration) -> bool {
        let Some(receipts) = write.receipts.filter(|receipts| !receipts.is_empty()) else {
            return false;
        };
        let alive = self.membership.members.alive();
        let deadline = Instant::now() + timeout;
        let stored =
            receipts.wait_for_confirmations(deadline, |nodes| alive.is_subset(nodes)).await;
        stored.iter().any(|node| *node != self.membership.me)
    }
}

/// Returns whether there is another member that the rollout has not given up.
fn needs_witness(rollout: &Rollout, roster: &Roster, me: NodeId) -> bool {
    roster.others(me).any(|node| rollout.control.needs(&node))
}

fn without_digits(text: &str) -> String {
    text.replace(|character: char| character.is_ascii_digit(), "")
}
