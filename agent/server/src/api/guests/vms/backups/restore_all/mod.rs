//! The handler that restores all guests of a storage, and its job.
//!
//! The job keeps no state. A guest that exists is skipped, so another request resumes.

mod placement;
mod plan;

use std::collections::BTreeMap;

use futures_util::future::join_all;
use peerage_access_proto::{Caller, Privilege};
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::guests::backups::restore_all::{
    PlannedRestore, RestoreAllVms, RestorePlan, RestoreStep,
};
use peerage_api::guests::backups::{BackupRef, RestoreOptions, RestoreVm};
use peerage_api::guests::{Action, PowerGuest};
use peerage_api::monitor::jobs::FollowTask;
use peerage_api::monitor::tasks::TaskRecord;
use peerage_api::{ApiResult, Operation as _};
use peerage_backups::lineage::FormerCluster;
use peerage_jobs::{Completion, JobContext, JobSpec};
use serde::de::IgnoredAny;
use tokio::time::sleep;

use crate::api::failure::failed_error;
use crate::api::members::list_members;
use crate::api::{Agent, Serve};

const CANCEL_EFFECT: &str = "the restores that have begun go on, and no others begin";

impl Serve<RestoreAllVms> for Agent {
    async fn serve(&self, caller: &Caller, request: RestoreAllVms) -> ApiResult<RestorePlan> {
        self.visibility_filter(caller).authorize_backup_jobs()?;
        let plan = self.plan_restores(caller, &request.storage).await?;
        if request.owner_is_off && !plan.unconfirmed.is_empty() {
            // The schedule that resumes writes every secret to a storage.
            self.require_everywhere(caller, Privilege::BASE)?;
        }
        if request.dry_run {
            return Ok(plan);
        }

        let task = TaskRecord::new("guest.restore-all", &request.storage, "cluster".to_owned());
        let task = task.by(&self.caller_label(caller));
        let spec =
            JobSpec::cancellable(task, Privilege::GuestBackup, CANCEL_EFFECT).owned_by(caller);
        let waiter = self.jobs().start(spec, |job| {
            let owner_is_off = request.owner_is_off;
            Run { agent: self.clone(), caller: caller.clone(), owner_is_off, job }.run(plan.clone())
        });
        Ok(RestorePlan { task: Some(waiter.saved_id().await), ..plan })
    }
}

/// Returns the request that restores a guest on `node`.
fn restore_request(
    guest: &PlannedRestore,
    backup: &BackupRef,
    node: &str,
    owner_is_off: bool,
) -> RestoreVm {
    let BackupRef { storage, uuid, backup } = backup.clone();
    RestoreVm {
        node: node.to_owned(),
        storage,
        uuid,
        backup,
        stored_on: guest.stored_on.clone(),
        options: RestoreOptions {
            storage: guest.disk_storage.clone(),
            start: guest.starts && owner_is_off,
            ..RestoreOptions::default()
        },
        pool: None,
        owner_is_off,
        copy: false,
        dry_run: false,
    }
}

fn is_down(member: &Member) -> bool {
    !matches!(member.state, MemberState::Alive | MemberState::Suspect)
}

/// One run of the job.
struct Run {
    agent: Agent,
    caller: Caller,
    owner_is_off: bool,
    job: JobContext,
}

impl Run {
    async fn run(self, plan: RestorePlan) -> ApiResult<Completion<()>> {
        let mut queues = BTreeMap::<&str, Vec<&PlannedRestore>>::new();
        let mut failures = 0;
        for guest in &plan.guests {
            let has_work = match guest.step {
                RestoreStep::Restore => true,
                RestoreStep::RestoreIfOff => self.owner_is_off,
                RestoreStep::Exists => self.owner_is_off && guest.starts,
                RestoreStep::Skip => false,
                RestoreStep::Blocked => {
                    self.report_failure(guest, &guest.notes.join("; "));
                    failures += 1;
                    false
                }
            };
            if has_work && let Some(node) = &guest.node {
                queues.entry(node).or_default().push(guest);
            }
        }

        let mut workers = Vec::new();
        for (node, guests) in &queues {
            workers.push(self.work_through(node, guests));
        }
        failures += join_all(workers).await.into_iter().sum::<usize>();
        if self.job.is_cancelled() {
            return Err(failed_error(
                "not all guests were restored: run the command again to resume",
            ));
        }

        // This comes last, because only an unconfirmed plan starts the guests that exist.
        if self.owner_is_off && !plan.unconfirmed.is_empty() {
            let now_ms = self.agent.now_ms();
            let confirmation = self.agent.commit_locally(&self.caller, move |replica, _, _| {
                Ok(FormerCluster::confirmation_edits(replica, now_ms))
            });
            confirmation.await?;
            self.job.report(
                "the backups of the old cluster resume: save a new kit with `peerage recovery-kit`",
            );
        }

        if failures > 0 {
            return Err(failed_error(
                "not all guests were restored: run the command again to resume",
            ));
        }
        Ok(Completion::ok("the plan has been carried out", ()).stored())
    }

    /// Restores or starts the guests of one node, one at a time. Returns how many have failed.
    async fn work_through(&self, node: &str, guests: &[&PlannedRestore]) -> usize {
        let mut failures = 0;
        for guest in guests {
            if self.job.is_cancelled() {
                break;
            }
            let outcome = match (guest.step, &guest.backup) {
                (RestoreStep::Exists, _) | (_, None) => self.start(node, guest).await,
                (_, Some(backup)) => self.restore(node, guest, backup).await,
            };
            if let Err(error) = outcome {
                self.report_failure(guest, &error.message);
                failures += 1;
            }
        }
        failures
    }

    async fn restore(
        &self,
        node: &str,
        guest: &PlannedRestore,
        backup: &BackupRef,
    ) -> ApiResult<()> {
        let request = restore_request(guest, backup, node, self.owner_is_off);
        let task = self.agent.serve(&self.caller, request).await?.task.unwrap_or_default();
        let name = &guest.name;
        self.job.report(&format!("restoring {name} on {node}, in the task {task}"));

        loop {
            // The request returns at once if the node is down, which must not make this loop spin.
            let pause = sleep(FollowTask::WAIT_MAX);
            let task = self.agent.serve(&self.caller, FollowTask::until_end(&task)).await?;
            if let Some(outcome) = task.outcome::<IgnoredAny>() {
                outcome?;
                self.job.report(&format!("{name} is back on {node}"));
                return Ok(());
            }
            let members = list_members(&self.agent.node);
            if members.iter().any(|member| member.id == task.node_id && is_down(member)) {
                return Err(failed_error(format!("{node} does not answer")));
            }
            pause.await;
        }
    }

    async fn start(&self, node: &str, guest: &PlannedRestore) -> ApiResult<()> {
        let request = PowerGuest {
            node: node.to_owned(),
            engine: guest.uuid.engine(),
            key: guest.uuid.to_string(),
            action: Action::Start,
            timeout: None,
            operation: None,
        };
        self.agent.visibility_filter(&self.caller).authorize(request.requirement())?;
        let powered = self.agent.serve(&self.caller, request).await?;
        self.job.report(&powered.message);
        Ok(())
    }

    fn report_failure(&self, guest: &PlannedRestore, why: &str) {
        self.job.report(&format!("{name} has failed: {why}", name = guest.name));
    }
}
