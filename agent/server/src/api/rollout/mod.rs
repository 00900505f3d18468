//! Handlers that show and control rollouts. The nodes perform the steps by themselves.

mod plan_notes;
mod start;
mod status;
mod updates;

use peerage_access_proto::{Caller, Privilege, Resource, is_allowed_everywhere};
use peerage_api::cluster::members::MemberState;
use peerage_api::rollout::{
    CancelRollout, ContinueRollout, GetRollout, PauseRollout, RolloutStatus, StoppedRollout,
};
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation, Span, Wait};
use peerage_crdt::{Edit, Path, Replica};
use peerage_node::replica::Views;
use peerage_rollout_proto::{Progress, Rollout, RolloutRecords, RolloutState};

use self::start::check_reachable;
use super::failure::{read_replica, refused_error, require_membership};
use super::members::list_members;
use super::writes::commit::commit_and_wait;
use super::{Agent, Serve};

/// How long a pause or a cancellation waits for the members, in seconds.
const CONFIRMATION_SECONDS: u64 = 5;

impl Serve<GetRollout> for Agent {
    async fn serve(&self, caller: &Caller, _: GetRollout) -> ApiResult<Option<RolloutStatus>> {
        self.rollout_status(caller).await
    }
}

impl Serve<PauseRollout> for Agent {
    async fn serve(&self, caller: &Caller, _: PauseRollout) -> ApiResult<StoppedRollout> {
        self.control_rollout(caller, Wait::All, |mut rollout, progress| {
            if progress.state == RolloutState::Failed {
                return Err(refused_error("the rollout has already stopped at a failure")
                    .hint("continue or cancel it"));
            }
            rollout.control.paused = true;
            Ok(rollout.control_edit())
        })
        .await
    }
}

impl Serve<ContinueRollout> for Agent {
    async fn serve(&self, caller: &Caller, request: ContinueRollout) -> ApiResult<RolloutStatus> {
        let membership = require_membership(&self.node)?;
        let now_ms = self.now_ms();
        let roster = membership.roster();
        let alive = membership.members.alive();
        let records = read_replica(&membership, RolloutRecords::of).await?;
        let mut unreachable = records.unavailable(roster.others(membership.me), &alive, now_ms);
        // These refusals count only if the plan, which the transaction reads, drains or migrates.
        let may_drain = self.authorize_drain(caller);
        let migrate = true;
        let mark_only = false;
        let may_migrate = self.check_migrate_flag(caller, migrate, mark_only);
        self.control_rollout(caller, Wait::Local, move |mut rollout, progress| {
            if rollout.plan.drain {
                may_drain?;
            }
            if rollout.plan.migrate {
                may_migrate?;
            }
            let control = &mut rollout.control;
            let is_stopped = progress.state != RolloutState::Running;
            if request.skip && progress.state != RolloutState::Failed {
                let message = "no node has failed in this rollout, so there is none to skip";
                return Err(refused_error(message));
            }

            // The current node of a running rollout may only be rebooting.
            unreachable.retain(|node| {
                control.needs(node) && (is_stopped || progress.current != Some(*node))
            });
            let skips_unreachable = request.force && !unreachable.is_empty();
            if !is_stopped && !control.paused && !skips_unreachable {
                return Err(refused_error("the rollout is running")
                    .hint("`peerage rollout status` shows which node is running its step"));
            }

            if request.skip
                && let Some(failed) = progress.current
            {
                control.skipped.insert(failed);
                control.watched.insert(failed);
            }
            if is_stopped || skips_unreachable {
                check_reachable(&unreachable, &alive, &roster, request.force)?;
                control.give_up(&unreachable);
            }
            if progress.state == RolloutState::Failed {
                control.attempt = control.attempt.saturating_add(1);
            }
            control.paused = false;
            control.since_ms = now_ms;
            Ok(rollout.control_edit())
        })
        .await
        .map(|details| details.status)
    }
}

impl Serve<CancelRollout> for Agent {
    async fn serve(&self, caller: &Caller, _: CancelRollout) -> ApiResult<StoppedRollout> {
        let by = self.caller_label(caller);
        self.control_rollout(caller, Wait::All, move |rollout, _| Ok(rollout.cancel_edit(&by)))
            .await
    }
}

impl Agent {
    fn authorize_drain(&self, caller: &Caller) -> ApiResult<()> {
        if is_allowed_everywhere(&self.sign_in.rights().policy(), caller, Privilege::GuestPower) {
            return Ok(());
        }
        let message = "draining the nodes requires the privilege guest.power on /";
        Err(ApiError::new(ErrorCode::Forbidden, message))
    }

    async fn rollout_status(&self, caller: &Caller) -> ApiResult<Option<RolloutStatus>> {
        let membership = require_membership(&self.node)?;
        let records = read_replica(&membership, RolloutRecords::of).await?;
        let mut online = membership.members.alive();
        online.insert(membership.me);
        let mut status = status::of_latest(&records, &membership.roster(), &online, self.now_ms());
        if let Some(status) = &mut status {
            let visibility = self.visibility_filter(caller);
            status.steps.retain(|step| {
                !visibility.is_denied(GetRollout::PRIVILEGE.on(Resource::Node(&step.id)))
            });
        }
        Ok(status)
    }

    /// Edits the latest rollout, unless it has ended. The caller needs the privilege on each node that
    /// it has yet to finish.
    async fn control_rollout(
        &self,
        caller: &Caller,
        wait: Wait,
        edit: impl FnOnce(Rollout, Progress) -> ApiResult<(Path, Edit)> + Send + 'static,
    ) -> ApiResult<StoppedRollout> {
        let now_ms = self.now_ms();
        let rights = self.visibility_filter(caller);
        let visibility = self.visibility_filter(caller);
        let timeout = Span::seconds(CONFIRMATION_SECONDS);
        let decide = move |replica: &Replica, views: &Views, _: &_| {
            let records = RolloutRecords::of(replica);
            let progress = records.progress(|node| views.roster.is_current(node), now_ms);
            let progress = progress.filter(|progress| progress.state != RolloutState::Done);
            let (rollout, progress) = records.latest.zip(progress).ok_or_else(no_rollout_error)?;
            let remaining =
                rollout.plan.nodes.iter().skip_while(|node| Some(**node) != progress.current);
            rights.authorize_on_nodes(
                Privilege::NodeRollout,
                remaining.filter(|node| !rollout.control.skipped.contains(node)),
            )?;
            if rollout.cancelled_by.is_some() {
                return Err(refused_error("the rollout was cancelled").hint(
                    "`peerage rollout status` shows whether a node is still running its step",
                ));
            }
            Ok(vec![edit(rollout, progress)?])
        };
        let commit = commit_and_wait(&self.node, &visibility, wait, Some(timeout), decide).await?;

        let mut unconfirmed = commit.wait.missing;
        if !commit.has_changes {
            // A repeated pause has nothing to confirm, but the first may still be on its way.
            let members = list_members(&self.node).into_iter();
            let offline = members
                .filter(|member| !member.state.is_gone() && member.state != MemberState::Alive);
            unconfirmed = offline.map(|member| member.name).collect();
        }
        Ok(StoppedRollout {
            status: self.rollout_status(caller).await?.ok_or_else(no_rollout_error)?,
            unconfirmed,
        })
    }
}

fn no_rollout_error() -> ApiError {
    ApiError::new(ErrorCode::NotFound, "there is no unfinished rollout")
        .hint("start one with `peerage rollout COMMAND`")
}
