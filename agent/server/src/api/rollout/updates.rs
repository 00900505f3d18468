//! Handlers that list the pending package updates.

use std::collections::BTreeMap;

use futures_util::StreamExt as _;
use peerage_access_proto::{Caller, Resource};
use peerage_api::cluster::members::Member;
use peerage_api::rollout::updates::{GetUpdates, ListUpdates, NODES_TIMEOUT, NodeUpdates};
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation as _};
use peerage_helper_proto::{HostRequest, HostResponse};
use tokio::time::timeout;

use crate::api::failure::require_membership;
use crate::api::fan_out::{FanOut, MemberError};
use crate::api::members::list_members;
use crate::api::{Agent, List, Serve, Target, authorize};

/// Many nodes are asked at once, since each may take seconds to read its package lists.
const LIMITS: FanOut = FanOut { asks_suspects: true, ..FanOut::new(128, NODES_TIMEOUT) };

const NO_ANSWER: &str = "the node does not answer";
const TOO_SLOW: &str = "the node is still reading its package lists: try again";

impl Serve<ListUpdates> for Agent {
    async fn serve(&self, caller: &Caller, request: ListUpdates) -> ApiResult<List<NodeUpdates>> {
        require_membership(&self.node)?;
        let policy = self.sign_in.rights().policy();
        let mut members = list_members(&self.node);
        members.retain(|member| {
            !member.state.is_gone()
                && authorize(&policy, caller, GetUpdates::PRIVILEGE.on(Resource::Node(&member.id)))
                    .is_ok()
        });
        Ok(List::from_vec(self.updates_of_members(caller, &members, request.skip_packages).await))
    }
}

impl Serve<GetUpdates> for Agent {
    async fn serve(&self, caller: &Caller, request: GetUpdates) -> ApiResult<NodeUpdates> {
        let id = match self.resolve_target(&request.node)? {
            Target::Here => return Ok(self.local_updates(&request).await),
            Target::There(other) => other.id.to_string(),
        };
        let member = list_members(&self.node).into_iter().find(|member| member.id == id);
        let member =
            member.ok_or_else(|| ApiError::new(ErrorCode::NotFound, "there is no such node"))?;
        Ok(self.updates_of(caller, &[member], &request).await.remove(0))
    }
}

impl Agent {
    /// Returns the summary of each member, in their order.
    pub(super) async fn updates_of_members(
        &self,
        caller: &Caller,
        members: &[Member],
        skip_packages: bool,
    ) -> Vec<NodeUpdates> {
        let request = GetUpdates { summary: true, skip_packages, ..GetUpdates::default() };
        let _permit = self.fan_out_permits.acquire().await;
        self.updates_of(caller, members, &request).await
    }

    /// Returns the response of each member, in their order.
    async fn updates_of(
        &self,
        caller: &Caller,
        members: &[Member],
        request: &GetUpdates,
    ) -> Vec<NodeUpdates> {
        let mut asked = members.to_vec();
        asked.retain(|member| !member.is_self);
        let others = self.fan_out(caller, asked, LIMITS, |member| GetUpdates {
            node: member.id.clone(),
            ..*request
        });
        let local = async {
            let member = members.iter().find(|member| member.is_self)?;
            let updates = timeout(NODES_TIMEOUT, self.local_updates(request)).await;
            Some((member.clone(), updates.map_err(|_| MemberError::TimedOut)))
        };
        let (local, others) = tokio::join!(local, others.collect::<Vec<_>>());

        let mut answers = BTreeMap::from_iter(
            local.into_iter().chain(others).map(|(member, report)| (member.id, report)),
        );
        let updates = members.iter().map(|member| match answers.remove(&member.id) {
            Some(Ok(updates)) => {
                NodeUpdates { node: member.name.clone(), id: member.id.clone(), ..updates }
            }
            Some(Err(MemberError::TimedOut)) => unanswered(member, TOO_SLOW),
            Some(Err(MemberError::Failed(error))) if error.code != ErrorCode::NodeUnreachable => {
                unanswered(member, &error.message)
            }
            Some(Err(_)) | None => unanswered(member, NO_ANSWER),
        });
        updates.collect()
    }

    async fn local_updates(&self, request: &GetUpdates) -> NodeUpdates {
        let version = Some(self.node.version().to_owned());
        let updates =
            NodeUpdates { node: self.node.name(), id: self.id(), version, ..Default::default() };
        let GetUpdates { summary, skip_packages, .. } = *request;
        let _permit =
            if skip_packages { None } else { Some(self.diagnosis_permits.acquire().await) };
        let check = HostRequest::CheckUpdates { skip_packages };
        let report = match self.guests.helper().request_host(&check).await {
            Ok(HostResponse::Updates(report)) => report,
            Ok(_) => return updates,
            Err(error) => return NodeUpdates { message: Some(error.to_string()), ..updates },
        };
        let is_known = report.error.is_none() && !skip_packages;
        // Only apt has an environment setting that blocks removals in a custom command.
        let blocks_removals =
            report.has_default_upgrade || report.manager.as_deref() == Some("apt");
        NodeUpdates {
            manager: report.manager,
            pending: is_known.then_some(report.packages.len() as u64),
            lists_age_s: report
                .refreshed_ms
                .map(|time_ms| self.now_ms().saturating_sub(time_ms) / 1000),
            reboot_required: Some(report.reboot_required),
            commands: Some(report.commands),
            packages: if summary { Vec::new() } else { report.packages },
            message: report.error,
            removals: (is_known || !report.removals.is_empty()).then_some(report.removals),
            blocks_removals,
            ..updates
        }
    }
}

fn unanswered(member: &Member, why: &str) -> NodeUpdates {
    NodeUpdates {
        node: member.name.clone(),
        id: member.id.clone(),
        version: member.version.clone(),
        message: Some(why.to_owned()),
        ..NodeUpdates::default()
    }
}
