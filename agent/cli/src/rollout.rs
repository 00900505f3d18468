//! The `peerage rollout` commands.

use std::time::Duration;

use clap::{Args, Subcommand};
use peerage_api::rollout::{
    CancelRollout, ContinueRollout, GetRollout, PauseRollout, RolloutState, RolloutStatus,
    StartRollout, StepPhase,
};
use peerage_api::{ApiError, ErrorCode};

use super::follow::{is_transient, retry_while_unavailable};
use super::table::Table;
use super::text::{format_count, to_single_line};
use super::{CliResult, Client, Console};

pub(super) const EXAMPLES: &str = "\
Examples:
  peerage rollout upgrade --drain --reboot
  peerage rollout upgrade-peerage --on tag:lab --dry-run
  peerage rollout status --follow";

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub struct RolloutArgs {
    /// The name of a command in each node's helper.toml. `peerage helper allow updates` adds
    /// refresh, upgrade, upgrade-peerage and reboot
    #[arg(value_name = "COMMAND", required = true)]
    name: Option<String>,
    /// The nodes: their names separated by commas, or a target such as tag:web [default: all]
    #[arg(long, value_name = "TARGET", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    on: Option<String>,
    /// Stop the guests of each node first, and start them afterwards
    #[arg(long)]
    drain: bool,
    /// Reboot a node after the command if it needs it
    #[arg(long)]
    reboot: bool,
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
        /// Continue although members are unreachable, and skip them
        #[arg(long)]
        force: bool,
        /// Return without waiting for the end
        #[arg(long)]
        detach: bool,
    },
    /// Cancel the rollout. A node that is at work finishes, but begins no reboot
    Cancel,
}

pub(super) async fn run_rollout_command(
    args: RolloutArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let RolloutArgs { name, on, drain, reboot, dry_run, force, detach, yes, action } = args;
    if action.is_some()
        && (name.is_some() || on.is_some() || drain || reboot || dry_run || force || detach)
    {
        let error = ApiError::new(
            ErrorCode::BadRequest,
            "the options for starting a rollout do not apply here",
        );
        return Err(error.hint("put the subcommand directly after `peerage rollout`").into());
    }
    let (status, follows) = match action {
        None => {
            let request = StartRollout {
                command: name.unwrap_or_default(),
                on: on.unwrap_or_default(),
                drain,
                reboot,
                force,
                dry_run,
            };
            let before = client.call(&GetRollout {}).await.ok().flatten();
            if let Some(failed) = before.filter(|it| it.state == RolloutState::Failed) {
                console.warn(to_single_line(&format!(
                    "the rollout of {} has failed, and cannot be continued once another starts",
                    failed.command
                )));
            }
            if !dry_run && !yes && console.can_prompt() {
                let check = StartRollout { dry_run: true, ..request.clone() };
                let plan = console.with_progress("checking the nodes", client.call(&check)).await?;
                if !console.confirm(&steps_table(&plan), &format!("run {}?", describe(&plan)))? {
                    return Err(ApiError::new(ErrorCode::Refused, "nothing was done").into());
                }
            }
            (
                console.with_progress("checking the nodes", client.call(&request)).await?,
                !dry_run && !detach,
            )
        }
        Some(RolloutAction::Status { follow }) => match client.call(&GetRollout {}).await? {
            Some(status) => (status, follow),
            None if console.wants_json() => return console.print_json(&()),
            None => {
                console.print_info(
                    "there has been no rollout: `peerage guide updates` shows how to start one",
                );
                return Ok(());
            }
        },
        Some(RolloutAction::Pause) => (client.call(&PauseRollout {}).await?, false),
        Some(RolloutAction::Continue { skip, force, detach }) => {
            (client.call(&ContinueRollout { skip, force }).await?, !detach)
        }
        Some(RolloutAction::Cancel) => (client.call(&CancelRollout {}).await?, false),
    };
    if follows { follow(status, client, console).await } else { print_status(&status, console) }
}

/// Prints each change of a node's phase until the rollout stops.
async fn follow(mut status: RolloutStatus, client: &Client, console: &mut Console) -> CliResult {
    if status.state == RolloutState::Running {
        console.print_info(
            "the rollout goes on if this command ends; `peerage rollout pause` pauses it",
        );
    }
    let fetch = async || client.call(&GetRollout {}).await;
    while status.state == RolloutState::Running {
        tokio::time::sleep(POLL_INTERVAL).await;
        let latest = match fetch().await {
            Err(error) if is_transient(&error) => retry_while_unavailable(fetch, console).await,
            answer => answer,
        };
        let latest = latest.map_err(|error| {
            error.hint("the rollout goes on: run `peerage rollout status --follow` on any node")
        })?;
        let latest = latest.filter(|latest| latest.id == status.id);
        let latest = latest.ok_or_else(|| {
            ApiError::new(ErrorCode::Failed, "another rollout has replaced this one")
        })?;
        for (step, _) in
            latest.steps.iter().zip(&status.steps).filter(|(new, old)| new.phase != old.phase)
        {
            console.print_info(to_single_line(&format!("{}: {}", step.node, step.phase.as_str())));
        }
        status = latest;
    }
    print_status(&status, console)?;
    let error = |message: String| ApiError::new(ErrorCode::Failed, message);
    match (status.state, status.steps.iter().find(|step| step.phase == StepPhase::Failed)) {
        (RolloutState::Failed, Some(step)) => Err(error(format!("the rollout failed on {}", step.node))
            .hint(format!("`peerage tasks --on {}` and `peerage task show ID` have the output; then run `peerage rollout continue [--skip]` or `peerage rollout cancel`", step.node))
            .into()),
        (RolloutState::Done, _) => Ok(()),
        (state, _) => Err(error(format!("the rollout is {}", state.as_str())).into()),
    }
}

fn print_status(status: &RolloutStatus, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(status);
    }
    let state = match status.state {
        RolloutState::Planned => "dry run, nothing was started",
        _ if status.stopping => "stops after the node that is at work",
        state => state.as_str(),
    };
    console.print_line(&to_single_line(&format!("{}: {state}", describe(status))))?;
    if status.state != RolloutState::Planned {
        console
            .print_line(&to_single_line(&format!("started {} by {}", status.started, status.by)))?;
    }
    console.print_table(&steps_table(status))?;
    let failed = status.steps.iter().find(|step| step.phase == StepPhase::Failed);
    if let Some(node) = failed.filter(|_| status.drain).map(|step| to_single_line(&step.node)) {
        console.print_info(format_args!(
            "{node} may still be drained: `peerage node resume {node}` starts its guests"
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
