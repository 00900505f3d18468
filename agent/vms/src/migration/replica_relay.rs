//! Runs a round of a replica over the connection of a migration. The guest's node is the source.

use std::sync::Arc;
use std::time::Duration;

use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::replica::{ReplicaOrder, ReplicaRequest};
use peerage_guest::vm::{ByteSize, VmError, VmErrorKind, VmEvent, VmId, VmRequest};
use peerage_inventory::vm_index;
use peerage_jobs::JobContext;
use peerage_node::membership::Membership;
use peerage_types::features::Feature;
use peerage_types::id::NodeId;
use tokio::time::{Instant, sleep};

use super::backup_relay::explain_failure;
use super::protocol::{Control, Frame, Request};
use super::proxy::Meter;
use super::session::{Role, Session, SessionEnd};
use crate::Vms;
use crate::identity::guest_key;
use crate::replication::RoundOrder;
use crate::worker::{failed, unexpected_outcome};

/// How often and how long a migration waits for a round that is in progress.
const BUSY_ATTEMPTS: u32 = 10;
const BUSY_INTERVAL: Duration = Duration::from_millis(300);

impl Vms {
    /// Brings a replica up to date.
    pub(crate) async fn run_round(&self, order: &RoundOrder) -> Result<(), ApiError> {
        let RoundOrder { vm, target, every_s, storage, bwlimit } = order.clone();
        let membership = self.0.node.membership().ok_or_else(unexpected_outcome)?;
        let name = membership.roster().name_of(&target);
        if !membership.roster().is_current(&target) {
            return Err(failed(format!(
                "{name} is no longer a member: choose another node with --to"
            )));
        }
        if !membership.members.alive().contains(&target) {
            return Err(failed(format!("{name} does not answer")));
        }
        if membership.lacks_feature(&target, Feature::Replicas) {
            return Err(failed(format!("{name} cannot keep replicas: upgrade it")));
        }

        let begun = Instant::now();
        let settings = self.settings().await?;
        let control = self.dial(&membership, target, &Request::Replicate(vm.clone())).await?;
        let request =
            ReplicaRequest::Send(ReplicaOrder { vm, peer: target.to_string(), storage, every_s });
        let worker = self
            .start_worker(VmRequest::Replica(request), settings.context_with_inactive())
            .await?;

        let state = &self.0.replication;
        let meter = Arc::new(Meter::new(bwlimit.or(settings.migration.bwlimit)));
        let session = Session {
            membership: &membership,
            control,
            meter: meter.clone(),
            role: Role::Source { job: None },
        };
        let session = session.run(worker, |event| {
            if let VmEvent::Progress(done, total @ 1..) = event {
                let percent = (done.min(total) * 100 / total) as u8;
                state.update_round(order, |status| status.progress = Some(percent));
            }
        });
        let SessionEnd { result, peer } = session.await;
        self.finish(result.map_err(|error| explain_failure(error, peer, &name, cannot_keep)))?;

        state.update_round(order, |status| {
            status.progress = None;
            status.sent = Some(ByteSize(meter.sent()));
            status.elapsed_ms = Some(begun.elapsed().as_millis() as u64);
        });
        Ok(())
    }

    /// Runs a round before a migration to its target. Returns whether that has succeeded.
    pub(super) async fn run_last_round(&self, order: &RoundOrder, job: &JobContext) -> bool {
        job.report("updating the replica on the target");
        let attempts = async {
            for _ in 0..BUSY_ATTEMPTS {
                match self.run_round(order).await {
                    Err(error) if error.code == ErrorCode::Busy => sleep(BUSY_INTERVAL).await,
                    Err(error) => {
                        job.report(&format!("the replica cannot be updated: {}", error.message));
                        break;
                    }
                    Ok(()) => return true,
                }
            }
            false
        };
        tokio::select! {
            has_succeeded = attempts => has_succeeded,
            () = job.cancelled() => false,
        }
    }

    /// Is the target of a round from the peer of `control`.
    pub(super) async fn serve_round(&self, membership: &Membership, control: Control, vm: VmId) {
        let source = control.bulk.peer;
        let worker = async {
            self.check_may_replicate(membership, &vm, source).await?;
            let settings = self
                .settled(&["storage/".to_owned()])
                .await
                .map_err(|why| VmErrorKind::Failed.error(why))?;
            let request = VmRequest::Replica(ReplicaRequest::Receive(vm, source.to_string()));
            self.enable_recovery_at_start().await;
            self.0.guests.helper().start_vm_worker(request, settings.context()).await
        };
        let worker = match worker.await {
            Ok(worker) => worker,
            Err(error) => return control.finish(&Frame::Ended(Some(error))).await,
        };

        let session = Session {
            membership,
            control,
            meter: Arc::new(Meter::unlimited()),
            role: Role::Target,
        };
        let ignore_event = drop;
        session.run(worker, ignore_event).await;
        self.0.replication.has_changed.notify_one();
    }

    /// Refuses the data of a guest that was recovered elsewhere, whose node may not know that yet.
    async fn check_may_replicate(
        &self,
        membership: &Membership,
        vm: &VmId,
        source: NodeId,
    ) -> Result<(), VmError> {
        let uuid = vm.to_string();
        let stale =
            membership.replica.read(move |replica| vm_index::stale_nodes_of(replica, &uuid));
        let stale = stale.await.map_err(|why| VmErrorKind::Busy.error(why))?;
        if stale.contains(&source) {
            return Err(VmErrorKind::Refused.error("the guest was recovered on another node"));
        }
        if self.0.guests.inventory().guest(&guest_key(vm)).is_some()
            && !stale.contains(&membership.me)
        {
            // It may just have left.
            return Err(VmErrorKind::Busy.error("it has a guest with the same UUID"));
        }
        Ok(())
    }
}

fn cannot_keep(name: &str, why: &str) -> String {
    format!("{name} cannot keep the replica: {why}")
}
