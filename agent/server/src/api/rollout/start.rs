//! Checks a rollout on its nodes, and starts it unless another one runs.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_access_proto::{Caller, Privilege};
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::rollout::updates::NodeUpdates;
use peerage_api::rollout::{RolloutStatus, StartRollout};
use peerage_api::target::Target;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_cluster::roster::Roster;
use peerage_crdt::{Actor, Replica};
use peerage_node::membership::Membership;
use peerage_rollout_proto::updates::{REBOOT, SHUTDOWN, UPGRADE, UPGRADE_PEERAGE};
use peerage_rollout_proto::{Control, Plan, Rollout, RolloutRecords, RolloutState};
use peerage_types::features::{UPGRADE_PATH, is_unsupported_version};
use peerage_types::id::NodeId;
use peerage_types::text::list_names;
use tokio::time::Instant;

use super::plan_notes::PlanNotes;
use super::status;
use crate::api::agent::run_to_completion;
use crate::api::failure::{
    bad_request, read_replica, refused_error, require_membership, transaction_error_to_api,
};
use crate::api::members::list_members;
use crate::api::{Agent, Serve};

/// How long the members may take to store a proposal.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(15);

impl Serve<StartRollout> for Agent {
    async fn serve(&self, caller: &Caller, mut request: StartRollout) -> ApiResult<RolloutStatus> {
        request.drain |= request.migrate;
        let mark_only = false;
        self.check_migrate_flag(caller, request.migrate, mark_only)?;
        let membership = require_membership(&self.node)?;
        if matches!(caller, Caller::Forwarded(_)) {
            let message = "a rollout cannot be started with --node: run the command without it";
            return Err(refused_error(message).hint("select the nodes with --on instead of --node"));
        }
        if request.drain {
            self.authorize_drain(caller)?;
        }

        // Select the nodes.
        let roster = membership.roster();
        let alive = membership.members.alive();
        let members = list_members(&self.node);
        let versions =
            members.iter().map(|member| (&*member.name, member.version.as_deref(), &member.state));
        // The versions of all members count, but an error in the selection is reported first.
        let version_check = check_versions(&request, versions);
        let members = select_members(members, &request.on)?;
        let nodes = Vec::from_iter(members.iter().filter_map(|member| member.id.parse().ok()));
        let authorized =
            self.visibility_filter(caller).authorize_on_nodes(Privilege::NodeRollout, &nodes);
        let hint = "select only the nodes on which you may run rollouts, with --on";
        authorized.map_err(|error| error.hint(hint))?;
        version_check?;
        if request.command == SHUTDOWN && (members.len() > 1 || request.reboot) {
            let message = "a shutdown applies to one node, and cannot be combined with a reboot";
            return Err(bad_request(message).hint("run `peerage node shutdown NODE` for each node"));
        }

        // Check that the cluster is ready for a rollout.
        let records = read_replica(&membership, RolloutRecords::of).await?;
        // This rollout has no ID yet, so every proposal is another's.
        let own_id = "";
        if records.blocks_start(own_id, |node| roster.is_current(node), self.now_ms()) {
            return Err(another_rollout_error());
        }
        let skipped = records.unavailable(roster.others(membership.me), &alive, self.now_ms());
        check_reachable(&skipped, &alive, &roster, request.force)?;
        let mut reachable = members;
        reachable.retain(|member| member.id.parse().is_ok_and(|id| !skipped.contains(&id)));
        let notes = self.inspect_nodes(caller, &request, &reachable).await?;

        let StartRollout {
            command, drain, migrate, reboot, allow_removals, force, dry_run, ..
        } = request;
        let by = self.caller_label(caller);
        let started_ms = self.now_ms();
        let rollout = Rollout {
            id: format!("{:016x}", rand::random::<u64>()),
            plan: Plan {
                number: records.next_number(),
                command,
                nodes,
                drain,
                migrate,
                reboot,
                allow_removals,
                by,
                started_ms,
            },
            control: Control { skipped, ..Control::default() },
            cancelled_by: None,
        };
        let planned = notes.apply_to(status::of_plan(&rollout, &roster));
        if dry_run {
            return Ok(planned);
        }

        let agent = self.clone();
        let actor = caller.actor();
        run_to_completion(async move {
            let (path, withdrawal) = rollout.withdrawal_edit();
            let started = agent.propose_and_confirm(&membership, &actor, rollout, force).await;
            if started.is_err() {
                // A proposal that cannot be withdrawn expires.
                let wants_receipts = false;
                let _ = membership.replica.write(path, withdrawal, actor, wants_receipts).await;
            }
            started.map(|()| RolloutStatus { state: RolloutState::Running, ..planned })
        })
        .await
    }
}

impl Agent {
    /// Checks that the members allow the rollout's commands, and collects the notes on each.
    async fn inspect_nodes(
        &self,
        caller: &Caller,
        request: &StartRollout,
        members: &[Member],
    ) -> ApiResult<PlanNotes> {
        let skip_packages = true;
        let mut hosts = self.updates_of_members(caller, members, skip_packages).await;
        check_commands(&hosts, request)?;

        let mut notes = self.notes_on_guests(caller, request).await;
        self.add_waiting_backups(&mut notes, caller, request, members).await;
        if request.migrate {
            self.add_unmovable_guests(&mut notes, caller, members).await;
        }
        if request.command == UPGRADE {
            // Only a dry run waits for the nodes to read their package lists.
            if request.dry_run {
                let skip_packages = false;
                hosts = self.updates_of_members(caller, members, skip_packages).await;
            }
            notes.add_removals(hosts, request);
        }
        Ok(notes)
    }

    /// Starts a rollout in two phases, as [`RolloutRecords::blocks_start`] describes.
    async fn propose_and_confirm(
        &self,
        membership: &Membership,
        actor: &Actor,
        mut rollout: Rollout,
        force: bool,
    ) -> ApiResult<()> {
        let id = rollout.id.clone();
        let now_ms = self.now_ms();
        let proposal = rollout.proposal_edit();
        let wants_receipts = true;
        let proposed =
            membership.replica.transact(actor.clone(), wants_receipts, move |replica, views| {
                check_no_other_rollout(replica, &views.roster, &id, now_ms)?;
                Ok(((), vec![proposal]))
            });
        let ((), write) = proposed.await.map_err(transaction_error_to_api)?;

        let roster = membership.roster();
        let expected =
            &BTreeSet::from_iter(roster.others(membership.me)) - &rollout.control.skipped;
        if let Some(receipts) = write.receipts {
            let deadline = Instant::now() + PROPOSAL_TIMEOUT;
            let stored =
                receipts.wait_for_confirmations(deadline, |nodes| expected.is_subset(nodes)).await;
            check_reachable(&(&expected - &stored), &stored, &roster, force)?;
        }

        rollout.control.since_ms = self.now_ms();
        let now_ms = self.now_ms();
        let wants_receipts = false;
        let confirmed =
            membership.replica.transact(actor.clone(), wants_receipts, move |replica, views| {
                check_no_other_rollout(replica, &views.roster, &rollout.id, now_ms)?;
                Ok(((), RolloutRecords::confirm_edits(replica, &rollout)))
            });
        confirmed.await.map(drop).map_err(transaction_error_to_api)
    }
}

fn check_no_other_rollout(
    replica: &Replica,
    roster: &Roster,
    id: &str,
    now_ms: u64,
) -> ApiResult<()> {
    if RolloutRecords::of(replica).blocks_start(id, |node| roster.is_current(node), now_ms) {
        return Err(another_rollout_error());
    }
    Ok(())
}

/// Returns the members that a target or a list of names selects, sorted by name.
fn select_members(mut members: Vec<Member>, on: &str) -> ApiResult<Vec<Member>> {
    members.retain(|member| !member.state.is_gone());
    let is_filter = on.contains(':');
    if is_filter {
        let target = Target::of_nodes(on).map_err(selection_error)?;
        // A bare word matches part of a name, which is too loose for a reboot.
        if !target.is_explicit() {
            return Err(selection_error(format!("{on:?} mixes node names and a filter")));
        }
        members.retain(|member| target.matches(member));
    } else if !on.is_empty() {
        let names = Vec::from_iter(on.split([',', ' ']).filter(|name| !name.is_empty()));
        if let Some(name) =
            names.iter().find(|name| !members.iter().any(|member| is_named(member, name)))
        {
            return Err(ApiError::new(ErrorCode::NotFound, format!("there is no node {name:.80}"))
                .hint("`peerage node list` lists the nodes"));
        }
        members.retain(|member| names.iter().any(|name| is_named(member, name)));
    }
    if members.is_empty() {
        return Err(ApiError::new(ErrorCode::NotFound, format!("no node matches {on:.80}"))
            .hint("`peerage node list` lists the nodes"));
    }
    members.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(members)
}

fn selection_error(why: impl ToString) -> ApiError {
    bad_request(why).hint("use node names, or a filter such as tag:web or name:pve-*")
}

fn is_named(member: &Member, name: &str) -> bool {
    member.name.eq_ignore_ascii_case(name) || member.id == name
}

/// Fails if a member is too old to work beside an upgraded node.
fn check_versions<'a>(
    request: &StartRollout,
    members: impl IntoIterator<Item = (&'a str, Option<&'a str>, &'a MemberState)>,
) -> ApiResult<()> {
    if request.force || ![UPGRADE, UPGRADE_PEERAGE].contains(&request.command.as_str()) {
        return Ok(());
    }
    let mut old = Vec::new();
    for (name, version, state) in members {
        if !state.is_gone() && version.is_some_and(is_unsupported_version) {
            old.push(name.to_owned());
        }
    }
    if old.is_empty() {
        return Ok(());
    }
    let message = format!("these members are older than 0.4: {}", list_names(old));
    Err(ApiError::new(ErrorCode::NeedsForce, message).hint(UPGRADE_PATH))
}

/// Fails if any member is unavailable, unless forced. One that is also `online` is shutting down.
pub(super) fn check_reachable(
    unreachable: &BTreeSet<NodeId>,
    online: &BTreeSet<NodeId>,
    roster: &Roster,
    force: bool,
) -> ApiResult<()> {
    if force || unreachable.is_empty() {
        return Ok(());
    }
    let names = list_names(unreachable.iter().map(|node| {
        let suffix = if online.contains(node) { " (shutting down)" } else { "" };
        roster.name_of(node) + suffix
    }));
    Err(ApiError::new(ErrorCode::NeedsForce, format!("not all members are reachable: {names}"))
        .hint(
            "bring them back online or remove them; --force skips them, but they might start a \
             rollout of their own",
        ))
}

/// Fails unless each node allows the commands that the rollout needs.
fn check_commands(nodes: &[NodeUpdates], request: &StartRollout) -> ApiResult<()> {
    if nodes.is_empty() {
        return Err(refused_error("none of the selected nodes is reachable"));
    }
    if let Some(NodeUpdates { node, message, .. }) =
        nodes.iter().find(|node| node.commands.is_none())
    {
        return Err(refused_error(format!(
            "{node} cannot take part: {}",
            message.as_deref().unwrap_or_default()
        ))
        .hint("exclude it by selecting the other nodes with --on"));
    }
    for command in [request.command.as_str()].into_iter().chain(request.reboot.then_some(REBOOT)) {
        let lacking = Vec::from_iter(
            nodes.iter().filter(|node| node.commands.iter().flatten().all(|name| name != command)),
        );
        let Some(first) = lacking.first() else { continue };
        let names = list_names(lacking.iter().map(|node| node.node.clone()));
        let hint = match first.commands.as_deref().unwrap_or_default() {
            [] if nodes.len() == 1 => "as root there, run `peerage helper allow updates`".to_owned(),
            [] => "as root on each of them, run `peerage helper allow updates`, or leave them out with --on".to_owned(),
            _ if command == SHUTDOWN => r#"as root there, add `shutdown = ["systemctl", "poweroff"]` to [updates] in helper.toml"#.to_owned(),
            allowed => format!("{} allows {}; to allow more, run `peerage helper allow updates` \
                 there as root, or edit [updates] in helper.toml", first.node, allowed.join(", ")),
        };
        return Err(refused_error(format!("the command {command:.80} is not allowed on {names}"))
            .hint(hint));
    }
    Ok(())
}

fn another_rollout_error() -> ApiError {
    refused_error("another rollout is in progress")
        .hint("wait for it to finish, or cancel it; `peerage rollout status` shows it")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_upgrade_is_refused_beside_an_unsupported_member() {
        let members = [("0.3.0", "old"), ("0.4.0", "new")]
            .map(|(version, name)| (name, Some(version), &MemberState::Down));
        for (request, is_refused) in [
            (json!({"command": "upgrade"}), true),
            (json!({"command": "upgrade-peerage"}), true),
            (json!({"command": "upgrade-peerage", "force": true}), false),
            (json!({"command": "reboot"}), false),
        ] {
            let outcome = check_versions(&serde_json::from_value(request).unwrap(), members);
            assert_eq!(outcome.is_err_and(|error| error.message.ends_with(": old")), is_refused);
        }
    }
}
