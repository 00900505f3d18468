//! Records this node's step in the replica, and keeps its lease.

use std::convert::Infallible;
use std::time::Duration;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Actor, Edit, Path, Replica};
use peerage_model::rollout::{Rollout, RolloutRecords, Step, StepPhase};
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_node::replica::{AcknowledgedWrite, TransactionError, Views};
use peerage_types::id::NodeId;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::health::health_notices;

/// The lease of a step, and how often it is renewed. It must outlast a restart of the agent.
const LEASE_MS: u64 = 5 * 60_000;
const RENEW_INTERVAL: Duration = Duration::from_secs(60);

/// The lease during a reboot, when nothing can renew it.
const REBOOT_LEASE_MS: u64 = 30 * 60_000;

/// How long a write waits for the other members.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a refused write is repeated. After a reboot, writes are refused until the clock is set.
const WRITE_TIMEOUT: Duration = Duration::from_secs(180);
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) struct StepRecorder<'a> {
    node: &'a Node,
    membership: &'a Membership,
    /// The lock is held during a write, which keeps the writes in order.
    step: Mutex<Step>,
}

impl<'a> StepRecorder<'a> {
    /// Claims the turn, if it is this node's and another member learns of the claim.
    pub(super) async fn claim(
        node: &'a Node,
        membership: &'a Membership,
    ) -> Option<(Self, Rollout)> {
        let (me, now_ms) = (membership.me, node.now().wall_ms);
        let (notices, had_peers) =
            (health_notices(membership), !membership.members.alive().is_empty());
        let claim = move |replica: &Replica, views: &Views| {
            let records = RolloutRecords::of(replica);
            let is_turn = records.is_turn_of(&me, |node| views.roster.is_current(node), now_ms);
            let rollout = records.latest.clone().filter(|_| is_turn).ok_or(())?;
            if !had_peers && needs_witness(&rollout, &views.roster, me) {
                return Err(());
            }
            let step = Step {
                rollout: rollout.id.clone(),
                attempt: rollout.control.attempt,
                phase: StepPhase::Starting,
                since_ms: now_ms,
                lease_until_ms: now_ms + LEASE_MS,
                // What an earlier attempt has broken must not count as normal.
                notices: records.step(&me).map_or(notices, |earlier| earlier.notices.clone()),
                had_peers,
                ..Step::default()
            };
            let edit = Step::edit(Some(&step), &me);
            Ok(((rollout, step, records.last_step(&me).cloned()), vec![edit]))
        };
        let ((rollout, step, earlier), write) =
            membership.replica.transact(Actor::agent(), true, claim).await.ok()?;
        let recorder = Self { node, membership, step: Mutex::new(step) };
        let (is_witnessed, roster) = (recorder.wait_for_members(write).await, membership.roster());
        let records = membership.replica.read(RolloutRecords::of).await.unwrap_or_default();
        if (is_witnessed || !needs_witness(&rollout, &roster, me))
            && records.upholds_claim(&rollout, &me, |node| roster.is_current(node), now_ms)
        {
            return Some((recorder, rollout));
        }
        recorder.write_or_warn(Step::edit(earlier.as_ref(), &me)).await;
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
            .filter(|it| it.is_active(node.now().wall_ms))?
            .clone();
        let rollout = records.latest.filter(|rollout| rollout.id == step.rollout);
        Some((Self { node, membership, step: Mutex::new(step) }, rollout))
    }

    pub(super) async fn step(&self) -> Step {
        self.step.lock().await.clone()
    }

    /// Renews the lease during `work`, and records its result.
    pub(super) async fn hold_lease_during(&self, work: impl Future<Output = Result<(), String>>) {
        let renewing = async {
            loop {
                sleep(RENEW_INTERVAL).await;
                self.update(|_| {}).await?;
            }
        };
        let result = tokio::select! { result = work => result, result = renewing => result };
        let mut step = self.step().await;
        (step.phase, step.since_ms) = (StepPhase::Done, self.node.now().wall_ms);
        if let Err(why) = result {
            warn!("the rollout failed on this node: {why}");
            (step.phase, step.message) = (StepPhase::Failed, why);
        }
        self.write_or_warn(Step::edit(Some(&step), &self.membership.me)).await;
    }

    pub(super) async fn set_message(&self, message: &str) {
        message.clone_into(&mut self.step.lock().await.message);
    }

    pub(super) async fn enter(&self, phase: StepPhase) -> Result<(), String> {
        let now_ms = self.node.now().wall_ms;
        self.update(|step| (step.phase, step.since_ms) = (phase, now_ms)).await.map(drop)
    }

    /// Records that the host is about to reboot. Fails if no other member learns of it: they may
    /// have given this node up, and have gone on with the next.
    pub(super) async fn enter_reboot(
        &self,
        rollout: &Rollout,
        boot_id: String,
    ) -> Result<(), String> {
        let now_ms = self.node.now().wall_ms;
        let is_witnessed = self.update(|step| {
            (step.phase, step.since_ms, step.boot_id) = (StepPhase::Rebooting, now_ms, boot_id);
            step.lease_until_ms = now_ms + REBOOT_LEASE_MS;
        });
        match is_witnessed.await?
            || !needs_witness(rollout, &self.membership.roster(), self.membership.me)
        {
            true => Ok(()),
            false => Err("not rebooted, because the node reaches no other member".to_owned()),
        }
    }

    /// Changes the step, renews its lease and records it. Fails if the lease has ended.
    async fn update(&self, change: impl FnOnce(&mut Step)) -> Result<bool, String> {
        let (mut step, now_ms) = (self.step.lock().await, self.node.now().wall_ms);
        if !step.is_active(now_ms) {
            return Err(step.failure());
        }
        change(&mut step);
        if step.phase != StepPhase::Rebooting {
            step.lease_until_ms = now_ms + LEASE_MS;
        }
        self.write(Step::edit(Some(&step), &self.membership.me)).await
    }

    /// Writes a record, and returns whether another member has stored it.
    pub(super) async fn write(&self, edit: (Path, Edit)) -> Result<bool, String> {
        let started = Instant::now();
        loop {
            let edits = vec![edit.clone()];
            let write = self
                .membership
                .replica
                .transact(Actor::agent(), true, |_, _| Ok::<_, Infallible>(((), edits)));
            match write.await {
                Ok(((), write)) => return Ok(self.wait_for_members(write).await),
                Err(_) if started.elapsed() < WRITE_TIMEOUT => sleep(WRITE_RETRY_DELAY).await,
                Err(TransactionError::Failed(why)) => return Err(why.to_string()),
            }
        }
    }

    async fn write_or_warn(&self, edit: (Path, Edit)) {
        if let Err(why) = self.write(edit).await {
            warn!("the step of the rollout cannot be recorded: {why}");
        }
    }

    /// Gives the members that are alive some time to store a write. Returns whether any has.
    async fn wait_for_members(&self, write: AcknowledgedWrite) -> bool {
        let Some(receipts) = write.receipts.filter(|it| !it.is_empty()) else { return false };
        let (alive, deadline) =
            (self.membership.members.alive(), Instant::now() + REPLICATION_TIMEOUT);
        let stored =
            receipts.wait_for_confirmations(deadline, |nodes| alive.is_subset(nodes)).await;
        stored.iter().any(|node| *node != self.membership.me)
    }
}

/// Returns whether there is another member that the rollout has not given up.
fn needs_witness(rollout: &Rollout, roster: &Roster, me: NodeId) -> bool {
    roster.others(me).any(|node| !rollout.control.skipped.contains(&node))
}
