//! Handlers that list and acknowledge the problems of VMs.

use std::time::Duration;

use futures_util::StreamExt as _;
use peerage_access_proto::{Caller, Resource};
use peerage_api::guests::health::{AcknowledgeVm, GetVmHealth, NodeVmProblem, VmHealth, VmProblem};
use peerage_api::guests::vms::vm_resource;
use peerage_api::{ApiResult, Operation as _};

use super::AUDIT;
use crate::api::fan_out::FanOut;
use crate::api::members::list_members;
use crate::api::{Agent, Serve, Target};

/// How many members are asked at once, and the timeout.
const LIST_LIMITS: FanOut = FanOut::new(32, Duration::from_secs(5));

impl Serve<GetVmHealth> for Agent {
    async fn serve(&self, caller: &Caller, request: GetVmHealth) -> ApiResult<VmHealth> {
        let only_node = match &request.node {
            Some(node) => Some(self.resolve_node_id(node)?.to_string()),
            // A forwarded request is not forwarded again.
            None if matches!(caller, Caller::Forwarded(_)) => Some(self.id()),
            None => None,
        };
        let visibility = self.visibility_filter(caller);

        let mut health = VmHealth::default();
        if only_node.as_ref().is_none_or(|id| *id == self.id())
            && let Some(status) = self.vms.health()
        {
            health.problems = self.with_this_node(status.problems);
            if status.error.is_some() && visibility.is_allowed(AUDIT.on(Resource::Node(&self.id())))
            {
                health.unknown.push(self.node.name());
            }
        }

        let mut members = list_members(&self.node);
        members.retain(|member| !member.is_self && !member.state.is_gone());
        members.retain(|member| only_node.as_ref().is_none_or(|id| *id == member.id));
        if !members.is_empty() {
            let _permit = self.fan_out_permits.acquire().await;
            let mut answers =
                self.fan_out(caller, members, LIST_LIMITS, |_| GetVmHealth::default());
            while let Some((member, answer)) = answers.next().await {
                let is_known = answer.as_ref().is_ok_and(|answer| answer.unknown.is_empty());
                // A member may report only its own VMs.
                let problems = answer.unwrap_or_default().problems.into_iter();
                health.problems.extend(problems.filter(|entry| entry.node_id == member.id));
                if !is_known && visibility.is_allowed(AUDIT.on(Resource::Node(&member.id))) {
                    health.unknown.push(member.name);
                }
            }
        }

        health.problems.retain(|entry| {
            visibility.is_allowed(AUDIT.on(vm_resource(&entry.node_id, &entry.problem.uuid)))
        });
        health.problems.sort_by_key(|entry| (entry.problem.kind, entry.node.clone()));
        health.unknown.sort();
        Ok(health)
    }
}

impl Serve<AcknowledgeVm> for Agent {
    async fn serve(&self, caller: &Caller, request: AcknowledgeVm) -> ApiResult<VmHealth> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = AcknowledgeVm { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        self.visibility_filter(caller).authorize(AUDIT.on(request.resource()))?;
        let ended = self.vms.acknowledge(&request.uuid, &self.caller_label(caller)).await?;
        Ok(VmHealth { problems: self.with_this_node(ended), unknown: Vec::new() })
    }
}

impl Agent {
    fn with_this_node(&self, problems: Vec<VmProblem>) -> Vec<NodeVmProblem> {
        let entry = |problem| NodeVmProblem { node: self.node.name(), node_id: self.id(), problem };
        problems.into_iter().map(entry).collect()
    }
}
