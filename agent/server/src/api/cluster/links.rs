//! Handlers that show and set this node's links (the addresses that it advertises), and show the
//! network paths to other members.

use std::time::Duration;

use futures_util::future::join_all;
use peerage_access_proto::{Caller, Resource, decide};
use peerage_api::cluster::links::{
    ConfirmLinks, GetLinks, GetNodeLinks, Links, ListReach, OwnLink, PeerLinks, Reach, Reached,
    RequestedLink, ResetLinks, SetLinks,
};
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation};
use peerage_host::clock::rfc3339;
use peerage_host::links::{LinksError, LinksHandle, Origin};
use peerage_mesh::PeerStatus;
use peerage_node::node::Node;
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use peerage_types::links::{Link, LinkError, Priority, validate_and_sort};
use tokio::time::timeout;

use crate::api::failure::{
    bad_request, failed_error, require_membership, resolve_error_to_api, standalone_error,
};
use crate::api::settings::parse_trial_duration;
use crate::api::{Agent, List, Serve, members};

/// Timeout for dialling a member in order to measure its link.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);

impl Serve<GetLinks> for Agent {
    async fn serve(&self, _: &Caller, _: GetLinks) -> ApiResult<Links> {
        Ok(local_links(&self.node, &self.links))
    }
}

fn local_links(node: &Node, handle: &LinksHandle) -> Links {
    let own = handle.own();
    let peers = node.mesh().peers();
    let links = own.links.iter().enumerate().map(|(index, link)| OwnLink {
        address: link.address.to_string(),
        rank: u32::try_from(index + 1).unwrap_or(u32::MAX),
        priority: link.priority.into(),
        name: link.name.clone(),
        interface: link.interface.clone(),
        peers_in: u32::try_from(count_inbound_peers(node, &peers, &link.address))
            .unwrap_or(u32::MAX),
    });
    let (source, layer) = match own.origin {
        Origin::Set => ("set", None),
        Origin::Configured(layer) => ("config", Some(layer)),
        Origin::Interfaces => ("interfaces", None),
        Origin::Listen => ("listen", None),
    };
    let others = members::list_members(node).into_iter();
    let others = others.filter(|m| !m.is_self && !m.state.is_gone());
    Links {
        source: source.into(),
        layer,
        overruled: own.overruled,
        tried_until: own.tried_until_ms.map(rfc3339),
        links: links.collect(),
        peers: others.map(|member| peer_links(node, member)).collect(),
    }
}

/// Counts the peers that dialled `address`. The mesh has one port, so the IP address identifies it.
fn count_inbound_peers(node: &Node, peers: &[PeerStatus], address: &Address) -> usize {
    let resolved = node.mesh().resolve_cached(std::slice::from_ref(address));
    let local_ips = peers.iter().filter(|peer| !peer.dialled).filter_map(|peer| peer.local);
    local_ips.filter(|ip| resolved.iter().any(|at| at.ip() == *ip)).count()
}

impl Serve<GetNodeLinks> for Agent {
    async fn serve(&self, _: &Caller, request: GetNodeLinks) -> ApiResult<PeerLinks> {
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let id = roster.resolve(&request.node).map_err(|e| resolve_error_to_api(&e))?.id;
        // In a large cluster, and just after a start, most members are not connected. Connect, so that
        // there is a path and a latency to report. If that fails, the response has no measurement.
        if membership.members.alive().contains(&id) {
            let _ = timeout(MEASURE_TIMEOUT, membership.mesh.connect(id)).await;
        }
        let id = id.to_string();
        let found = members::list_members(&self.node).into_iter().find(|member| member.id == id);
        // Nodes are never deleted from the roster, so the lookup fails only if this node has just
        // left the cluster.
        found.map(|found| peer_links(&self.node, found)).ok_or_else(standalone_error)
    }
}

fn peer_links(node: &Node, member: Member) -> PeerLinks {
    let id: Option<NodeId> = member.id.parse().ok();
    let peer: Option<PeerStatus> = id.and_then(|id| node.mesh().peer(id));
    PeerLinks {
        name: member.name,
        id: member.id,
        state: member.state,
        address: peer.as_ref().and_then(|peer| peer.path.address()).map(|at| at.to_string()),
        dialled: peer.as_ref().map(|peer| peer.dialled),
        path: member.path,
        rtt_ms: member.rtt_ms,
        addresses: member.addresses,
        seen_at: member.seen_at,
    }
}

impl Serve<SetLinks> for Agent {
    async fn serve(&self, _: &Caller, request: SetLinks) -> ApiResult<Links> {
        let links: Result<Vec<Link>, LinkError> =
            request.links.into_iter().map(parse_link).collect();
        let links = links.and_then(validate_and_sort).map_err(|error| {
            bad_request(error).hint(
                "for example, `peerage links set 10.0.1.5 pve-1.example.org:4747@2`; 1 is the \
                 highest priority",
            )
        })?;
        let result = match request.try_for.map(parse_trial_duration).transpose()? {
            Some(duration) => self.links.try_out(links, duration).await,
            None => self.links.set(Some(links)).await,
        };
        result.map_err(links_error)?;
        Ok(local_links(&self.node, &self.links))
    }
}

impl Serve<ConfirmLinks> for Agent {
    async fn serve(&self, _: &Caller, _: ConfirmLinks) -> ApiResult<Links> {
        let had_trial = self.links.confirm().await.map_err(links_error)?;
        if !had_trial {
            let message = "no link trial is in progress";
            return Err(ApiError::new(ErrorCode::NotFound, message)
                .hint("`peerage links` shows the current links; the trial may have expired"));
        }
        Ok(local_links(&self.node, &self.links))
    }
}

impl Serve<ResetLinks> for Agent {
    async fn serve(&self, _: &Caller, _: ResetLinks) -> ApiResult<Links> {
        self.links.set(None).await.map_err(links_error)?;
        Ok(local_links(&self.node, &self.links))
    }
}

fn links_error(error: LinksError) -> ApiError {
    match error {
        LinksError::Store(_) => failed_error(error)
            .hint("check the disk of the agent's data directory, and the agent's journal"),
        LinksError::Stopping => ApiError::new(ErrorCode::Busy, error.to_string()),
    }
}

fn parse_link(spec: RequestedLink) -> Result<Link, LinkError> {
    let RequestedLink { address, priority, name } = spec;
    let priority = priority.map(Priority::try_from).transpose()?.unwrap_or_default();
    Ok(Link { address: address.parse()?, priority, name })
}

impl Serve<ListReach> for Agent {
    async fn serve(&self, caller: &Caller, request: ListReach) -> ApiResult<List<Reach>> {
        let limit = request.limit.map_or(ListReach::MEMBERS_MAX, |limit| limit.get() as usize);
        let limit = limit.min(ListReach::MEMBERS_MAX);
        let after = request.after.clone().unwrap_or_default();
        let mut members = member_page(&self.node, &after, limit);
        let own_id = self.node.id().to_string();
        // This node adds its own row if it is on the page, or if another member asks for it.
        let has_own_row = matches!(caller, Caller::Forwarded(_))
            || members.iter().any(|member| member.id == own_id);
        if has_own_row && request.measure {
            let alive = members
                .iter()
                .filter(|member| member.state == MemberState::Alive && !member.is_self);
            let policy = self.sign_in.rights().policy();
            let dials = alive
                .filter(|member| {
                    decide(&policy, caller, ListReach::PRIVILEGE.on(Resource::Node(&member.id)))
                        .allows()
                })
                .filter_map(|member| Some(self.node.mesh().connect(member.id.parse().ok()?)));
            // Wait only a third of the timeout, because this request is forwarded to the members in
            // up to two batches that must all respond within two seconds. Members not connected by
            // then are reported as not measured.
            let _ = timeout(MEASURE_TIMEOUT / 3, join_all(dials)).await;
            members = member_page(&self.node, &after, limit);
        }

        let mut rows = Vec::new();
        if has_own_row {
            let to = members.iter().filter(|member| !member.is_self).map(|member| Reached {
                id: member.id.clone(),
                state: member.state.clone(),
                path: member.path.clone(),
                rtt_ms: member.rtt_ms,
            });
            rows.push(Reach { name: self.node.name(), id: own_id, to: to.collect() });
        }

        // Forward the same pagination parameters. The other nodes have the same member list, or
        // soon will, so they return the same page.
        let reported = self.list_from_members(caller, &request, |member| {
            members.iter().any(|listed| listed.id == member.id)
        });
        let reported = reported.await.into_iter();
        // Discard any reachability row that a member reports on behalf of another node.
        rows.extend(
            reported.filter(|(from, row): &(_, Reach)| row.id == *from).map(|(_, row)| row),
        );
        rows.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        Ok(List::from_vec(rows))
    }
}

fn member_page(node: &Node, after: &str, limit: usize) -> Vec<Member> {
    let members = members::list_members(node).into_iter();
    members.filter(|member| !member.state.is_gone() && *member.name > *after).take(limit).collect()
}
