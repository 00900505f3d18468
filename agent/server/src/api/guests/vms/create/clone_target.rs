//! Clones a VM to another node: the job makes the clone beside its source, migrates it, and starts it.

use futures_util::FutureExt as _;
use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::guests::vms::{CloneOptions, CloneVm, GetVm, GetVmHost, VmDetails, VmResult};
use peerage_inventory::Kind;
use peerage_jobs::JobContext;
use peerage_types::id::NodeId;
use peerage_vms::sentences::describe_delivery;
use peerage_vms::{Delivery, FollowUp};

use crate::api::failure::{refused_error, require_membership};
use crate::api::guests::vms::planner::{Planner, storage_path};
use crate::api::{Agent, Serve};

impl Agent {
    /// Returns the node that gets the clone, unless that is the source's.
    pub(super) fn resolve_clone_target(&self, request: &CloneVm) -> ApiResult<Option<NodeId>> {
        let Some(name) = &request.options.target else { return Ok(None) };
        let target = self.resolve_node_id(name)?;
        Ok((target != self.resolve_node_id(&request.node)?).then_some(target))
    }

    /// Returns the job's last step. `options` then describe only the part that
    /// this node's worker does.
    pub(super) fn plan_delivery(
        &self,
        caller: &Caller,
        planner: &mut Planner<'_>,
        kind: Kind,
        target: NodeId,
        options: &mut CloneOptions,
    ) -> ApiResult<FollowUp> {
        let visibility = self.visibility_filter(caller);
        let node = target.to_string();
        let name = require_membership(&self.node)?.roster().name_of(&target);
        self.vms.check_delivery_target(&target)?;

        // Only a shared storage takes the clone at once. For any other, the migration copies it.
        let mut target_storage = None;
        if let Some(id) = &options.storage {
            visibility.authorize_use(&storage_path(id))?;
            let is_shared =
                planner.context.storages.iter().any(|local| local.id == *id && local.is_shared);
            if !is_shared {
                target_storage = options.storage.take();
            }
        }
        options.target = None;
        let starts = std::mem::take(&mut options.start);
        let own_name = self.node.name();
        planner.notes.push(format!("the clone is made on {own_name}, and then moves to {name}"));

        let may_pass_devices = visibility.authorize_new_passthrough(&node, kind).is_ok();
        let delivery = Delivery {
            target,
            storage: target_storage,
            may_pass_devices,
            context: planner.context.clone(),
        };
        let agent = self.clone();
        let user = self.caller_label(caller);
        Ok(Box::new(move |vm: VmDetails, job: JobContext| {
            async move {
                job.report(&format!("migrating {vm} to {name}", vm = vm.name));
                agent.vms.deliver(&vm, delivery, &job).await?;
                if starts {
                    agent.vms.start_delivered(&vm, target, user).await?;
                }
                let summary = describe_delivery(&vm, &name);
                Ok((summary, VmResult { running: starts, ..vm.into() }))
            }
            .boxed()
        }))
    }

    /// Refuses what would only fail after the copy. The migration makes all other checks.
    /// Only the node that has received the request from its user can ask both other nodes.
    pub(super) async fn check_clone_target(
        &self,
        caller: &Caller,
        request: &CloneVm,
        target: NodeId,
    ) -> ApiResult<()> {
        let CloneVm { node, uuid, options, .. } = request;
        let name = require_membership(&self.node)?.roster().name_of(&target);
        let source = self.serve(caller, GetVm { node: node.clone(), uuid: uuid.clone() }).await?;
        let offer = self.serve(caller, GetVmHost::new(target.to_string(), uuid.kind())).await?;
        if let Some(nic) = source.nets.iter().find(|nic| !offer.networks.contains(&nic.network)) {
            let message =
                format!("{name} has no network {network} that you may use", network = nic.network);
            let hint = "clone the VM on its own node, change the clone's network, and migrate it";
            return Err(refused_error(message).hint(hint).at("target"));
        }
        for disk in source.disks.iter().filter(|disk| !disk.detached) {
            if let Some(id) = options.storage.as_ref().or(disk.storage.as_ref())
                && !offer.storages.contains(id)
            {
                let message = format!("{name} has no active storage {id:.80} that you may use");
                let hint =
                    format!("choose one with --storage: {ids}", ids = offer.storages.join(", "));
                return Err(refused_error(message).hint(hint).at("storage"));
            }
        }
        Ok(())
    }
}
