//! The power actions of `peerage guest`: `start`, `stop`, `restart`, `kill`, `pause` and `resume`.
//!
//! Each action runs as a task on its guest's node. Unlike a [`Batch`](super::batch::Batch), the
//! command can then wait until the guests accept SSH, and has its own format for `--json`.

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
use super::selector::select_guests;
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
    let mut selection = select_guests(&args.guests, risk, client, console).await?;
    // With `--wait-ready`, a VM that already runs is waited for too.
    if selection.is_filter && !ready.wait_ready {
        selection.guests.retain(|guest| may_need_action(guest, action));
    }

    let count = format_count(selection.guests.len() as u64, "guest");
    if args.dry_run {
        console.print_info(format_args!("this would {action} {}", count));
        return selection.print(console);
    }
    if !args.yes {
        selection.confirm_filter(&format!("{action} {}?", count), console)?;
    }

    let command = PowerCommand { action, args, ready, client };
    match &selection.guests[..] {
        [guest] if !selection.is_filter => command.run_for_one(guest, console).await,
        guests => {
            command.run_for_each(guests, console).await?;
            selection.check_complete()
        }
    }
}

fn may_need_action(guest: &Guest, action: Action) -> bool {
    let is_state_outdated = guest.age_s.is_some();
    is_state_outdated
        || action.requirement(guest.engine, guest.kind, guest.state) != PowerRequirement::Nothing
}

struct PowerCommand<'a> {
    action: Action,
    args: PowerArgs,
    ready: ReadyArgs,
    client: &'a Client,
}

impl PowerCommand<'_> {
    async fn run_for_one(&self, guest: &Guest, console: &mut Console) -> CliResult {
        let power = console.with_progress(&self.activity(), self.run_task(guest)).await?;
        power.print(console)?;
        let wait = self.wait_until_ready(guest, Instant::now(), console).await?;
        let report = SingleReport { power, wait };
        if console.wants_json() {
            console.print_json(&report)?;
        }
        report.wait.into_result()
    }

    /// Acts on a few guests at a time. A failure does not stop the others.
    async fn run_for_each(&self, guests: &[Guest], console: &mut Console) -> CliResult {
        let action = self.action;
        let activity = self.activity();
        let mut outcomes = stream::iter(guests)
            .map(async |guest| (guest, self.run_task(guest).await))
            .buffer_unordered(fetch_concurrency(self.client).await);
        let mut results = Vec::new();
        let mut succeeded = Vec::new();
        while let Some((guest, outcome)) = console.with_progress(&activity, outcomes.next()).await {
            match outcome {
                Ok(report) => {
                    report.print(console)?;
                    succeeded.push((results.len(), guest));
                    results.push(json!(report));
                }
                Err(error) => {
                    let name = guest.full_name();
                    print_failure(&name, &error, console);
                    results.push(json!({"guest": name, "action": action, "error": error}));
                }
            }
        }
        let mut failed = results.len() - succeeded.len();

        // The guests boot at the same time, so their timeouts all count from now.
        let started = Instant::now();
        for (position, guest) in succeeded {
            let wait = self.wait_until_ready(guest, started, console).await?;
            if let Some(login) = wait.ssh {
                results[position]["ssh"] = json!(login);
            }
            if let Some(error) = wait.error {
                console.print_info(format_args!(
                    "{}: FAILED: {}",
                    guest.full_name(),
                    error.message
                ));
                results[position]["error"] = json!(error);
                failed += 1;
            }
        }

        if console.wants_json() {
            console.print_json(&results)?;
        } else if guests.is_empty() {
            console.print_info("nothing to do");
        }
        if failed > 0 {
            let message = format!("the {action} failed for {failed} of {} guests", guests.len());
            return Err(ApiError::new(ErrorCode::Failed, message).into());
        }
        Ok(())
    }

    fn activity(&self) -> String {
        let action = self.action;
        format!("waiting for the {action} (Ctrl-C does not cancel it)")
    }

    /// Starts the task for one guest, and waits for its end unless `--detach` is given.
    async fn run_task(&self, guest: &Guest) -> Result<PowerReport, ApiError> {
        let Self { action, ref args, client, .. } = *self;
        let request = PowerGuest {
            node: guest.node_id.clone(),
            engine: guest.engine,
            key: guest.key.clone(),
            action,
            timeout: args.timeout,
            operation: args.operation.clone(),
        };
        let PowerTask { task, operation } =
            client.call(&StartPowerTask::from(request.clone())).await?;
        if args.detach {
            return Ok(PowerReport::Detached { guest: guest.full_name(), action, task, operation });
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

    /// Waits for a guest as `--wait-ready` asks, and prints the command that enters it.
    async fn wait_until_ready(
        &self,
        guest: &Guest,
        started: Instant,
        console: &mut Console,
    ) -> Result<WaitReport, CliError> {
        if guest.is_manageable()
            && let Ok(uuid) = guest.key.parse()
        {
            let vm = AwaitedVm { node: &guest.node, name: &guest.name, uuid, key: None, started };
            return self.ready.wait_and_print(&vm, self.client, console).await;
        }
        if self.ready.wait_ready {
            let name = guest.full_name();
            console.warn(format_args!(
                "{name}: --wait-ready is only for VMs of libvirt and containers of peerage"
            ));
        }
        Ok(WaitReport::default())
    }
}

fn print_failure(name: &str, error: &ApiError, console: &mut Console) {
    let hint = error.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
    let message = error.message.trim_start_matches(&format!("{name}: "));
    console.print_info(format_args!("{name}: FAILED: {}{hint}", message));
}

/// The output of `--json` for a single guest.
#[derive(Serialize)]
struct SingleReport {
    #[serde(flatten)]
    power: PowerReport,
    #[serde(flatten)]
    wait: WaitReport,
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
