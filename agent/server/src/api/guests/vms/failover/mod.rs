//! Handlers that show, disarm and arm failover, and the API's part in turning it on for a VM.

mod orphans;
mod recover;
mod replicas;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt as _;
use peerage_access_proto::{Caller, Resource};
use peerage_api::ApiResult;
use peerage_api::cluster::members::Member;
use peerage_api::guests::failover::{
    ArmFailover, DisarmFailover, Disarmament, FailoverNode, FailoverStatus, FailoverVm,
    GetFailover, LeaseState, NODE_TIMEOUT, TakeoverObstacle, WatchdogState,
};
use peerage_api::guests::vms::{VmDetails, vm_resource};
use peerage_guest::vm::failover::{FailoverRequest, LeaseReport, Obstacles};
use peerage_guest::vm::{VmContext, VmOutcome, VmRequest};
use peerage_inventory::failover::disarmament_edit;
use peerage_types::id::NodeId;
use peerage_vms::unexpected_outcome;

use super::AUDIT;
use crate::api::failure::{bad_request, failed_error, refused_error};
use crate::api::fan_out::{FanOut, MemberError};
use crate::api::members::list_members;
use crate::api::{Agent, Serve};

/// How many members are asked at once, and the timeout.
const LIMITS: FanOut = FanOut::new(32, NODE_TIMEOUT);

/// How long a node checks the VMs of one storage.
const CHECKS_TIMEOUT: Duration = Duration::from_secs(20);

const REASON_CHARS_MAX: usize = 200;

impl Serve<GetFailover> for Agent {
    async fn serve(&self, caller: &Caller, request: GetFailover) -> ApiResult<FailoverStatus> {
        let is_forwarded = matches!(caller, Caller::Forwarded(_));
        let records = self.vms.failover_records().await?;
        let mut status = FailoverStatus { disarmed: records.disarmed, ..FailoverStatus::default() };
        let mut members = list_members(&self.node);
        members.retain(|member| {
            let takes_part = member.id.parse().is_ok_and(|id| records.nodes.contains_key(&id));
            // A forwarded request is not forwarded again.
            takes_part && !member.is_self && !is_forwarded
        });

        let takes_part = records.nodes.contains_key(&self.node.id());
        let ask_others = async {
            if members.is_empty() {
                return Vec::new();
            }
            let _permit = self.fan_out_permits.acquire().await;
            self.fan_out(caller, members, LIMITS, |_| request.clone()).collect().await
        };
        let (local, answers) =
            tokio::join!(self.observe_failover(takes_part, &request), ask_others);
        status.merge(local?);
        for (member, answer) in answers {
            status.merge(member_report(member, answer));
        }
        if !is_forwarded {
            explain_absent_nodes(&mut status, &records.nodes);
        }

        let visibility = self.visibility_filter(caller);
        status.vms.retain(|vm| visibility.is_allowed(AUDIT.on(vm_resource(&vm.node_id, &vm.uuid))));
        status.nodes.retain(|node| visibility.is_allowed(AUDIT.on(Resource::Node(&node.id))));
        for vm in &mut status.vms {
            vm.obstacles
                .retain(|obstacle| status.nodes.iter().any(|node| node.name == obstacle.node));
        }
        if !is_forwarded {
            status.conclude();
        }
        Ok(status)
    }
}

/// Returns the part of an answer that a member can vouch for, or else why there is no answer.
fn member_report(member: Member, answer: Result<FailoverStatus, MemberError>) -> FailoverStatus {
    let problem = match answer {
        Ok(mut report) => {
            report.nodes.retain(|node| node.id == member.id);
            for vm in &mut report.vms {
                vm.is_from_owner &= vm.node_id == member.id;
                vm.candidates.retain(|node| *node == member.name);
            }
            return report;
        }
        Err(MemberError::NotAsked) => "it is offline".to_owned(),
        Err(MemberError::TimedOut) => "it has not answered".to_owned(),
        Err(MemberError::Failed(error)) => error.message,
    };
    let Member { name, id, .. } = member;
    let node = FailoverNode { name, id, problem: Some(problem), ..FailoverNode::default() };
    FailoverStatus { nodes: vec![node], ..FailoverStatus::default() }
}

impl Agent {
    /// Returns what this node sees. It starts no worker unless the node takes part in failover.
    async fn observe_failover(
        &self,
        takes_part: bool,
        request: &GetFailover,
    ) -> ApiResult<FailoverStatus> {
        let mut status = FailoverStatus::default();
        let reports = self.vms.failover_reports();
        if !takes_part && reports.is_empty() {
            return Ok(status);
        }

        let context = self.vms.failover_context().await?;
        let host = self.vms.describe_failover_host(&context).await;
        let mut node = FailoverNode { name: self.node.name(), id: self.id(), ..Default::default() };
        match &host {
            Ok(host) => {
                node.watchdog = host.watchdog;
                node.free_memory = Some(host.free_memory);
                node.problem.clone_from(&host.problem);
            }
            Err(error) => node.problem = Some(error.message.clone()),
        }
        let host_problem = node.problem.clone();
        let mut map = self.vms.map_guests().await;

        for (storage, report) in reports {
            let storage_problem =
                report.problem.map(|why| format!("the storage {storage} cannot be read: {why}"));
            // Check whether this node could take over the VMs of the other nodes.
            let has_others = report.vms.iter().any(|vm| !vm.is_own);
            let obstacles = match storage_problem.clone().or_else(|| host_problem.clone()) {
                Some(why) => Err(failed_error(why)),
                None if request.skip_checks || !has_others => Ok(Obstacles::new()),
                None => self.check_takeovers(&storage, &context).await,
            };

            for lease in report.vms {
                // A host that has left the cluster has disarmed its VMs, and keeps them.
                let has_left = !lease.is_own && self.member_name(&lease.node_id).is_none();
                if has_left && lease.lease == LeaseState::Disarmed {
                    continue;
                }
                let mut vm = self.describe_lease(&storage, &lease);
                if storage_problem.is_some() {
                    vm.lease = LeaseState::Unknown;
                    vm.problem = None;
                }
                if lease.is_own {
                    vm.problem = storage_problem.clone().or(vm.problem).or(host_problem.clone());
                    let is_unguarded =
                        vm.lease == LeaseState::Held && node.watchdog != WatchdogState::Armed;
                    if is_unguarded && vm.problem.is_none() {
                        vm.problem = Some("the watchdog of its host is not armed".to_owned());
                    }
                } else if let Some(reason) = self.vms.affinity_obstacle(&mut map, &lease) {
                    vm.obstacles.push(TakeoverObstacle { node: node.name.clone(), reason });
                } else {
                    add_verdict(&mut vm, &node.name, &obstacles);
                }
                status.vms.push(vm);
            }
            node.problem = node.problem.or(storage_problem);
        }
        status.nodes.push(node);
        Ok(status)
    }

    async fn check_takeovers(&self, storage: &str, context: &VmContext) -> ApiResult<Obstacles> {
        if self.is_in_maintenance() {
            return Err(refused_error("it is in maintenance"));
        }
        let request = VmRequest::Failover(FailoverRequest::CheckTakeovers(storage.to_owned()));
        match self.vms.query_within(request, context.clone(), CHECKS_TIMEOUT).await? {
            VmOutcome::Obstacles(obstacles) => Ok(obstacles),
            _ => Err(unexpected_outcome()),
        }
    }

    fn describe_lease(&self, storage: &str, lease: &LeaseReport) -> FailoverVm {
        FailoverVm {
            uuid: lease.id.clone(),
            name: lease.name.clone(),
            node: self.member_name(&lease.node_id).unwrap_or_else(|| lease.node.clone()),
            node_id: lease.node_id.clone(),
            storage: storage.to_owned(),
            memory: lease.memory,
            wanted: lease.wanted,
            lease: lease.lease,
            sequence: lease.sequence,
            is_from_owner: lease.is_own,
            is_ready: false,
            preferred_nodes: self.preferred_names(&lease.preferred_nodes),
            candidates: Vec::new(),
            obstacles: Vec::new(),
            problem: lease.problem.clone(),
        }
    }

    fn member_name(&self, id: &str) -> Option<String> {
        let roster = self.node.membership()?.roster();
        let id: NodeId = id.parse().ok()?;
        roster.is_current(&id).then(|| roster.name_of(&id))
    }

    /// Returns the names of the nodes with these IDs, without those that have left the cluster.
    fn preferred_names(&self, ids: &[String]) -> Vec<String> {
        ids.iter().filter_map(|id| self.member_name(id)).collect()
    }

    /// Replaces the IDs of a VM's preferred nodes by their names.
    pub(super) fn with_preferred_names(&self, mut vm: VmDetails) -> VmDetails {
        if let Some(policy) = &mut vm.failover {
            policy.preferred_nodes = self.preferred_names(&policy.preferred_nodes);
        }
        vm
    }

    /// Returns the IDs of the nodes with these names, each once.
    pub(super) fn preferred_ids(&self, names: &[String]) -> ApiResult<Vec<String>> {
        let mut ids = Vec::new();
        for name in names {
            let id = self
                .resolve_node_id(name)
                .map_err(|error| error.at("preferred_nodes"))?
                .to_string();
            if !ids.contains(&id) {
                ids.push(id);
            }
        }
        Ok(ids)
    }

    /// Disarms failover in the whole cluster, or arms it if `order` is `None`.
    async fn set_disarmament(
        &self,
        caller: &Caller,
        order: Option<Disarmament>,
    ) -> ApiResult<FailoverStatus> {
        let edit = disarmament_edit(order.as_ref());
        self.commit_locally(caller, |_, _, _| Ok(vec![edit])).await?;
        Ok(FailoverStatus { disarmed: order, ..FailoverStatus::default() })
    }
}

/// Gives each VM without a candidate an obstacle for the nodes that do not supervise its storage.
/// Those nodes do not see the VM, so their reports cannot say why they would not take it.
fn explain_absent_nodes(
    status: &mut FailoverStatus,
    supervised: &BTreeMap<NodeId, BTreeSet<String>>,
) {
    for vm in status.vms.iter_mut().filter(|vm| vm.candidates.is_empty()) {
        let storage = &vm.storage;
        for node in status.nodes.iter().filter(|node| node.id != vm.node_id) {
            let storages = node.id.parse().ok().and_then(|id| supervised.get(&id));
            if storages.is_some_and(|storages| !storages.contains(storage)) {
                let reason = format!(
                    "it cannot use {storage} for VMs: the storage must be shared and enabled on \
                     that node, and must either have the content type images or be a lease-storage"
                );
                vm.obstacles.push(TakeoverObstacle { node: node.name.clone(), reason });
            }
        }
    }
}

/// Adds a node to a VM's candidates or to its obstacles. A VM that was not checked gets neither.
fn add_verdict(vm: &mut FailoverVm, node: &str, obstacles: &ApiResult<Obstacles>) {
    let reason = match obstacles {
        Ok(checked) => {
            let Some(obstacle) = checked.get(&vm.uuid) else { return };
            let Some(reason) = obstacle else {
                vm.candidates.push(node.to_owned());
                return;
            };
            reason.clone()
        }
        Err(error) => error.message.clone(),
    };
    vm.obstacles.push(TakeoverObstacle { node: node.to_owned(), reason });
}

impl Serve<DisarmFailover> for Agent {
    async fn serve(&self, caller: &Caller, request: DisarmFailover) -> ApiResult<FailoverStatus> {
        let reason = request.reason.filter(|reason| !reason.trim().is_empty());
        if let Some(reason) = &reason
            && (reason.chars().count() > REASON_CHARS_MAX || reason.contains(char::is_control))
        {
            let message =
                format!("the reason must be one line of at most {REASON_CHARS_MAX} characters");
            return Err(bad_request(message).at("reason"));
        }
        let order = Disarmament { by: self.caller_label(caller), at_ms: self.now_ms(), reason };
        self.set_disarmament(caller, Some(order)).await
    }
}

impl Serve<ArmFailover> for Agent {
    async fn serve(&self, caller: &Caller, _: ArmFailover) -> ApiResult<FailoverStatus> {
        self.set_disarmament(caller, None).await
    }
}
