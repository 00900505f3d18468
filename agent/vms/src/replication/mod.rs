//! Replicates this node's guests to other nodes, and keeps their replicas.
//!
//! The `scheduler` runs a *round* for each guest and target, which brings that replica up to date. The `keeper`
//! observes the replicas of this node. No round writes to the cluster's settings: a replica's age is known
//! only where it lies.

mod keeper;
mod plans;
mod scheduler;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Mutex, MutexGuard, PoisonError};

use peerage_api::ApiError;
use peerage_api::guests::replication::{NodeReplication, ReplicatedGuest, RoundStatus};
use peerage_guest::vm::VmId;
use peerage_guest::vm::replica::StoredReplica;
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::sync::{Notify, watch};

pub(crate) use self::plans::RoundOrder;
use crate::Vms;
use crate::worker::read_error;

const LATE_NOTICE: &str = "a replica is late";
const DIVERGED_NOTICE: &str = "another node has a diverged copy of a recovered guest";
const HINT: &str = "`peerage guest replicate --status` shows which guest, and why";

#[derive(Default)]
pub(crate) struct ReplicationState {
    /// The rounds of each guest to each target.
    rounds: Mutex<BTreeMap<(VmId, NodeId), RoundStatus>>,
    /// The replicas of this node, as they were last listed.
    stored: watch::Sender<Vec<StoredReplica>>,
    /// Asks the keeper to list them again.
    pub(crate) has_changed: Notify,
    problems: watch::Sender<Problems>,
}

/// What the notice is about. Everyone sees it, so it names no guest.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Problems {
    has_late_replica: bool,
    has_failing_rounds: bool,
    has_diverged_copy: bool,
}

impl ReplicationState {
    fn rounds(&self) -> MutexGuard<'_, BTreeMap<(VmId, NodeId), RoundStatus>> {
        self.rounds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn update_round(&self, order: &RoundOrder, change: impl FnOnce(&mut RoundStatus)) {
        change(self.rounds().entry((order.vm.clone(), order.target)).or_default());
    }
}

impl Vms {
    /// Runs the rounds and observes the replicas, whenever this node is in a cluster.
    pub async fn run_replication(self) {
        let mut memberships = self.0.node.watch_membership();
        loop {
            let membership = memberships.borrow_and_update().clone();
            tokio::select! {
                () = self.replicate(membership.as_deref()) => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
            self.report_replication(|problems| *problems = Problems::default());
        }
    }

    /// Never returns.
    async fn replicate(&self, membership: Option<&Membership>) {
        if let Some(membership) = membership {
            tokio::join!(self.schedule_rounds(membership), self.keep_replicas(membership));
        }
        pending().await
    }

    fn report_replication(&self, change: impl FnOnce(&mut Problems)) {
        let problems = &self.0.replication.problems;
        problems.send_modify(change);
        let Problems { has_late_replica, has_failing_rounds, has_diverged_copy } =
            *problems.borrow();
        let message = if has_late_replica || has_failing_rounds {
            Some(LATE_NOTICE)
        } else {
            has_diverged_copy.then_some(DIVERGED_NOTICE)
        };
        self.0
            .node
            .notices()
            .set(NoticeTopic::Replication, message.map(|message| NoticeText::new(message, HINT)));
    }

    /// Returns this node's replicated guests, and a new listing of its replicas.
    ///
    /// # Errors
    /// The replicas cannot be listed.
    pub async fn replication(&self) -> Result<NodeReplication, ApiError> {
        let Some(membership) = self.0.node.membership() else {
            return Ok(NodeReplication::default());
        };
        self.list_replicas().await?;

        let mut guests = Vec::new();
        for plan in self.read_plans(&membership).await.map_err(read_error)? {
            let Some(policy) = &plan.policy else { continue };
            let mut rounds = Vec::new();
            for target in plan.targets(membership.me) {
                let status = self.0.replication.rounds().get(&(plan.vm.clone(), target)).cloned();
                rounds.push(RoundStatus {
                    node_id: target.to_string(),
                    ..status.unwrap_or_default()
                });
            }
            guests.push(ReplicatedGuest {
                every_s: policy.every_s,
                storage: policy.storage.clone(),
                bwlimit: policy.bwlimit,
                rounds,
                diverged_on: plan.diverged_on.iter().map(NodeId::to_string).collect(),
                uuid: plan.vm,
                name: plan.name,
                job: plan.job,
            });
        }
        Ok(NodeReplication { guests, replicas: self.known_replicas() })
    }
}
