//! The power actions of `peerage guest`: `start`, `stop`, `restart`, `kill`, `pause` and `resume`.

use clap::Args;
use futures_util::{StreamExt as _, stream};
use peerage_api::guests::{
    Action, Guest, PowerGuest, PowerRequirement, PowerTask, Powered, StartPowerTask,
};
use peerage_api::{ApiError, ErrorCode, Span};
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;

use super::batch::fetch_concurrency;
use super::rows::guests_table;
use super::selector;
use super::unique_name::Risk;
use super::vms::ready::{AwaitedVm, ReadyArgs, WaitReport};
use crate::completion::guest_completer;
use crate::jobs::wait_for_outcome;
use crate::output::text::{format_count, to_single_line};
use crate::{CliError, CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct PowerArgs {
    /// Guests as [NODE/][ENGINE:]NAME, or a filter that selects them, such as tag:prod state:running
    #[arg(required = true, add = guest_completer())]
    guests: Vec<String>,
    /// The timeout per guest, up to 1h [default: 60s; for Docker and Podman the container's stop
    /// timeout]
    #[arg(long, value_name = "SPAN")]
    timeout: Option<Span>,
    /// An idempotency key: a repeated request with the same id is not executed again
    #[arg(long, value_name = "ID")]
    operation: Option<String>,
    /// Print the ID of each task, and return without waiting for the guests
    #[arg(long)]
    detach: bool,
    /// Only show the selected guests
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation when the guests are selected by a filter
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, Args)]
pub struct StartArgs {
    #[command(flatten)]
    pub(super) power: PowerArgs,
    #[command(flatten)]
    pub(super) ready: ReadyArgs,
}

pub(super) async fn run_power_action(
    action: Action,
    args: PowerArgs,
    ready: ReadyArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let is_harmless = args.dry_run || matches!(action, Action::Start | Action::Resume);
    let risk = if is_harmless { Risk::Harmless } else { Risk::Destructive };
    let choice = selector::select_guests(&args.guests, risk, client, console).await?;
    let mut guests = choice.guests.clone();
    let is_target = choice.is_target;
    // With `--wait-ready`, a VM that already runs is waited for too.
    if is_target && !ready.wait_ready {
        guests.retain(|guest| {
            guest.age_s.is_some()
                || action.requirement(guest.engine, guest.kind, guest.state)
                    != PowerRequirement::Nothing
        });
    }
    if args.dry_run {
        console.print_info(format_args!(
            "this would {action} {}",
            format_count(guests.len() as u64, "guest")
        ));
        return if console.wants_json() {
            console.print_json(&guests)
        } else {
            console.print_table(&guests_table(&guests))
        };
    }
    let question = format!("{action} {}?", format_count(guests.len() as u64, "guest"));
    if is_target
        && !guests.is_empty()
        && !args.yes
        && console.can_prompt()
        && !console.confirm(&guests_table(&guests), &question)?
    {
        return Err(ApiError::new(ErrorCode::Refused, "nothing was done").into());
    }

    let doing = format!("waiting for the {action} (Ctrl-C does not cancel it)");
    if let ([guest], false) = (&guests[..], is_target) {
        let powered =
            console.with_progress(&doing, send_power_request(guest, action, &args, client)).await?;
        powered.print(console)?;
        let wait = wait_until_ready(guest, ready, Instant::now(), client, console).await?;
        let report = SingleReport { powered, wait };
        if console.wants_json() {
            console.print_json(&report)?;
        }
        return report.wait.into_result();
    }

    let concurrency = fetch_concurrency(client).await;
    let mut outcomes = stream::iter(&guests)
        .map(async |guest| (guest, send_power_request(guest, action, &args, client).await))
        .buffer_unordered(concurrency);
    let mut results = Vec::new();
    let mut succeeded = Vec::new();
    let mut failed = 0;
    while let Some((guest, outcome)) = console.with_progress(&doing, outcomes.next()).await {
        let name = guest.full_name();
        match outcome {
            Ok(powered) => {
                powered.print(console)?;
                succeeded.push((results.len(), guest));
                results.push(json!(powered));
            }
            Err(error) => {
                let hint = error.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
                console.print_info(format_args!(
                    "{name}: FAILED: {}{hint}",
                    error.message.trim_start_matches(&format!("{name}: "))
                ));
                results.push(json!({"guest": name, "action": action, "error": error}));
                failed += 1;
            }
        }
    }

    let started = Instant::now();
    for (position, guest) in succeeded {
        let wait = wait_until_ready(guest, ready, started, client, console).await?;
        if let Some(login) = wait.ssh {
            results[position]["ssh"] = json!(login);
        }
        if let Some(error) = wait.error {
            console.print_info(format_args!("{}: FAILED: {}", guest.full_name(), error.message));
            results[position]["error"] = json!(error);
            failed += 1;
        }
    }

    if console.wants_json() {
        console.print_json(&results)?;
    } else if guests.is_empty() {
        console.print_info("nothing to do");
    }
    match failed {
        0 => choice.check_complete(),
        _ => Err(ApiError::new(
            ErrorCode::Failed,
            format!("the {action} failed for {failed} of {} guests", guests.len()),
        )
        .into()),
    }
}

async fn send_power_request(
    guest: &Guest,
    action: Action,
    args: &PowerArgs,
    client: &Client,
) -> Result<PowerReport, ApiError> {
    let request = PowerGuest {
        node: guest.node_id.clone(),
        engine: guest.engine,
        key: guest.key.clone(),
        action,
        timeout: args.timeout,
        operation: args.operation.clone(),
    };
    run_power_task(guest, request, args.detach, client).await
}

/// The output of `--json` for a single guest.
#[derive(Serialize)]
struct SingleReport {
    #[serde(flatten)]
    powered: PowerReport,
    #[serde(flatten)]
    wait: WaitReport,
}

/// Waits for a guest as `ready` asks, and prints the command that enters it.
async fn wait_until_ready(
    guest: &Guest,
    ready: ReadyArgs,
    started: Instant,
    client: &Client,
    console: &mut Console,
) -> Result<WaitReport, CliError> {
    let Some(uuid) = guest.key.parse().ok().filter(|_| guest.is_manageable()) else {
        if ready.wait_ready {
            let name = guest.full_name();
            console.warn(format_args!(
                "{name}: --wait-ready is only for VMs of libvirt and containers of peerage"
            ));
        }
        return Ok(WaitReport::default());
    };
    let vm = AwaitedVm { node: &guest.node, name: &guest.name, uuid, key: None, started };
    ready.wait_and_print(&vm, client, console).await
}

/// How far an action is when the command stops waiting for it.
#[derive(Serialize)]
#[serde(untagged)]
enum PowerReport {
    Ended(Powered),
    Detached { guest: String, action: Action, task: String, operation: String },
}

impl PowerReport {
    /// Prints the outcome to stderr, and the ID of a detached task to stdout.
    fn print(&self, console: &mut Console) -> CliResult {
        match self {
            Self::Ended(Powered { guest, message, .. }) => {
                console.print_info(format_args!("{guest}: {message}"));
                Ok(())
            }
            Self::Detached { .. } if console.wants_json() => Ok(()),
            Self::Detached { guest, action, task, .. } => {
                console.print_info(format_args!(
                    "{guest}: the {action} was requested; `peerage task follow` waits for its end"
                ));
                console.print_line(&to_single_line(task))
            }
        }
    }
}

async fn run_power_task(
    guest: &Guest,
    request: PowerGuest,
    detach: bool,
    client: &Client,
) -> Result<PowerReport, ApiError> {
    let PowerTask { task, operation } = client.call(&StartPowerTask::from(request.clone())).await?;
    if detach {
        let guest = guest.full_name();
        let action = request.action;
        return Ok(PowerReport::Detached { guest, action, task, operation });
    }
    let outcome = match wait_for_outcome(&task, client).await {
        Ok(outcome) => outcome,
        // A rule can hide the task. A request with the same operation ID only waits for it.
        Err(error) if matches!(error.code, ErrorCode::Forbidden | ErrorCode::NotFound) => {
            client.call(&PowerGuest { operation: Some(operation), ..request }).await
        }
        Err(error) => Err(error.hint(format!(
            "the result is unknown; see `peerage task follow {task}`, or repeat the \
             request with `--operation {operation}` to make sure that it runs at most once"
        ))),
    };
    outcome.map(PowerReport::Ended)
}
