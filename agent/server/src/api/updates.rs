//! Handlers that list the pending package updates.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use peerage_api::members::{Member, MemberState};
use peerage_api::updates::{GetUpdates, ListUpdates, NODES_TIMEOUT, NodeUpdates, UpdateDetails};
use peerage_api::{ApiError, Detailed, ErrorCode, Operation as _};
use peerage_model::access::{Caller, Resource};
use peerage_model::helper::{HostRequest, HostResponse};
use peerage_model::node_meta::is_version_0_1;
use tokio::time::{sleep, timeout};

use super::calls::query_string;
use super::failure::require_membership;
use super::members::list_members;
use super::{Agent, ApiResult, List, Serve, Target, authorize};

/// The number of nodes that are asked at once. Each may take seconds to read its package lists.
const CONCURRENCY: usize = 128;

const NO_ANSWER: &str = "the node does not answer";
const TOO_SLOW: &str = "the node is still reading its package lists: try again";

impl Serve<Detailed<ListUpdates>> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        Detailed(request): Detailed<ListUpdates>,
    ) -> ApiResult<List<UpdateDetails>> {
        require_membership(&self.node)?;
        let (policy, mut members) = (self.sign_in.rights().policy(), list_members(&self.node));
        members.retain(|it| {
            !it.state.is_gone()
                && authorize(&policy, caller, GetUpdates::VERB.on(Resource::Node(&it.id))).is_ok()
        });
        Ok(List::from_vec(self.updates_of_members(caller, &members, request.skip_packages).await))
    }
}

impl Serve<Detailed<GetUpdates>> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        Detailed(request): Detailed<GetUpdates>,
    ) -> ApiResult<UpdateDetails> {
        let id = match self.resolve_target(&request.node)? {
            Target::Here => return Ok(self.local_updates(&request).await),
            Target::There(other) => other.id.to_string(),
        };
        let member = list_members(&self.node).into_iter().find(|it| it.id == id);
        let member =
            member.ok_or_else(|| ApiError::new(ErrorCode::NotFound, "there is no such node"))?;
        let updates = timeout(NODES_TIMEOUT, self.updates_of(caller, &member, &request)).await;
        Ok(updates.unwrap_or_else(|_| unanswered(&member, TOO_SLOW)))
    }
}

impl Serve<ListUpdates> for Agent {
    async fn serve(&self, caller: &Caller, request: ListUpdates) -> ApiResult<List<NodeUpdates>> {
        let nodes = self.serve(caller, Detailed(request)).await?.all();
        Ok(List::from_vec(nodes.into_iter().map(|it| it.updates).collect()))
    }
}

impl Serve<GetUpdates> for Agent {
    async fn serve(&self, caller: &Caller, request: GetUpdates) -> ApiResult<NodeUpdates> {
        Ok(self.serve(caller, Detailed(request)).await?.updates)
    }
}

impl Agent {
    /// Returns the summary of each member, in their order.
    pub(super) async fn updates_of_members(
        &self,
        caller: &Caller,
        members: &[Member],
        skip_packages: bool,
    ) -> Vec<UpdateDetails> {
        let request = GetUpdates { summary: true, skip_packages, ..GetUpdates::default() };
        let _permit = self.fan_out_permits.acquire().await;
        let requests =
            Vec::from_iter(members.iter().map(|member| self.updates_of(caller, member, &request)));
        let answers =
            stream::iter(requests).buffer_unordered(CONCURRENCY).take_until(sleep(NODES_TIMEOUT));
        let answers: Vec<UpdateDetails> = answers.collect().await;
        let mut answers =
            BTreeMap::from_iter(answers.into_iter().map(|it| (it.updates.id.clone(), it)));
        let answer = |member: &Member| {
            answers.remove(&member.id).unwrap_or_else(|| unanswered(member, TOO_SLOW))
        };
        members.iter().map(answer).collect()
    }

    async fn updates_of(
        &self,
        caller: &Caller,
        member: &Member,
        request: &GetUpdates,
    ) -> UpdateDetails {
        let other = match self.resolve_target(&member.id) {
            Ok(Target::Here) => return self.local_updates(request).await,
            _ if is_version_0_1(member.version.as_deref()) => {
                return unanswered(
                    member,
                    "the node runs version 0.1: upgrade peerage on it by hand",
                );
            }
            Ok(Target::There(other)) if member.state != MemberState::Down => other,
            _ => return unanswered(member, NO_ANSWER),
        };
        let path = format!("updates/{}?{}", member.id, query_string(request, &["node"]));
        match self.get_from_member::<UpdateDetails>(caller, other, &path).await {
            Ok(mut details) => {
                (details.updates.node, details.updates.id) =
                    (member.name.clone(), member.id.clone());
                details
            }
            Err(error) if error.code == ErrorCode::NodeUnreachable => unanswered(member, NO_ANSWER),
            Err(error) => unanswered(member, &error.message),
        }
    }

    async fn local_updates(&self, request: &GetUpdates) -> UpdateDetails {
        let version = Some(self.node.version().to_owned());
        let updates =
            NodeUpdates { node: self.node.name(), id: self.id(), version, ..Default::default() };
        let GetUpdates { summary, skip_packages, .. } = *request;
        let _permit = match skip_packages {
            true => None,
            false => Some(self.diagnosis_permits.acquire().await),
        };
        let report = match self
            .guests
            .helper()
            .request_host(&HostRequest::CheckUpdates { skip_packages })
            .await
        {
            Ok(HostResponse::Updates(report)) => report,
            response => return NodeUpdates { message: response.err(), ..updates }.into(),
        };
        let is_known = report.error.is_none() && !skip_packages;
        // Only apt has an environment setting that blocks removals in a custom command.
        let blocks_removals =
            report.has_default_upgrade || report.manager.as_deref() == Some("apt");
        let updates = NodeUpdates {
            manager: report.manager,
            pending: is_known.then_some(report.packages.len() as u64),
            lists_age_s: report.refreshed_ms.map(|it| self.now_ms().saturating_sub(it) / 1000),
            reboot_required: Some(report.reboot_required),
            commands: Some(report.commands),
            packages: if summary { Vec::new() } else { report.packages },
            message: report.error,
            ..updates
        };
        let removals = (is_known || !report.removals.is_empty()).then_some(report.removals);
        UpdateDetails { updates, removals, blocks_removals }
    }
}

fn unanswered(member: &Member, why: &str) -> UpdateDetails {
    NodeUpdates {
        node: member.name.clone(),
        id: member.id.clone(),
        version: member.version.clone(),
        message: Some(why.to_owned()),
        ..NodeUpdates::default()
    }
    .into()
}
