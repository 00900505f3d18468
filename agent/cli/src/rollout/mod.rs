//! The `peerage rollout` commands.

pub(crate) mod updates;

use std::time::Duration;

use clap::{Args, Subcommand};
use peerage_api::rollout::{
    CancelRollout, ContinueRollout, GetRollout, PauseRollout, RolloutState, RolloutStatus,
    RolloutStep, StartRollout, StepPhase, StoppedRollout,
};
use peerage_api::text::list_names;
use peerage_api::{ApiError, ErrorCode};

use super::completion::node_completer;
use super::follow::send_or_retry;
use super::{CliResult, Client, Console};
use crate::output::table::Table;
use crate::output::text::{format_count, to_single_line};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub struct RolloutArgs {
    /// The name of a command in each node's helper.toml. `peerage helper allow updates` adds
    /// refresh, upgrade, upgrade-peerage, reboot and shutdown
    #[arg(value_name = "COMMAND", required = true)]
    name: Option<String>,
    /// The nodes: their names separated by commas, or a target such as tag:web [default: all]
    #[arg(long, value_name = "TARGET", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    on: Option<String>,
    /// Stop the guests of each node first, and start them afterwards
    #[arg(long)]
    drain: bool,
    /// Like --drain, but migrate each node's VMs to the others, and bring them back afterwards
    #[arg(long)]
    migrate: bool,
    /// Reboot a node after the command if it needs it
    #[arg(long)]
    reboot: bool,
    /// Let an upgrade remove or replace packages, instead of failing
    #[arg(long)]
    allow_removals: bool,
    /// Only check the nodes and show the plan
    #[arg(long)]
    dry_run: bool,
    /// Start although members are unreachable, and skip them
    #[arg(long)]
    force: bool,
    /// Return without waiting for the end
    #[arg(long)]
    detach: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(subcommand)]
    action: Option<RolloutAction>,
}

#[derive(Debug, Subcommand)]
enum RolloutAction {
    /// Show the latest rollout
    Status {
        /// Wait until it ends or stops, and fail if it has failed
        #[arg(long, short)]
        follow: bool,
    },
    /// Pause the rollout after the node that is at work
    Pause,
    /// Continue a paused rollout, or repeat the step at which it failed
    #[command(alias = "resume")]
    Continue {
        /// Leave out the node that has failed
        #[arg(long)]
        skip: bool,
        /// Continue although members are unreachable, and skip them; also while a node waits for them
        #[arg(long)]
        force: bool,
        /// Return without waiting for the end
        #[arg(long)]
        detach: bool,
    },
    /// Cancel the rollout. A node that is at work finishes, but begins no reboot
    Cancel,
}

/// The arguments of `peerage node reboot` and `peerage node shutdown`.
#[derive(Debug, Args)]
pub struct NodePowerArgs {
    /// The node's name or ID
    #[arg(add = node_completer(), value_parser = clap::builder::NonEmptyStringValueParser::new())]
    node: String,
    /// Stop its guests first, and start them when the host is back
    #[arg(long)]
    drain: bool,
    /// Like --drain, but migrate its VMs to the other nodes, and bring them back afterwards
    #[arg(long)]
    migrate: bool,
    /// Only check the node and show the plan
    #[arg(long)]
    dry_run: bool,
    /// Go ahead although other members are unreachable
    #[arg(long)]
    force: bool,
    /// Return without waiting for the end
    #[arg(long)]
    detach: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// Runs a rollout of `command` on one node.
pub(super) async fn power_node(
    command: &str,
    NodePowerArgs { node, drain, migrate, dry_run, force, detach, yes }: NodePowerArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if node.contains([':', ',', ' ']) {
        let message = format!("{node:.80?} is not the name of one node");
        let hint = "`peerage rollout reboot --on TARGET` reboots several, one at a time";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint).into());
    }
    let request = StartRollout {
        command: command.to_owned(),
        on: node,
        drain,
        migrate,
        force,
        dry_run,
        ..StartRollout::default()
    };
    start(request, yes, detach, client, console).await
}

pub(super) async fn run_rollout_command(
    args: RolloutArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let has_selection = args.name.is_some() || args.on.is_some();
    let request = StartRollout {
        command: args.name.unwrap_or_default(),
        on: args.on.unwrap_or_default(),
        drain: args.drain,
        migrate: args.migrate,
        reboot: args.reboot,
        allow_removals: args.allow_removals,
        force: args.force,
        dry_run: args.dry_run,
    };
    let Some(action) = args.action else {
        let meaning = "a command to run on the nodes";
        super::habits::hint_if_verb(&request.command, meaning, "rollout status", console);
        return start(request, args.yes, args.detach, client, console).await;
    };
    let has_start_options = has_selection || args.detach || request != StartRollout::default();
    if has_start_options {
        let message = "the options for starting a rollout do not apply here";
        let hint = "put the subcommand directly after `peerage rollout`";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint).into());
    }

    match action {
        RolloutAction::Status { follow: follows } => match client.call(&GetRollout {}).await? {
            Some(status) if follows => follow(status, client, console).await,
            Some(status) => print_status(&status, console),
            None => console.print_result(
                &(),
                "there has been no rollout: `peerage guide updates` shows how to start one",
            ),
        },
        RolloutAction::Pause => print_stopped(&client.call(&PauseRollout {}).await?, console),
        RolloutAction::Continue { skip, force, detach } => {
            let status = client.call(&ContinueRollout { skip, force }).await?;
            if detach {
                return print_status(&status, console);
            }
            follow(status, client, console).await
        }
        RolloutAction::Cancel => print_stopped(&client.call(&CancelRollout {}).await?, console),
    }
}

/// Starts a rollout, on a terminal after showing its plan and asking. Follows it unless `detach` is set.
async fn start(
    request: StartRollout,
    yes: bool,
    detach: bool,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let before = client.call(&GetRollout {}).await.ok().flatten();
    if let Some(failed) = before.filter(|rollout| rollout.state == RolloutState::Failed) {
        console.warn(to_single_line(&format!(
            "this replaces the previous rollout ({}), which had failed",
            failed.command
        )));
    }
    let asks = !request.dry_run && !yes && console.can_prompt();
    if asks {
        let check = StartRollout { dry_run: true, ..request.clone() };
        let plan = console.with_progress("checking the nodes", client.call(&check)).await?;
        if plan.command == "shutdown" {
            console.warn("peerage cannot power the host on again");
        }
        let migration = if request.migrate { ", migrating the VMs" } else { "" };
        let question = format!("run {}{}?", describe(&plan), migration);
        if !console.confirm(&steps_table(&plan), &question)? {
            return Err(ApiError::new(ErrorCode::Refused, "nothing was done").into());
        }
    }
    let status = console.with_progress("checking the nodes", client.call(&request)).await?;
    if request.dry_run || detach {
        return print_status(&status, console);
    }
    // The plan in the question has shown these notes already.
    for step in status.steps.iter().filter(|step| !asks && !step.message.is_empty()) {
        console.warn(to_single_line(&format!("{}: {}", step.node, step.message)));
    }
    follow(status, client, console).await
}

fn print_stopped(stopped: &StoppedRollout, console: &mut Console) -> CliResult {
    if console.wants_json() {
        console.print_json(stopped)?
    } else {
        print_status(&stopped.status, console)?
    }
    if !stopped.unconfirmed.is_empty() {
        console.warn(to_single_line(&format!(
            "these nodes have not received this yet, and may continue the rollout: {}; if one of \
             them is running, repeat the command there",
            list_names(stopped.unconfirmed.iter().cloned())
        )));
    }
    Ok(())
}

/// Prints each change of a node's phase until the rollout stops.
async fn follow(mut status: RolloutStatus, client: &Client, console: &mut Console) -> CliResult {
    if status.state == RolloutState::Running {
        console.print_info(
            "the rollout goes on if this command ends; `peerage rollout pause` pauses it",
        );
    }
    while status.state == RolloutState::Running {
        tokio::time::sleep(POLL_INTERVAL).await;
        let latest = send_or_retry(async || client.call(&GetRollout {}).await, console).await;
        let latest = latest.map_err(|error| {
            error.hint("the rollout goes on: run `peerage rollout status --follow` on any node")
        })?;
        let latest = latest.filter(|latest| latest.id == status.id);
        let latest = latest.ok_or_else(|| {
            ApiError::new(ErrorCode::Failed, "another rollout has replaced this one")
        })?;
        for (step, old) in latest.steps.iter().zip(&status.steps) {
            print_step_change(old, step, console);
        }
        status = latest;
    }
    print_status(&status, console)?;
    let failed = status.steps.iter().find(|step| step.phase == StepPhase::Failed);
    let error = match (status.state, failed) {
        (RolloutState::Done, _) => return Ok(()),
        (RolloutState::Failed, Some(step)) => {
            let hint = format!(
                "`peerage task list --on {}` and `peerage task show ID` have the output; then run \
                 `peerage rollout continue [--skip]` or `peerage rollout cancel`",
                step.node
            );
            ApiError::new(ErrorCode::Failed, format!("the rollout failed on {}", step.node))
                .hint(hint)
        }
        (state, _) => {
            ApiError::new(ErrorCode::Failed, format!("the rollout is {}", state.as_str()))
        }
    };
    Err(error.into())
}

/// Prints a node's phase if it has changed, or if the node is at work and has a new message.
fn print_step_change(old: &RolloutStep, step: &RolloutStep, console: &mut Console) {
    let is_at_work =
        !matches!(step.phase, StepPhase::Waiting | StepPhase::Done | StepPhase::Failed);
    let has_new_message = is_at_work && step.message != old.message && !step.message.is_empty();
    if step.phase != old.phase || has_new_message {
        let message = if has_new_message { format!(" ({})", step.message) } else { String::new() };
        let line = format!("{}: {}{message}", step.node, step.phase.as_str());
        console.print_info(to_single_line(&line));
    }
}

fn print_status(status: &RolloutStatus, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(status);
    }
    let state = match status.state {
        RolloutState::Planned => "dry run, nothing was started",
        _ if status.stopping => "stops after the current node",
        state => state.as_str(),
    };
    console.print_line(&to_single_line(&format!("{}: {state}", describe(status))))?;
    if status.state != RolloutState::Planned {
        console
            .print_line(&to_single_line(&format!("started {} by {}", status.started, status.by)))?;
    }
    console.print_table(&steps_table(status))?;
    let failed = status.steps.iter().find(|step| step.phase == StepPhase::Failed);
    if status.drain
        && let Some(step) = failed
    {
        let node = to_single_line(&step.node);
        console.print_info(format_args!(
            "if `peerage node list` shows {node} in maintenance, `peerage node resume {node}` starts its guests"
        ));
    }
    Ok(())
}

fn describe(status: &RolloutStatus) -> String {
    let count = status.steps.iter().filter(|step| step.phase != StepPhase::Skipped).count();
    let drain = if status.drain { ", with drain" } else { "" };
    let reboot = if status.reboot { ", with a reboot where needed" } else { "" };
    let skipped = match status.steps.len() - count {
        0 => String::new(),
        skipped => format!(" ({skipped} skipped)"),
    };
    format!("{} on {}{skipped}{drain}{reboot}", status.command, format_count(count as u64, "node"))
}

fn steps_table(status: &RolloutStatus) -> Table {
    let mut table = Table::new(&["NODE", "PHASE", "MESSAGE"]);
    for step in &status.steps {
        table.add_row([&step.node, step.phase.as_str(), &step.message]);
    }
    table
}
