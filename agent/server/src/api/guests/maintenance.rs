//! Handlers for node maintenance. Draining (stopping a node's guests) and resuming run on the
//! affected node itself. Any node can set or clear another node's maintenance flag.

use peerage_api::guests::{
    DrainDetails, DrainNode, DrainReport, DrainStep, ResumeNode, StepOutcome,
};
use peerage_api::{ApiError, Detailed, ErrorCode, Output, Wait};
use peerage_crdt::Replica;
use peerage_jobs::JobWaiter;
use peerage_model::access::{Area, Caller, Resource, Verb};
use peerage_model::guests::{Maintenance, Phase};
use peerage_node::replica::Views;
use peerage_services::guests::Drain;
use peerage_types::id::NodeId;

use super::power::validate_timeout;
use crate::api::agent::run_to_completion;
use crate::api::calls::RemoteOperation;
use crate::api::failure::require_membership;
use crate::api::rights::authorize;
use crate::api::{Agent, ApiResult, FeedEvent, Serve, commit};

impl Serve<DrainNode> for Agent {
    async fn serve(&self, caller: &Caller, request: DrainNode) -> ApiResult<DrainReport> {
        Ok(self.serve(caller, Detailed(request)).await?.report)
    }
}

impl Serve<Detailed<DrainNode>> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        Detailed(request): Detailed<DrainNode>,
    ) -> ApiResult<DrainDetails> {
        let (membership, node, timeout) = (
            require_membership(&self.node)?,
            self.resolve_node_id(&request.node)?,
            validate_timeout(request.timeout)?,
        );
        if request.mark_only {
            let before = self.node_and_guest_labels().maintenance(&node).cloned();
            let phase = before.as_ref().map_or(Phase::Marked, |before| before.phase);
            let maintenance = Maintenance::in_phase(
                before,
                phase,
                (&self.caller_label(caller), &request.reason),
                self.now_ms(),
            );
            return self
                .set_maintenance_mark(caller, node, Some(maintenance), request.dry_run)
                .await;
        }
        if node != membership.me {
            let request = DrainNode { node: node.to_string(), ..request };
            return self.forward_to_node(caller, node, &Detailed(request)).await;
        }
        let drains = self.guests.drains.clone();
        let plan = self.authorize_plan(caller, drains.plan_drain(&membership).await)?;
        if request.dry_run {
            return Ok(plan.into());
        }
        let drain = Drain {
            membership,
            actor: caller.actor(),
            by: self.caller_label(caller),
            reason: request.reason,
            timeout,
        };
        let (agent, detach) = (self.clone(), request.detach);
        run_to_completion(async move {
            let permit = drains.begin(&drain).await?;
            let initial_report = DrainReport {
                maintenance: agent.node_and_guest_labels().maintenance(&node).cloned(),
                ..plan.clone()
            };
            describe_job(drains.start_drain(drain, plan, permit), detach.then_some(initial_report))
                .await
        })
        .await
    }
}

impl Serve<ResumeNode> for Agent {
    async fn serve(&self, caller: &Caller, request: ResumeNode) -> ApiResult<DrainReport> {
        Ok(self.serve(caller, Detailed(request)).await?.report)
    }
}

impl Serve<Detailed<ResumeNode>> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        Detailed(request): Detailed<ResumeNode>,
    ) -> ApiResult<DrainDetails> {
        let (membership, node) =
            (require_membership(&self.node)?, self.resolve_node_id(&request.node)?);
        if request.mark_only {
            return self.set_maintenance_mark(caller, node, None, request.dry_run).await;
        }
        if node != membership.me {
            let request = ResumeNode { node: node.to_string(), ..request };
            return self.forward_to_node(caller, node, &Detailed(request)).await;
        }
        let drains = self.guests.drains.clone();
        let plan = self.authorize_plan(caller, drains.plan_resume(&membership))?;
        if request.dry_run {
            return Ok(plan.into());
        }
        let drain = Drain {
            membership,
            actor: caller.actor(),
            by: self.caller_label(caller),
            reason: String::new(),
            timeout: None,
        };
        describe_job(drains.start_resume(drain), request.detach.then_some(plan)).await
    }
}

/// Returns a job's task with `plan`, or without one waits for its report.
async fn describe_job(
    job: JobWaiter<DrainReport>,
    plan: Option<DrainReport>,
) -> ApiResult<DrainDetails> {
    let task = Some(job.saved_id().await);
    let report = match plan {
        Some(plan) => plan,
        None => job.wait().await?,
    };
    Ok(DrainDetails { report, task })
}

impl Agent {
    /// Checks that the caller is allowed to start and stop every guest that the plan affects.
    /// Removes the steps for unaffected guests that the caller is not allowed to see.
    fn authorize_plan(&self, caller: &Caller, mut plan: DrainReport) -> ApiResult<DrainReport> {
        let (policy, node) = (self.sign_in.rights().policy(), plan.node.clone());
        let may = |verb: Verb, step: &DrainStep| {
            authorize(
                &policy,
                caller,
                verb.on(Resource::Guest {
                    node: &node,
                    engine: step.engine.as_str(),
                    key: &step.key,
                }),
            )
        };
        let is_planned = |step: &DrainStep| step.outcome == StepOutcome::Planned;
        let may_see = |step: &DrainStep| may(Verb::audit(Area::Guest), step).is_ok();
        for step in plan.steps.iter().filter(|step| is_planned(step)) {
            may(Verb::POWER, step).map_err(|error| match may_see(step) {
                true => error,
                false => ApiError::new(
                    ErrorCode::Forbidden,
                    format!("this requires the privilege guest.power on all guests of {node}"),
                )
                .hint(format!(
                    "ask for the role GuestOperator on /nodes/{node}, or only set or clear the \
                     maintenance mark"
                )),
            })?;
        }
        plan.steps.retain(|step| is_planned(step) || may_see(step));
        Ok(plan)
    }

    async fn forward_to_node<O: RemoteOperation>(
        &self,
        caller: &Caller,
        node: NodeId,
        request: &O,
    ) -> ApiResult<Output<O>> {
        let there = self.call_node_by_id(caller, node).await.map_err(|error| match error.code {
            ErrorCode::NodeUnreachable => error.hint(
                "--mark-only sets or clears the maintenance mark without contacting the node",
            ),
            _ => error,
        });
        let report = there?.request(request).await?;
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
    ) -> ApiResult<DrainDetails> {
        let (name, marks) = (self.node_name(&node), self.node_and_guest_labels());
        let forgotten =
            marks.stopped(&node).iter().filter(|_| mark.is_none()).map(|stopped| DrainStep {
                engine: stopped.guest.engine,
                key: stopped.guest.key.clone(),
                name: stopped.name.clone(),
                outcome: StepOutcome::Left,
                message: "the drain stopped this guest, but resuming the node will not start it"
                    .to_owned(),
            });
        let steps = forgotten.collect();
        if !dry_run && mark.as_ref() != self.node_and_guest_labels().maintenance(&node) {
            let edit =
                mark.as_ref().map_or_else(|| Maintenance::end(&node), |mark| mark.edit(&node));
            let decision = move |_: &Replica, _: &Views, _: &_| Ok(vec![edit]);
            commit::commit_and_wait(
                &self.node,
                &self.visibility_filter(caller),
                Wait::Local,
                None,
                decision,
            )
            .await?;
            let words = if mark.is_some() {
                "was marked as in maintenance"
            } else {
                "is out of maintenance"
            };
            let message = format!("{name} {words}, by {}", self.caller_label(caller));
            self.node.events().publish(
                FeedEvent::local_observation("maintenance", &name, message),
                self.now_ms(),
            );
        }
        let maintenance = self.node_and_guest_labels().maintenance(&node).cloned();
        self.authorize_plan(
            caller,
            DrainReport { node: name, maintenance, steps, unseen: Vec::new() },
        )
        .map(DrainDetails::from)
    }
}
