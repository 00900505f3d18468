//! Observes the replicas of this node, lists them in the cluster's index, and deletes the obsolete ones.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_api::ApiError;
use peerage_api::guests::replication::KeptReplica;
use peerage_guest::vm::replica::ReplicaRequest;
use peerage_guest::vm::{VmContext, VmId, VmOutcome, VmRequest};
use peerage_inventory::vm_index;
use peerage_node::membership::Membership;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use crate::Vms;
use crate::identity::commit_edits;
use crate::worker::{read_error, unexpected_outcome};

/// The time in which changes are coalesced, and the time between two looks at the ages.
const DEBOUNCE: Duration = Duration::from_millis(200);
const INTERVAL: Duration = Duration::from_secs(5);
/// The replicas are listed at least this often, and a deletion is tried at most this often.
const LISTING_INTERVAL: Duration = Duration::from_secs(60);

impl Vms {
    /// Returns when the membership has ended.
    pub(super) async fn keep_replicas(&self, membership: &Membership) {
        let state = &self.0.replication;
        let mut commits = membership.replica.progress();
        let mut listed_at = None;
        let mut undeletable = BTreeSet::new();
        loop {
            commits.mark_unchanged();
            if listed_at.is_none_or(|time: Instant| time.elapsed() >= LISTING_INTERVAL) {
                undeletable.clear();
                listed_at = Some(Instant::now());
                if let Err(error) = self.index_replicas(membership).await {
                    debug!(%error, "cannot list the replicas");
                }
            }
            let has_replicas = self.discard_obsolete(membership, &mut undeletable).await;
            let has_late_replica = self.known_replicas().iter().any(|replica| replica.is_late);
            self.report_replication(|problems| problems.has_late_replica = has_late_replica);

            sleep(DEBOUNCE).await;
            tokio::select! {
                () = state.has_changed.notified() => listed_at = None,
                changed = commits.changed(), if has_replicas => if changed.is_err() { return },
                () = sleep(INTERVAL), if has_replicas => {}
            }
        }
    }

    async fn index_replicas(&self, membership: &Membership) -> Result<(), ApiError> {
        self.list_replicas().await?;
        let uuids = self
            .0
            .replication
            .stored
            .borrow()
            .iter()
            .map(|replica| replica.uuid.to_string())
            .collect();
        let me = membership.me;
        commit_edits(membership, move |replica, _| {
            vm_index::replica_listing_edits(replica, me, &uuids)
        })
        .await
        .map_err(read_error)
    }

    /// Deletes the replicas that their guests' nodes no longer want, and adds those that stay to `undeletable`.
    /// Returns whether the index lists any replica of this node.
    async fn discard_obsolete(
        &self,
        membership: &Membership,
        undeletable: &mut BTreeSet<VmId>,
    ) -> bool {
        let me = membership.me;
        let read = membership.replica.read(move |replica| {
            (
                vm_index::obsolete_on::<VmId>(replica, me),
                vm_index::replicas(replica).any(|(_, node)| node == me),
            )
        });
        let Ok((obsolete, is_indexed)) = read.await else { return true };

        for id in &obsolete - &*undeletable {
            match self.discard_replica(&id).await {
                Ok(()) => info!(vm = %id, "the obsolete replica was deleted"),
                Err(error) => {
                    warn!(vm = %id, %error, "cannot delete the obsolete replica");
                    undeletable.insert(id);
                }
            }
        }
        is_indexed || !self.0.replication.stored.borrow().is_empty()
    }

    pub(super) async fn list_replicas(&self) -> Result<(), ApiError> {
        if !self.has_run_workers().await {
            return Ok(());
        }
        let outcome =
            self.query(VmRequest::Replica(ReplicaRequest::List), VmContext::default()).await?;
        let VmOutcome::Replicas(replicas) = outcome else { return Err(unexpected_outcome()) };
        if replicas.iter().any(|replica| replica.has_pending_log) {
            self.request_recovery();
        }
        self.0.replication.stored.send_replace(replicas);
        Ok(())
    }

    /// Returns the replicas of this node as they were last listed, with their current ages.
    pub fn known_replicas(&self) -> Vec<KeptReplica> {
        let now_ms = self.0.node.now().wall_ms;
        let mut replicas = Vec::new();
        for stored in self.0.replication.stored.borrow().iter().cloned() {
            replicas.push(KeptReplica {
                age_ms: stored.age_ms(now_ms),
                is_late: stored.is_late(now_ms),
                uuid: stored.uuid,
                name: stored.name,
                source_id: stored.source,
                every_s: stored.every_s,
                time_ms: stored.time_ms,
                was_running: stored.was_running,
                storages: stored.storages.into_iter().collect(),
                size: stored.size,
            });
        }
        replicas
    }

    /// Deletes a replica of this node.
    ///
    /// # Errors
    /// A round is writing to it, or its storage is unavailable.
    pub async fn discard_replica(&self, id: &VmId) -> Result<(), ApiError> {
        let request = VmRequest::Replica(ReplicaRequest::Discard(id.clone()));
        self.run_without_job(request, self.settings().await?.context_with_inactive()).await?;
        self.0.replication.has_changed.notify_one();
        Ok(())
    }
}
