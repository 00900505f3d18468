//! Handlers for this node's status and lifecycle: create, join, reconnect, reset and leave.

use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::cluster::node as api;
use peerage_api::cluster::node::{
    CheckJoin, ClockStatus, CreateDataCenter, Created, Departure, GetStatus, IdentityReset, Join,
    JoinCheck, JoinChecks, JoinStep, Joined, Leave, Meet, Notice, ReconnectOutcome, ResetIdentity,
    SettingsSummary, Status, Traffic, UnreachedSeed, Web,
};
use peerage_api::{ApiResult, Named};
use peerage_backups::lineage::FormerMember;
use peerage_cluster::admission::check::Check;
use peerage_cluster::invitation::JoinInformation;
use peerage_host::clock::rfc3339;
use peerage_node::admission::join::JoinError;
use peerage_node::admission::steps::Step;
use peerage_node::membership::Membership;
use peerage_node::node::{self, Node, NodeError, SeedReconnectResult};
use peerage_types::address::Address;
use peerage_types::id::DataCenterId;
use peerage_types::links::LinkAddress;
use peerage_types::notice::{self, NoticeTopic};
use peerage_types::skew::{Estimate, Level};
use tokio::time::timeout;

use crate::api::agent::run_to_completion;
use crate::api::failure::{
    bad_request, node_error, refused_error, require_membership, write_error_to_api,
};
use crate::api::redaction::NoticeFilter;
use crate::api::writes::quota;
use crate::api::{Agent, Serve, VisibilityFilter, WebStatus, members};

/// How long the status waits for the end of a membership to complete.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(8);

impl Serve<GetStatus> for Agent {
    async fn serve(&self, caller: &Caller, _: GetStatus) -> ApiResult<Status> {
        let mut memberships = self.node.watch_membership();
        let filter = self.visibility_filter(caller).notice_filter();
        memberships.mark_unchanged();
        let status = collect_node_status(self, filter).await;
        // The replica stops before a membership that has ended is withdrawn.
        if status.is_err() && timeout(TRANSITION_TIMEOUT, memberships.changed()).await.is_ok() {
            return collect_node_status(self, filter).await;
        }
        status
    }
}

/// Collects the status of this node.
pub(crate) async fn collect_node_status(agent: &Agent, filter: NoticeFilter) -> ApiResult<Status> {
    let counts = members::count_members_by_state(&agent.node);
    let node = &agent.node;
    let membership = node.membership();
    let mut settings = SettingsSummary::default();
    if let Some(membership) = &membership {
        let journal_bytes = node.journal_bytes();
        let summary = membership.replica.read(move |replica| SettingsSummary {
            documents: replica.count() as u64,
            digest: replica.digest(),
            bytes: replica.bytes() as u64,
            conflicts: replica.conflicts().map(|(_, fields)| fields.len() as u64).sum(),
            room: quota::settings_usage(replica, journal_bytes),
        });
        settings = summary.await.map_err(write_error_to_api)?;
    }
    let notice = node.notice();
    let state = match (&membership, &notice) {
        (Some(_), _) => "member",
        (None, _) if node.has_duplicate_identity() => "refused",
        (None, Some(notice)) if notice.removed => "removed",
        (None, _) => "standalone",
    };
    let clock = membership.as_ref().map(|membership| *membership.time.borrow());
    node.update_name_notice();
    let to_api = |(topic, notice): (_, &_)| notice_to_api(topic, notice, filter);
    let notices: Vec<Notice> = node.notices().subscribe().borrow().active().map(to_api).collect();
    let totals = node.mesh().totals();
    Ok(Status {
        datacenter: membership.map(|membership| named_cluster(&membership)),
        node: api::Node { name: node.name(), id: node.id().to_string(), state: state.into() },
        members: counts,
        settings,
        version: node.version().to_owned(),
        uptime_s: node.now().mono.as_secs(),
        boot: node.boot(),
        addresses: node.addresses().iter().map(ToString::to_string).collect(),
        traffic: Traffic {
            bytes_in: totals.bytes_in,
            bytes_out: totals.bytes_out,
            counters: totals.named().map(|(name, count)| (name.to_owned(), count)).collect(),
        },
        notice: notices.first().cloned(),
        notices,
        web: Some(web_status_to_api(&agent.web).await),
        joining: node
            .steps()
            .completed_steps()
            .map(|steps| steps.into_iter().map(join_step_to_api).collect()),
        clock: clock.and_then(|clock| {
            clock.estimate.map(|Estimate { ahead_ms, peers }| ClockStatus {
                ahead_ms,
                peers: u32::try_from(peers).unwrap_or(u32::MAX),
                refusing: clock.level == Level::Refusing,
            })
        }),
    })
}

fn join_step_to_api(step: Step) -> JoinStep {
    let after_ms = u64::try_from(step.after.as_millis()).unwrap_or(u64::MAX);
    JoinStep { step: step.word.to_owned(), detail: step.detail, after_ms }
}

async fn web_status_to_api(web_status: &WebStatus) -> Web {
    match web_status {
        WebStatus::Off => {
            Web { message: Some("turned off (web = \"off\")".into()), ..Web::default() }
        }
        WebStatus::Failed(why) => Web { message: Some(why.clone()), ..Web::default() },
        WebStatus::Serving { address, certificate } => match certificate.current().await {
            Ok(current) => Web {
                port: Some(address.port()),
                fingerprint: Some(current.fingerprint.clone()),
                expires: Some(rfc3339(current.expires_ms)),
                message: None,
            },
            Err(error) => {
                let message = Some(error.to_string());
                Web { port: Some(address.port()), message, ..Web::default() }
            }
        },
    }
}

pub(crate) fn notice_to_api(
    topic: NoticeTopic,
    notice: &notice::Notice,
    filter: NoticeFilter,
) -> Notice {
    let (message, hint) =
        filter.replacement_text(topic.kind()).unwrap_or((&notice.message, &notice.hint));
    Notice {
        kind: Some(topic.kind().to_owned()),
        message: message.to_owned(),
        hint: Some(hint.to_owned()),
        since: Some(rfc3339(notice.since_ms)),
        times: notice.times,
    }
}

impl Serve<CreateDataCenter> for Agent {
    async fn serve(&self, caller: &Caller, request: CreateDataCenter) -> ApiResult<Created> {
        let node = self.node.clone();
        let actor = caller.actor();
        run_to_completion(async move {
            let membership = node.create(&request.name, actor).await.map_err(node_error)?;
            Ok(Created {
                datacenter: named_cluster(&membership),
                node: Named { name: node.name(), id: node.id().to_string() },
            })
        })
        .await
    }
}

impl Agent {
    pub(in crate::api) async fn join(&self, _: &Caller, request: Join) -> ApiResult<Joined> {
        let node = self.node.clone();
        run_to_completion(async move { join_cluster(&node, request).await }).await
    }
}

async fn join_cluster(node: &Node, request: Join) -> ApiResult<Joined> {
    let Join { token, name, password, replace } = request;
    let joined = node.join(&token, password.as_deref(), name.as_deref(), replace).await;
    let (membership, seed, already) = match joined {
        Ok((membership, seed)) => (membership, seed, false),
        // The node is already a member of the inviting cluster. Use the invitation to reconnect,
        // because it contains the current addresses of other members.
        Err(NodeError::AlreadyMember { id, .. }) if is_for_cluster(&token, id) => {
            if let Some(name) = name.filter(|name| *name != node.name()) {
                let is = node.name();
                let message =
                    format!("this node is already a member, named {is}, so --name has no effect");
                let hint = format!("to rename it, run `peerage node rename {is} {name}`");
                return Err(refused_error(message).hint(hint));
            }
            let met = node.reconnect(&token).await.map_err(node_error)?.met;
            let membership = require_membership(node)?;
            let names: Vec<_> = met.iter().map(|id| membership.roster().name_of(id)).collect();
            (membership, names.join(", "), true)
        }
        Err(error) => return Err(node_error(error)),
    };

    // The seed's edits of a takeover may or may not have arrived yet.
    let me = node.id();
    let own_name = node.name();
    let predecessor = membership.replica.read(move |replica| {
        let vacancy = FormerMember::vacancy_for(replica, me, &own_name);
        let mut members = FormerMember::all(replica).into_iter();
        vacancy.or_else(|| members.find(|(_, member)| member.successor == Some(me)))
    });
    let succeeds = predecessor.await.ok().flatten().map(|(_, member)| member.name);
    Ok(Joined {
        succeeds,
        datacenter: named_cluster(&membership),
        node: Named { name: node.name(), id: node.id().to_string() },
        seed,
        members: u32::try_from(membership.roster().count()).unwrap_or(u32::MAX),
        already,
    })
}

impl Serve<CheckJoin> for Agent {
    async fn serve(&self, _: &Caller, request: CheckJoin) -> ApiResult<JoinChecks> {
        let CheckJoin { token, name, password, replace, addresses } = request;
        let port = self.node.addresses().first().map_or(0, Address::port);
        let addresses = addresses.iter().map(|address| {
            Ok(address.parse::<LinkAddress>().map_err(bad_request)?.with_port(port))
        });
        let addresses = addresses.collect::<ApiResult<_>>()?;

        let join_check = node::CheckJoin { token, password, name, replace, addresses };
        let checked = self.node.check_join(&join_check).await;
        let (failure, seed) = match checked {
            Ok(seed) => (None, Some(seed)),
            Err(error) => {
                let NodeError::Join(cause) = &error else { return Err(node_error(error)) };
                let (check, seed) = match cause {
                    JoinError::Refused { member, refusal } => {
                        (refusal.check(), Some(member.clone()))
                    }
                    _ => (Check::Seed, None),
                };
                (Some((check, node_error(error))), seed)
            }
        };

        // The checks before the failed one have passed, and later ones have no result.
        let checks = Check::ALL.map(|check| {
            let (passes, error) = match &failure {
                None => (Some(true), None),
                Some((failed, _)) if check < *failed => (Some(true), None),
                Some((failed, error)) if check == *failed => (Some(false), Some(error.clone())),
                Some(_) => (None, None),
            };
            let (message, hint) = error.map(|error| (error.message, error.hint)).unzip();
            JoinCheck { check: check.as_str().to_owned(), passes, message, hint: hint.flatten() }
        });
        Ok(JoinChecks { passes: failure.is_none(), seed, checks: checks.into() })
    }
}

/// Returns whether Join Information belongs to this cluster.
fn is_for_cluster(token: &str, datacenter: DataCenterId) -> bool {
    let information = JoinInformation::parse(token);
    information.is_ok_and(|information| information.invitation.terms().datacenter == datacenter)
}

impl Serve<Meet> for Agent {
    async fn serve(&self, _: &Caller, request: Meet) -> ApiResult<ReconnectOutcome> {
        let node = self.node.clone();
        run_to_completion(async move { reconnect_to_cluster(&node, request).await }).await
    }
}

async fn reconnect_to_cluster(node: &Node, request: Meet) -> ApiResult<ReconnectOutcome> {
    let SeedReconnectResult { met, missed } =
        node.reconnect(&request.token).await.map_err(node_error)?;
    let membership = require_membership(node)?;
    let roster = membership.roster();
    let met = met.iter().map(|id| Named { name: roster.name_of(id), id: id.to_string() });
    let missed = missed.iter().map(|(id, message)| UnreachedSeed {
        name: roster.name_of(id),
        id: id.to_string(),
        message: message.clone(),
    });
    Ok(ReconnectOutcome {
        datacenter: named_cluster(&membership),
        met: met.collect(),
        missed: missed.collect(),
    })
}

impl Serve<ResetIdentity> for Agent {
    async fn serve(&self, _: &Caller, request: ResetIdentity) -> ApiResult<IdentityReset> {
        let node = self.node.clone();
        run_to_completion(async move { reset_identity(&node, request).await }).await
    }
}

async fn reset_identity(node: &Node, request: ResetIdentity) -> ApiResult<IdentityReset> {
    if !request.identity {
        let message = "the request must say what to reset, such as the identity";
        return Err(bad_request(message).hint("{\"identity\": true}"));
    }
    let renewed = node.reset_identity().await.map_err(node_error)?;
    Ok(IdentityReset {
        node: Named { name: node.name(), id: renewed.is.to_string() },
        was: renewed.was.map(|was| was.to_string()),
        backup: renewed.backup.map(|backup| backup.display().to_string()),
        old_key: renewed.old_key.map(|key| key.display().to_string()),
    })
}

impl Agent {
    pub(in crate::api) async fn leave(
        &self,
        caller: &Caller,
        request: Leave,
    ) -> ApiResult<Departure> {
        let node = self.node.clone();
        let visibility = self.visibility_filter(caller);
        run_to_completion(async move { leave_cluster(&node, &visibility, request).await }).await
    }
}

async fn leave_cluster(
    node: &Node,
    visibility: &VisibilityFilter,
    request: Leave,
) -> ApiResult<Departure> {
    let farewell =
        node.leave(visibility.caller.actor(), request.force).await.map_err(|mut error| {
            if let NodeError::Loss(loss) = &mut error {
                loss.unseen.retain(|path| visibility.can_read(path.as_str()));
            }
            node_error(error)
        })?;
    Ok(Departure {
        datacenter: Named { name: farewell.datacenter_name, id: farewell.datacenter.to_string() },
        told: farewell.told,
        backup: farewell.backup.display().to_string(),
        notice: farewell.unheard.map(|n| Notice {
            message: n.message,
            hint: Some(n.hint),
            ..Notice::default()
        }),
    })
}

pub(in crate::api) fn named_cluster(membership: &Membership) -> Named {
    Named {
        name: membership.roster().datacenter_name.clone(),
        id: membership.datacenter.to_string(),
    }
}
