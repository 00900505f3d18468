//! `peerage node drain` and `peerage node resume`, which start and end the maintenance of a node.

use std::num::NonZeroU32;

use peerage_api::guests::{DrainNode, DrainReport, ResumeNode, StepOutcome};
use peerage_api::monitor::tasks::ListTasks;
use peerage_api::{ApiError, ErrorCode};

use crate::guests::selector::confirm_plan;
use crate::jobs::{format_bar, print_follow_hint};
use crate::output::table::Table;
use crate::output::text::format_count;
use crate::vm_warnings::VmWarnings;
use crate::{CliResult, Client, Console};

/// Shows the plan of a drain, has the user confirm it unless `yes` is set, and drains the node.
pub(super) async fn drain_node(
    request: &DrainNode,
    yes: bool,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut warnings = VmWarnings::default();
    if !request.dry_run && !request.mark_only {
        let dry_run = DrainNode { dry_run: true, ..request.clone() };
        let plan = console.with_progress("checking", client.call(&dry_run)).await?;
        warnings.print(&plan.vm_warnings, console);
        let what = describe_drain(request, &plan);
        if yes || !console.can_prompt() {
            console.print_info(format_args!("{}about to {what}", steps_table(&plan)));
        } else {
            confirm_plan(&steps_table(&plan), &format!("{what}?"), console)?;
        }
    }

    let bar = async || fetch_bar(&request.node, "node.drain", client).await;
    let report = console.with_progress_detail("draining", bar, client.call(request)).await?;
    warnings.print(&report.vm_warnings, console);
    print_report(&report, request.dry_run, request.detach, console)
}

fn describe_drain(request: &DrainNode, plan: &DrainReport) -> String {
    let planned_steps =
        plan.steps.iter().filter(|step| step.outcome == StepOutcome::Planned).count();
    let stops = format_count(planned_steps.saturating_sub(plan.migrated.len()) as u64, "guest");
    if !request.migrate {
        return format!("stop {stops} of {}", plan.node);
    }
    let migrations = format_count(plan.migrated.len() as u64, "VM");
    format!("migrate {} and stop {stops} of {}", migrations, plan.node)
}

/// Ends a maintenance. On a terminal, it first offers to bring back the VMs that have migrated.
pub(super) async fn resume_node(
    mut request: ResumeNode,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let may_leave_vms = !request.migrate && !request.dry_run && !request.mark_only;
    let dry_run = ResumeNode { dry_run: true, ..request.clone() };
    if may_leave_vms && console.can_prompt() {
        let plan = client.call(&dry_run).await?;
        if !plan.migrated.is_empty() {
            let question =
                format!("bring {} back?", format_count(plan.migrated.len() as u64, "VM"));
            request.migrate = console.confirm(&steps_table(&plan), &question)?;
        }
    } else if may_leave_vms
        && let Ok(plan) = client.call(&dry_run).await
        && !plan.migrated.is_empty()
    {
        console.print_info(format_args!(
            "without --migrate, this leaves {} on other nodes; `peerage guest migrate` moves a VM back",
            format_count(plan.migrated.len() as u64, "VM")
        ));
    }

    let bar = async || fetch_bar(&request.node, "node.resume", client).await;
    let report = console.with_progress_detail("resuming", bar, client.call(&request)).await?;
    print_report(&report, request.dry_run, request.detach, console)
}

/// Returns the progress bar of a node's latest task with this action.
async fn fetch_bar(node: &str, action: &str, client: &Client) -> Option<String> {
    let node = Some(node.to_owned());
    let action = Some(action.to_owned());
    let request = ListTasks { node, action, limit: Some(NonZeroU32::MIN), ..ListTasks::default() };
    client.call(&request).await.ok()?.tasks.pop()?.job?.progress.map(format_bar)
}

fn steps_table(report: &DrainReport) -> Table {
    let mut table =
        Table::new(if report.steps.is_empty() { &[] } else { &["GUEST", "OUTCOME", "MESSAGE"] });
    for step in &report.steps {
        let guest = format!("{}:{}", step.engine, step.name);
        table.add_row([&guest, step.outcome.as_str(), &step.message]);
    }
    table
}

/// Prints the steps of a drain or a resume. Fails if it is incomplete, unless it is only a plan,
/// as after a dry run or with `--detach`.
fn print_report(
    report: &DrainReport,
    dry_run: bool,
    detach: bool,
    console: &mut Console,
) -> CliResult {
    if console.wants_json() {
        console.print_json(report)?
    } else {
        console.print_table(&steps_table(report))?
    }
    let node = &report.node;
    for engine in &report.unseen {
        console.warn(format_args!("guests may still run:  {engine}"));
    }
    if dry_run {
        console.print_info("this was a dry run: nothing was changed");
        return Ok(());
    }

    console.print_info(match &report.maintenance {
        Some(maintenance) => format!("{node} is in maintenance ({})", maintenance.phase.as_str()),
        None => format!("{node} is out of maintenance"),
    });
    if detach && let Some(task) = &report.task {
        print_follow_hint(task, console);
    }
    if detach || report.is_complete() {
        return Ok(());
    }

    let failed = report.steps.iter().filter(|step| step.outcome == StepOutcome::Failed);
    let names = Vec::from_iter(failed.map(|step| step.name.as_str())).join(", ");
    let names = if names.is_empty() { names } else { format!(": {names}") };
    let message = format!("not all guests of {node} changed state{names}");
    let hint = format!(
        "fix the cause and try again; `peerage node resume {node}` starts what was stopped"
    );
    Err(ApiError::new(ErrorCode::Failed, message).hint(hint).into())
}
