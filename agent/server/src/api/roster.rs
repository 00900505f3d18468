//! Handlers that write to the roster: rename, accept or remove a member, or rename the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_api::members::{
    AcceptMember, Accepted, MemberState, RemoveMember, Removed, RenameMember, Renamed,
};
use peerage_api::node::{RenameDataCenter, RenamedDataCenter};
use peerage_api::{ApiError, ErrorCode, Named};
use peerage_cluster::roster::{
    self, Member, NodeName, Roster, Standing, datacenter_name, datacenter_path, member_path,
};
use peerage_crdt::Replica;
use peerage_model::access::Caller;
use peerage_node::node::Node;
use peerage_node::replica::Views;
use peerage_types::id::NodeId;
use tokio::time::{Instant, timeout_at};

use super::agent::to_the_end;
use super::failure::{member, not_transacted, unresolved};
use super::{Agent, Answer, Serve, reach};

/// How long a removal waits to reach the online members, including the removed node.
const TELL_TIMEOUT: Duration = Duration::from_secs(2);

impl Serve<RenameMember> for Agent {
    async fn serve(&self, caller: &Caller, request: RenameMember) -> Answer<Renamed> {
        let membership = member(&self.node)?;
        let name: NodeName = request
            .name
            .parse()
            .map_err(|e: roster::NameError| ApiError::new(ErrorCode::BadRequest, e.to_string()))?;
        let actor = caller.actor();
        // Check and write in one transaction, so that this node cannot assign the name twice.
        let decide = move |_: &Replica, views: &Views| {
            let roster = &views.roster;
            let member = current(roster, &request.node)?;
            let holder = roster.holder_of(name.as_str()).filter(|holder| holder.id != member.id);
            if let Some(holder) = holder {
                let message = format!("the name {name} is taken by {}", holder.id.short());
                return Err(ApiError::new(ErrorCode::Refused, message).hint("choose another"));
            }
            // Write nothing if the name is unchanged, so that the member keeps its earlier claim to
            // it.
            let is_news = member.given_name != name.as_str();
            let edits = is_news.then(|| (member_path(&member.id), Roster::renaming(&name)));
            Ok(((member.id, member.name.clone()), edits.into_iter().collect()))
        };
        let renamed = membership.replica.transact(actor, false, decide).await;
        let ((id, was), _) = renamed.map_err(not_transacted)?;
        Ok(Renamed { name: membership.roster().name_of(&id), id: id.to_string(), was })
    }
}

impl Serve<AcceptMember> for Agent {
    async fn serve(&self, caller: &Caller, request: AcceptMember) -> Answer<Accepted> {
        let membership = member(&self.node)?;
        let actor = caller.actor();
        let me = membership.me;
        let decide = move |_: &Replica, views: &Views| {
            let roster = &views.roster;
            let member = current(roster, &request.node)?;
            let was = roster.why_unaccepted(member);
            if was.is_some() && !roster.may_accept(&me) {
                let message = "this node is not accepted itself, so it can accept nobody";
                return Err(ApiError::new(ErrorCode::Refused, message).hint(format!(
                    "`peerage members accept {}` on a member that is; if all of those are gone for \
                 good, `peerage remove` them, then this node may",
                    member.name
                )));
            }
            let accepting = || (member_path(&member.id), Roster::accepting(member));
            let edits = was.is_some().then(accepting).into_iter().collect();
            Ok((Accepted { name: member.name.clone(), id: member.id.to_string(), was }, edits))
        };
        let accepted = membership.replica.transact(actor, false, decide).await;
        Ok(accepted.map_err(not_transacted)?.0)
    }
}

impl Serve<RenameDataCenter> for Agent {
    async fn serve(&self, caller: &Caller, request: RenameDataCenter) -> Answer<RenamedDataCenter> {
        let membership = member(&self.node)?;
        let name = datacenter_name(&request.name)
            .map_err(|error| ApiError::new(ErrorCode::BadRequest, error.to_string()))?;
        let decide = move |_: &Replica, views: &Views| {
            let was = views.roster.datacenter_name.clone();
            let edits = (was != name).then(|| (datacenter_path(), Roster::calling(&name)));
            Ok::<_, ApiError>((was, edits.into_iter().collect()))
        };
        let renamed = membership.replica.transact(caller.actor(), false, decide).await;
        let (was, _) = renamed.map_err(not_transacted)?;
        let name = membership.roster().datacenter_name.clone();
        let datacenter = Named { name, id: membership.datacenter.to_string() };
        Ok(RenamedDataCenter { datacenter, was })
    }
}

impl Serve<RemoveMember> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveMember) -> Answer<Removed> {
        let (node, caller) = (self.node.clone(), caller.clone());
        to_the_end(async move {
            match request.confirm {
                true => confirm(&node, &caller, request).await,
                false => remove(&node, &caller, request).await,
            }
        })
        .await
    }
}

async fn confirm(node: &Node, caller: &Caller, request: RemoveMember) -> Answer<Removed> {
    let membership = member(node)?;
    let roster = membership.roster();
    let asked = roster.resolve(&request.node).map_err(|e| unresolved(&e))?;
    let name = &asked.name;
    if asked.removals.is_empty() {
        let message = format!("nobody has asked to remove {name}");
        return Err(ApiError::new(ErrorCode::Refused, message)
            .hint(format!("`peerage remove {name}` does so")));
    }
    if asked.is_current() && asked.was_asked_out_by(&membership.me) {
        return Err(not_out_yet(asked));
    }
    put_out(node, caller, asked.id, Word::Second).await
}

async fn remove(node: &Node, caller: &Caller, request: RemoveMember) -> Answer<Removed> {
    let membership = member(node)?;
    let roster = membership.roster();
    let member = removable(&roster, membership.me, &request.node, Word::First)?;
    if !request.force {
        reach::check_removal(&membership.horizon, &roster.datacenter_name, &member.name).await?;
    }
    put_out(node, caller, member.id, Word::First).await
}

/// Whether this node requests a removal first, or confirms another node's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Word {
    First,
    Second,
}

async fn put_out(node: &Node, caller: &Caller, id: NodeId, word: Word) -> Answer<Removed> {
    let membership = member(node)?;
    let me = membership.me;
    let mut expected = membership.members.alive();
    let is_there = expected.remove(&id);
    let at_ms = node.now().wall_ms;
    let decide = move |_: &Replica, views: &Views| {
        // Another caller may have removed the member meanwhile.
        let roster = &views.roster;
        let member = removable(roster, me, &id.to_string(), word)?;
        let edits = vec![(member_path(&id), roster.removal(me, at_ms))];
        Ok::<_, ApiError>((member.name.clone(), edits))
    };
    let removed = membership.replica.transact(caller.actor(), true, decide).await;
    let (name, acknowledged) = removed.map_err(not_transacted)?;
    let deadline = Instant::now() + TELL_TIMEOUT;
    let told: BTreeSet<NodeId> = match &acknowledged.receipts {
        Some(receipts) => receipts.until(deadline, |nodes| nodes.is_superset(&expected)).await,
        None => BTreeSet::new(),
    };
    // Report the roster's state after the write, once the member has had time to refute the
    // removal.
    let deadline = Instant::now() + TELL_TIMEOUT;
    let mut views = membership.replica.views();
    let may_object = |views: &Views| views.roster.member(&id).is_some_and(Member::may_object);
    if is_there && may_object(&views.borrow()) {
        let _ = timeout_at(deadline, views.wait_for(|views| !may_object(views))).await;
    }
    let roster = views.borrow().roster.clone();
    if let Some(member) = roster.member(&id).filter(|member| member.is_current()) {
        return Err(not_out_yet(member));
    }
    Ok(Removed {
        name,
        id: id.to_string(),
        state: MemberState::Removed,
        told: told.iter().map(|id| roster.name_of(id)).collect(),
    })
}

/// Explains why a node is still a member although this node has just requested its removal.
fn not_out_yet(member: &Member) -> ApiError {
    let Member { name, .. } = member;
    if member.asked_out().is_none() {
        let message = format!("{name} still belongs: its record does not hold the removal");
        return ApiError::new(ErrorCode::Refused, message);
    }
    let message = format!(
        "{name} stays for now: it is there, and this node has removed {} others on its word alone",
        roster::ALONE_MAX
    );
    ApiError::new(ErrorCode::Refused, message).hint(format!(
        "`peerage members confirm {name}` on another member removes it; where there is no other, \
             `peerage leave` on {name} itself takes it out"
    ))
}

/// Resolves a member and checks that this node may remove it.
fn removable<'a>(roster: &'a Roster, me: NodeId, text: &str, word: Word) -> Answer<&'a Member> {
    let member = roster.resolve(text).map_err(|e| unresolved(&e))?;
    if member.id == me {
        let message = format!("{} is this very node", member.name);
        return Err(ApiError::new(ErrorCode::Refused, message)
            .hint("`peerage leave` takes this node out; another node can remove it"));
    }
    let is_second = word == Word::Second && member.removed_alone_by().is_some_and(|by| by != me);
    if let (Standing::Removed(ending), false) = (&member.standing, is_second) {
        let message = format!("{} was removed already, by {}", member.name, ending.who);
        return Err(ApiError::new(ErrorCode::Refused, message));
    }
    Ok(member)
}

fn current<'a>(roster: &'a Roster, text: &str) -> Answer<&'a Member> {
    let member = roster.resolve(text).map_err(|e| unresolved(&e))?;
    if member.is_current() {
        return Ok(member);
    }
    let message = format!("{} no longer belongs to the Data Center", member.name);
    Err(ApiError::new(ErrorCode::Refused, message))
}
