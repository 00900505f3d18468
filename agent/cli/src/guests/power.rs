//! The power actions of `peerage guest`: `start`, `stop`, `restart`, `kill`, `pause` and `resume`.
//!
//! Each action runs as a task on its guest's node. Unlike a [`Batch`](super::batch::Batch), the
//! command can then wait until the guests accept SSH.

use clap::Args;
use futures_util::{StreamExt as _, stream};
use peerage_api::guests::vms::TEMPLATE_STATUS;
use peerage_api::guests::{
    Action, Guest, PowerGuest, PowerRequirement, PowerTask, Powered, StartPowerTask,
};
use peerage_api::{ApiError, ErrorCode, Span};
use serde_json::json;
use tokio::time::Instant;

use super::batch::{GuestReport, Reports, Status, fetch_concurrency};
use super::selector::{GUESTS_HELP, select_guests};
use super::unique_name::Risk;
use super::vms::ready::{AwaitedVm, ReadyArgs, WaitReport};
use crate::completion::guest_completer;
use crate::jobs::wait_for_outcome;
use crate::output::text::format_count;
use crate::{CliError, CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct PowerArgs {
    #[arg(help = GUESTS_HELP, required = true, add = guest_completer())]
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
    if selection.is_filter {
        selection.guests.retain(|guest| guest.engine_state != TEMPLATE_STATUS);
    }
    // With `--wait-ready`, a VM that already runs is waited for too.
    if selection.is_filter && !ready.wait_ready {
        selection.guests.retain(|guest| may_need_action(guest, action));
    }

    let count = format_count(selection.guests.len() as u64, "guest");
    if args.dry_run {
        console.print_info(format_args!("this would {action} {}", count));
        return selection.print(client, console).await;
    }
    if !args.yes {
        selection.confirm_filter(&format!("{action} {}?", count), console)?;
    }

    let command = PowerCommand { action, args, ready, client };
    command.run_for_each(&selection.guests, console).await?;
    selection.check_complete()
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
    /// Acts on a few guests at a time. A failure does not stop the others.
    async fn run_for_each(&self, guests: &[Guest], console: &mut Console) -> CliResult {
        let activity = format!("waiting for the {} (Ctrl-C does not cancel it)", self.action);
        let concurrency = if guests.len() > 1 { fetch_concurrency(self.client).await } else { 1 };
        let mut outcomes = stream::iter(guests)
            .map(async |guest| (guest, self.run_task(guest).await))
            .buffer_unordered(concurrency);
        let mut reports = Reports::of(&self.args.guests);
        let mut succeeded = Vec::new();
        while let Some((guest, outcome)) = console.with_progress(&activity, outcomes.next()).await {
            let report =
                outcome.unwrap_or_else(|error| GuestReport::failure(guest.full_name(), error));
            if report.status == Status::Ok {
                succeeded.push((reports.items.len(), guest));
            }
            reports.add(report, console)?;
        }

        // The guests boot at the same time, so their timeouts all count from now.
        let started = Instant::now();
        for (position, guest) in succeeded {
            let wait = self.wait_until_ready(guest, started, console).await?;
            let report = &mut reports.items[position];
            if let Some(login) = wait.ssh {
                report.result["ssh"] = json!(login);
            }
            if let Some(error) = wait.error {
                report.result["error"] = json!(error);
                report.fail(error);
                if !reports.is_single {
                    report.print(console)?;
                }
            }
        }
        reports.finish(console)
    }

    /// Starts the task for one guest, and waits for its end unless `--detach` is given.
    async fn run_task(&self, guest: &Guest) -> Result<GuestReport, ApiError> {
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
        let name = guest.full_name();
        if args.detach {
            let result =
                json!({"guest": name, "action": action, "task": task, "operation": operation});
            let message =
                format!("the {action} was requested; `peerage task follow` waits for its end");
            return Ok(GuestReport::success(name, message, &result).of_task(task, Status::Running));
        }

        let outcome: Result<Powered, ApiError> = match wait_for_outcome(&task, client).await {
            Ok(outcome) => outcome,
            // A rule can hide the task. A request with the same operation ID only waits for it.
            Err(error) if matches!(error.code, ErrorCode::Forbidden | ErrorCode::NotFound) => {
                client.call(&PowerGuest { operation: Some(operation), ..request }).await
            }
            Err(error) => {
                let error = error.hint(format!(
                    "the result is unknown; see `peerage task follow {task}`, or repeat the \
                     request with `--operation {operation}` to make sure that it runs at most once"
                ));
                return Ok(GuestReport::failure(name, error).of_task(task, Status::Unknown));
            }
        };
        Ok(match outcome {
            Ok(powered) => GuestReport::success(name, powered.message.clone(), &powered)
                .of_task(task, Status::Ok),
            Err(error) => GuestReport::failure(name, error).of_task(task, Status::Failed),
        })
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
