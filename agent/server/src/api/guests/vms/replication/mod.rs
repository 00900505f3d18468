//! Handlers that replicate guests to other nodes, and that show and delete their replicas.
//!
//! Policies and jobs are replicated settings, so any node can write them. The guest's node notices
//! them, and runs the rounds.

mod jobs;
mod policy;
mod status;

use peerage_access_proto::{Caller, Privilege};
use peerage_api::guests::replication::{DiscardReplica, ReplicationChange};
use peerage_api::guests::vms::vm_resource;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};

pub(super) use self::policy::check_is_owner;
use super::AUDIT;
use crate::api::agent::run_to_completion;
use crate::api::{Agent, Serve, Target};

impl Serve<DiscardReplica> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: DiscardReplica,
    ) -> ApiResult<ReplicationChange> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = DiscardReplica { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let uuid = request.uuid;
        let node = self.node.name();
        let visibility = self.visibility_filter(caller);
        let replicas = self.vms.replication().await?.replicas;
        let Some(kept) = replicas.into_iter().find(|kept| {
            kept.uuid == uuid
                && visibility.is_allowed(AUDIT.on(vm_resource(&kept.source_id, &uuid)))
        }) else {
            let error =
                ApiError::new(ErrorCode::NotFound, format!("{node} has no replica of the guest"));
            return Err(error.hint("`peerage guest replicate --status` lists the replicas"));
        };
        visibility.authorize(Privilege::GuestMigrate.on(vm_resource(&kept.source_id, &uuid)))?;

        let name = kept.name;
        let subject = format!("guest-on/{}/{}/{uuid}", kept.source_id, uuid.engine());
        let record = TaskRecord::new("guest.discard-replica", &format!("{node}/{name}"), subject);
        let task = self.node.tasks().begin_unlisted(record.by(&self.caller_label(caller)));
        let vms = self.vms.clone();
        run_to_completion(async move {
            let result = vms.discard_replica(&uuid).await;
            match &result {
                Ok(()) => task.end(TaskStatus::Ok, ""),
                Err(error) => task.end(TaskStatus::Failed, &error.message),
            }
            result
        })
        .await?;
        Ok(ReplicationChange { message: format!("the replica of {name} on {node} was deleted") })
    }
}
