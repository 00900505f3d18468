//! Handlers that write to the roster: rename, accept or remove a member, or rename the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::cluster::members::{
    AcceptMember, Accepted, MemberState, RemoveMember, Removed, RenameMember, Renamed,
};
use peerage_api::cluster::node::{RenameDataCenter, RenamedDataCenter};
use peerage_api::{ApiError, ApiResult};
use peerage_backups::jobs::retarget_edits;
use peerage_cluster::roster::{
    self, Member, MembershipState, NodeName, Roster, datacenter_name, datacenter_path, member_path,
};
use peerage_node::node::Node;
use peerage_node::replica::Views;
use peerage_types::id::NodeId;
use tokio::time::{Instant, timeout_at};

use crate::api::agent::run_to_completion;
use crate::api::cluster::status::named_cluster;
use crate::api::failure::{
    bad_request, refused_error, require_membership, resolve_error_to_api, transaction_error_to_api,
};
use crate::api::{Agent, Serve, partition_guard};

/// Maximum time to wait for a member's removal to replicate to the online members, including the
/// removed node.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);

impl Agent {
    pub(in crate::api) async fn rename_member(
        &self,
        caller: &Caller,
        request: RenameMember,
    ) -> ApiResult<Renamed> {
        let membership = require_membership(&self.node)?;
        let name: NodeName = request.name.parse().map_err(|e: roster::NameError| bad_request(e))?;
        let actor = caller.actor();
        // Otherwise a rename to a name that a job has, and back, would redirect that job.
        let editing_jobs = Privilege::GuestBackup.on(Resource::Root);
        let may_edit_jobs = self.visibility_filter(caller).is_allowed(editing_jobs);

        // Check and write in one transaction, so that this node cannot assign the name twice.
        let wants_receipt = false;
        let transaction =
            membership.replica.transact(actor, wants_receipt, move |replica, views| {
                let roster = &views.roster;
                let member = find_current_member(roster, &request.node)?;
                let name_owner =
                    roster.holder_of(name.as_str()).filter(|name_owner| name_owner.id != member.id);
                if let Some(name_owner) = name_owner {
                    let message = format!("the name {name} is taken by {}", name_owner.id.short());
                    return Err(refused_error(message).hint("choose another value"));
                }
                // Write nothing if the name is unchanged. Name conflicts are won by the earlier
                // write, so a rewrite could make the member lose its name.
                let mut edits = Vec::new();
                if member.given_name != name.as_str() {
                    edits.push((member_path(&member.id), Roster::rename_edit(&name)));
                    if may_edit_jobs {
                        edits.extend(retarget_edits(replica, &member.name, name.as_str()));
                    }
                }
                Ok(((member.id, member.name.clone()), edits))
            });
        let ((id, was), _) = transaction.await.map_err(transaction_error_to_api)?;
        Ok(Renamed { name: membership.roster().name_of(&id), id: id.to_string(), was })
    }
}

impl Serve<AcceptMember> for Agent {
    async fn serve(&self, caller: &Caller, request: AcceptMember) -> ApiResult<Accepted> {
        let membership = require_membership(&self.node)?;
        let actor = caller.actor();
        let me = membership.me;
        let wants_receipt = false;
        let transaction = membership.replica.transact(actor, wants_receipt, move |_, views| {
            let roster = &views.roster;
            let member = find_current_member(roster, &request.node)?;
            let why_unaccepted = roster.why_unaccepted(member);
            if why_unaccepted.is_some() && !roster.may_accept(&me) {
                let message =
                    "this node has not been accepted itself, so it cannot accept other nodes";
                return Err(refused_error(message).hint(format!(
                    "run `peerage node accept {}` on a member that is not itself waiting for \
                     acceptance; if all such members are permanently gone, remove them here with \
                     `peerage node remove` and try again",
                    member.name
                )));
            }
            let mut edits = Vec::new();
            if why_unaccepted.is_some() {
                edits.push((member_path(&member.id), Roster::accept_edit(member)));
            }
            let name = member.name.clone();
            Ok((Accepted { name, id: member.id.to_string(), was: why_unaccepted }, edits))
        });
        Ok(transaction.await.map_err(transaction_error_to_api)?.0)
    }
}

impl Serve<RenameDataCenter> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: RenameDataCenter,
    ) -> ApiResult<RenamedDataCenter> {
        let membership = require_membership(&self.node)?;
        let name = datacenter_name(&request.name).map_err(bad_request)?;
        let actor = caller.actor();
        let wants_receipt = false;
        let transaction = membership.replica.transact(actor, wants_receipt, move |_, views| {
            let was = views.roster.datacenter_name.clone();
            let edits =
                (was != name).then(|| (datacenter_path(), Roster::rename_cluster_edit(&name)));
            Ok::<_, ApiError>((was, edits.into_iter().collect()))
        });
        let (was, _) = transaction.await.map_err(transaction_error_to_api)?;
        Ok(RenamedDataCenter { datacenter: named_cluster(&membership), was })
    }
}

impl Agent {
    pub(in crate::api) async fn remove_member(
        &self,
        caller: &Caller,
        request: RemoveMember,
    ) -> ApiResult<Removed> {
        let node = self.node.clone();
        let caller = caller.clone();
        run_to_completion(async move {
            match request.confirm {
                true => confirm_removal(&node, &caller, request).await,
                false => remove_member(&node, &caller, request).await,
            }
        })
        .await
    }
}

async fn confirm_removal(
    node: &Node,
    caller: &Caller,
    request: RemoveMember,
) -> ApiResult<Removed> {
    let membership = require_membership(node)?;
    let roster = membership.roster();
    let target = roster.resolve(&request.node).map_err(|e| resolve_error_to_api(&e))?;
    let name = &target.name;
    if target.removals.is_empty() {
        let message = format!("there is no pending request to remove {name}");
        return Err(
            refused_error(message).hint(format!("to remove it, run `peerage node remove {name}`"))
        );
    }
    if target.is_current() && target.has_removal_vote_from(&membership.me) {
        return Err(still_member_error(target));
    }
    write_removal(node, caller, target.id, RemovalVote::Second).await
}

async fn remove_member(node: &Node, caller: &Caller, request: RemoveMember) -> ApiResult<Removed> {
    let membership = require_membership(node)?;
    let roster = membership.roster();
    let member = find_removable_member(&roster, membership.me, &request.node, RemovalVote::First)?;
    if !request.force {
        partition_guard::check_connectivity_for_removal(
            &membership.horizon,
            &roster.datacenter_name,
            &member.name,
        )
        .await?;
    }
    write_removal(node, caller, member.id, RemovalVote::First).await
}

/// Whether this node requests a removal first, or confirms another node's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RemovalVote {
    First,
    Second,
}

async fn write_removal(
    node: &Node,
    caller: &Caller,
    id: NodeId,
    vote: RemovalVote,
) -> ApiResult<Removed> {
    let membership = require_membership(node)?;
    let me = membership.me;
    let mut online_others = membership.members.alive();
    let is_online = online_others.remove(&id);
    let at_ms = node.now().wall_ms;
    let wants_receipt = true;
    let transaction =
        membership.replica.transact(caller.actor(), wants_receipt, move |_, views| {
            // Another caller may have removed the member meanwhile.
            let roster = &views.roster;
            let member = find_removable_member(roster, me, &id.to_string(), vote)?;
            let edits = vec![(member_path(&id), roster.removal(me, at_ms))];
            Ok::<_, ApiError>((member.name.clone(), edits))
        });
    let (name, acknowledged) = transaction.await.map_err(transaction_error_to_api)?;

    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    let notified: BTreeSet<NodeId> = match &acknowledged.receipts {
        Some(receipts) => {
            receipts
                .wait_for_confirmations(deadline, |nodes| nodes.is_superset(&online_others))
                .await
        }
        None => BTreeSet::new(),
    };

    // A member that is still online can refute its removal. Wait for that before reporting the
    // outcome.
    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    let mut views = membership.replica.views();
    if is_online && can_refute(&views.borrow(), id) {
        let _ = timeout_at(deadline, views.wait_for(|views| !can_refute(views, id))).await;
    }
    let roster = views.borrow().roster.clone();
    if let Some(member) = roster.member(&id).filter(|member| member.is_current()) {
        return Err(still_member_error(member));
    }

    crate::api::revocation::wait_for_second_node(&membership, &acknowledged).await?;
    Ok(Removed {
        name,
        id: id.to_string(),
        state: MemberState::Removed,
        told: notified.iter().map(|id| roster.name_of(id)).collect(),
    })
}

fn can_refute(views: &Views, id: NodeId) -> bool {
    views.roster.member(&id).is_some_and(Member::can_refute)
}

/// Explains why a node is still a member although this node has just requested its removal.
fn still_member_error(member: &Member) -> ApiError {
    let Member { name, .. } = member;
    if member.pending_removal().is_none() {
        return refused_error(format!("{name} is still a member: the removal was not recorded"));
    }
    let message = format!(
        "{name} was not removed: it is online, and this node has already removed {} other members \
         without a second member's confirmation",
        roster::ALONE_MAX
    );
    refused_error(message).hint(format!(
        "run `peerage node confirm {name}` on another member; if there is none, run `peerage \
         leave` on {name}"
    ))
}

/// Resolves a member and checks that this node may remove it.
fn find_removable_member<'a>(
    roster: &'a Roster,
    me: NodeId,
    text: &str,
    vote: RemovalVote,
) -> ApiResult<&'a Member> {
    let member = roster.resolve(text).map_err(|e| resolve_error_to_api(&e))?;
    if member.id == me {
        let message = format!("{} is the node on which you are running this command", member.name);
        return Err(refused_error(message)
            .hint("run `peerage leave` on this node, or remove it from another node"));
    }
    // A removal by one other member alone can still be confirmed after it has taken effect.
    let confirms_lone_removal =
        vote == RemovalVote::Second && member.removed_alone_by().is_some_and(|by| by != me);
    if !confirms_lone_removal && let MembershipState::Removed(ending) = &member.standing {
        let message = format!("{} was already removed by {}", member.name, ending.who);
        return Err(refused_error(message));
    }
    Ok(member)
}

fn find_current_member<'a>(roster: &'a Roster, text: &str) -> ApiResult<&'a Member> {
    let member = roster.resolve(text).map_err(|e| resolve_error_to_api(&e))?;
    if member.is_current() {
        return Ok(member);
    }
    let message = format!("{} is no longer a member of the cluster", member.name);
    Err(refused_error(message))
}
