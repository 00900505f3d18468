//! Handlers for node maintenance. Draining (stopping a node's guests) and resuming run on the
//! affected node itself. Any node can set or clear another node's maintenance flag.

use peerage_access_proto::{Caller, Privilege, Resource, is_allowed_everywhere};
use peerage_api::guests::{DrainNode, DrainReport, DrainStep, ResumeNode, StepOutcome};
use peerage_api::{ApiError, ApiResult, ErrorCode, Output};
use peerage_guests::Drain;
use peerage_inventory::{Maintenance, Phase};
use peerage_jobs::JobWaiter;
use peerage_types::id::NodeId;

use super::power::validate_timeout;
use crate::api::agent::run_to_completion;
use crate::api::calls::RemoteOperation;
use crate::api::failure::{bad_request, require_membership};
use crate::api::rights::authorize;
use crate::api::{Agent, FeedEvent, Serve};

impl Serve<DrainNode> for Agent {
    async fn serve(&self, caller: &Caller, request: DrainNode) -> ApiResult<DrainReport> {
        // The VMs are read first, because the drain can move them away.
        let mut vm_warnings = Vec::new();
        if let Ok(node) = self.resolve_node_id(&request.node) {
            let vms = self.vms_for_jobs(caller, node).await;
            vm_warnings = vms.maintenance_warnings();
            if request.migrate {
                vm_warnings.extend(vms.migration_warnings());
            }
        }
        Ok(DrainReport { vm_warnings, ..self.start_drain(caller, request).await? })
    }
}

impl Agent {
    async fn start_drain(&self, caller: &Caller, request: DrainNode) -> ApiResult<DrainReport> {
        self.check_migrate_flag(caller, request.migrate, request.mark_only)?;
        let membership = require_membership(&self.node)?;
        let node = self.resolve_node_id(&request.node)?;
        let timeout = validate_timeout(request.timeout)?;
        if request.mark_only {
            let before = self.node_and_guest_labels().maintenance(&node).cloned();
            let phase = before.as_ref().map_or(Phase::Marked, |before| before.phase);
            let user = self.caller_label(caller);
            let mark =
                Maintenance::in_phase(before, phase, (&user, &request.reason), self.now_ms());
            return self.set_maintenance_mark(caller, node, Some(mark), request.dry_run).await;
        }
        if node != membership.me {
            let request = DrainNode { node: node.to_string(), ..request };
            return self.forward_to_node(caller, node, &request).await;
        }

        let drains = self.guests.drains.clone();
        let mut plan = self.authorize_plan(caller, drains.plan_drain(&membership).await)?;
        if request.dry_run {
            let mut migrated = Vec::new();
            if request.migrate {
                migrated = self.guests.plan_departures(&membership, &mut plan).await;
            }
            return Ok(DrainReport { migrated, ..plan });
        }

        let migrator = request.migrate.then(|| self.guests.clone());
        let drain = Drain {
            membership,
            actor: caller.actor(),
            by: self.caller_label(caller),
            reason: request.reason,
            timeout,
        };
        let agent = self.clone();
        let detach = request.detach;
        run_to_completion(async move {
            let permit = drains.begin(&drain).await?;
            let mut initial_report = DrainReport {
                maintenance: agent.node_and_guest_labels().maintenance(&node).cloned(),
                ..plan.clone()
            };
            if let Some(guests) = &migrator {
                guests.mark_departures(&drain.membership, &mut initial_report);
            }
            let job = drains.start_drain(drain, plan, permit, migrator);
            describe_job(job, detach.then_some(initial_report)).await
        })
        .await
    }
}

impl Serve<ResumeNode> for Agent {
    async fn serve(&self, caller: &Caller, request: ResumeNode) -> ApiResult<DrainReport> {
        self.check_migrate_flag(caller, request.migrate, request.mark_only)?;
        let membership = require_membership(&self.node)?;
        let node = self.resolve_node_id(&request.node)?;
        if request.mark_only {
            return self.set_maintenance_mark(caller, node, None, request.dry_run).await;
        }
        if node != membership.me {
            let request = ResumeNode { node: node.to_string(), ..request };
            return self.forward_to_node(caller, node, &request).await;
        }

        let drains = self.guests.drains.clone();
        let mut plan = drains.plan_resume(&membership);
        let return_steps = self.guests.plan_returns(&membership, request.migrate).await;
        plan.steps.extend(return_steps.clone());
        let plan = self.authorize_plan(caller, plan)?;
        // `authorize_plan` has removed the steps that the caller may not see.
        let return_steps =
            Vec::from_iter(return_steps.into_iter().filter(|step| plan.steps.contains(step)));
        if request.dry_run {
            let migrated = return_steps.into_iter().map(|step| step.key).collect();
            return Ok(DrainReport { migrated, ..plan });
        }

        let drain = Drain {
            membership,
            actor: caller.actor(),
            by: self.caller_label(caller),
            reason: String::new(),
            timeout: None,
        };
        let job = drains.start_resume(drain, request.migrate.then(|| self.guests.clone()));
        let mut report = describe_job(job, request.detach.then_some(plan)).await?;
        // Report the guests that stay away. The plan of a detached request already has them.
        if !request.migrate && !request.detach {
            report.steps.extend(return_steps);
        }
        Ok(report)
    }
}

/// Returns the report of a job. A detached request passes its `plan`, which is returned at once.
/// Any other request waits for the job to end.
async fn describe_job(
    job: JobWaiter<DrainReport>,
    plan: Option<DrainReport>,
) -> ApiResult<DrainReport> {
    let task = Some(job.saved_id().await);
    let report = match plan {
        Some(plan) => plan,
        None => job.wait().await?,
    };
    Ok(DrainReport { task, ..report })
}

impl Agent {
    /// Checks a request that migrates. The targets are chosen later, so any node may be one.
    pub(in crate::api) fn check_migrate_flag(
        &self,
        caller: &Caller,
        migrate: bool,
        mark_only: bool,
    ) -> ApiResult<()> {
        if migrate && mark_only {
            let message = "a request that only sets or clears the mark cannot migrate guests";
            return Err(bad_request(message));
        }
        let policy = self.sign_in.rights().policy();
        if migrate && !is_allowed_everywhere(&policy, caller, Privilege::GuestMigrate) {
            return Err(ApiError::new(
                ErrorCode::Forbidden,
                "migrating the guests of a node requires the privilege guest.migrate on /",
            ));
        }
        Ok(())
    }

    /// Checks that the caller is allowed to start and stop every guest that the plan affects.
    /// Removes the steps for unaffected guests that the caller is not allowed to see.
    fn authorize_plan(&self, caller: &Caller, mut plan: DrainReport) -> ApiResult<DrainReport> {
        let policy = self.sign_in.rights().policy();
        let node = plan.node.clone();
        for step in plan.steps.iter().filter(|step| step.outcome == StepOutcome::Planned) {
            let guest = step_resource(&node, step);
            let Err(error) = authorize(&policy, caller, Privilege::GuestPower.on(guest)) else {
                continue;
            };
            if authorize(&policy, caller, Privilege::GuestAudit.on(guest)).is_ok() {
                return Err(error);
            }
            // The refusal would name a guest that the caller may not see.
            let message =
                format!("this requires the privilege guest.power on all guests of {node}");
            return Err(ApiError::new(ErrorCode::Forbidden, message).hint(format!(
                "ask for the role GuestOperator on /nodes/{node}, or only set or clear the \
                 maintenance mark"
            )));
        }

        plan.steps.retain(|step| {
            let audit = Privilege::GuestAudit.on(step_resource(&node, step));
            step.outcome == StepOutcome::Planned || authorize(&policy, caller, audit).is_ok()
        });
        Ok(plan)
    }

    async fn forward_to_node<O: RemoteOperation>(
        &self,
        caller: &Caller,
        node: NodeId,
        request: &O,
    ) -> ApiResult<Output<O>> {
        let call = self.call_node_by_id(caller, node).await.map_err(|error| match error.code {
            ErrorCode::NodeUnreachable => error.hint(
                "--mark-only sets or clears the maintenance mark without contacting the node",
            ),
            _ => error,
        });
        let report = call?.request(request).await?;
        self.guests.refresh(node);
        Ok(report)
    }

    /// Sets or clears a node's maintenance mark without touching its guests.
    async fn set_maintenance_mark(
        &self,
        caller: &Caller,
        node: NodeId,
        mark: Option<Maintenance>,
        dry_run: bool,
    ) -> ApiResult<DrainReport> {
        let name = self.node_name(&node);
        let labels = self.node_and_guest_labels();
        let mut steps = Vec::new();
        if mark.is_none() {
            let message = "the drain stopped this guest, but resuming the node will not start it";
            steps.extend(labels.stopped(&node).iter().map(|stopped| DrainStep {
                engine: stopped.guest.engine,
                key: stopped.guest.key.clone(),
                name: stopped.name.clone(),
                outcome: StepOutcome::Left,
                message: message.to_owned(),
            }));
        }

        if !dry_run && mark.as_ref() != self.node_and_guest_labels().maintenance(&node) {
            let (edit, words) = match &mark {
                Some(mark) => (mark.edit(&node), "was marked as in maintenance"),
                None => (Maintenance::end(&node), "is out of maintenance"),
            };
            self.commit_locally(caller, |_, _, _| Ok(vec![edit])).await?;
            let message = format!("{name} {words}, by {}", self.caller_label(caller));
            let event = FeedEvent::local_observation("maintenance", &name, message);
            self.node.events().publish(event, self.now_ms());
        }

        let maintenance = self.node_and_guest_labels().maintenance(&node).cloned();
        let report = DrainReport { node: name, maintenance, steps, ..DrainReport::default() };
        self.authorize_plan(caller, report)
    }
}

fn step_resource<'a>(node: &'a str, step: &'a DrainStep) -> Resource<'a> {
    Resource::Guest { node, engine: step.engine.as_str(), key: &step.key }
}
