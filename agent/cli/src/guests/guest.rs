//! `peerage guest`: actions on one or several guests.

use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, Subcommand};
use futures_util::{StreamExt as _, stream};
use peerage_api::guests::{
    Action, GetGuest, Guest, GuestDetail, PowerGuest, PowerRequirement, TagGuest,
};
use peerage_api::{ApiError, ErrorCode, Span};
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;

use super::attach::{ConsoleArgs, ExecArgs, attach_to_guest, exec_in_guest};
use super::batch::fetch_concurrency;
use super::engine_actions::EngineActionCommand;
use super::health::{acknowledge, print_health};
use super::migrate::{MigrateArgs, MigrationCommand, migrate_guest, run_migration_command};
use super::pool_names::{PoolNames, WithPool};
use super::power_task::{PowerReport, run_power_task};
use super::rows::{format_cpu, format_memory, format_state, format_time_in_state, guests_table};
use super::selector;
use super::snapshot::{SnapshotCommand, run_snapshot_command};
use super::unique_name::Risk;
use super::vms::ready::{AwaitedVm, ReadyArgs, WaitReport};
use super::vms::{VmCommand, run_vm_command};
use crate::completion::guest_completer;
use crate::monitor::logs::{LogArgs, print_guest_log};
use crate::output::table::Table;
use crate::output::text::{format_count, or_unknown, to_single_line};
use crate::vm_warnings::print_vm_warnings;
use crate::{CliError, CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum GuestCommand {
    /// List the VMs and containers of all nodes
    List(super::list::GuestsArgs),
    /// Show the details of a guest
    Show {
        /// The guest, as [NODE/][ENGINE:]NAME
        #[arg(add = guest_completer())]
        guest: String,
    },
    /// List the libvirt VMs that have a problem, and what to do
    ///
    /// See `peerage guide vm-health`.
    Health,
    /// Accept that a VM stays off, or runs at the same time as its restored copy
    ///
    /// This ends the warning, and a failed start at boot is no longer retried.
    Ack {
        /// The VM, as NODE/NAME or NAME
        #[arg(add = guest_completer())]
        guest: String,
    },
    /// Show the log of a guest
    Logs {
        /// The guest, as NODE/NAME or NAME
        #[arg(add = guest_completer())]
        guest: String,
        #[command(flatten)]
        lines: LogArgs,
    },
    /// Attach this terminal to a VM's serial port, or to a shell in a container
    ///
    /// Ctrl-] disconnects. Root on the guest's host must have run `peerage helper allow consoles`.
    /// The web UI also shows a VM's screen.
    #[command(aliases = ["terminal", "enter", "shell"])]
    Console(ConsoleArgs),
    /// Run a command in a container, and pass its input, output and exit code
    ///
    /// The exit code is 255 if peerage could not run the command, or has lost the connection to it.
    Exec(ExecArgs),
    /// Start guests
    Start(StartArgs),
    /// Shut down guests and wait until they have stopped
    ///
    /// If a guest does not shut down in time, the command reports a failure and leaves it running.
    /// Docker and Podman are the exception: they kill a container that is still running after its
    /// stop timeout, and the output reports that it was killed.
    Stop(PowerArgs),
    /// Restart guests, and apply the pending changes of VMs
    ///
    /// A VM with pending changes is shut down and started again. If it does not shut down in time,
    /// the command fails, and the VM stays off if it shuts down later. Any other VM of libvirt is asked to
    /// reboot.
    Restart(PowerArgs),
    #[command(flatten)]
    EngineAction(EngineActionCommand),
    /// Force-stop guests; unwritten data is lost
    Kill(PowerArgs),
    /// Pause guests
    Pause(PowerArgs),
    /// Resume paused guests
    Resume(PowerArgs),
    /// Move VMs to another node, live if they run
    ///
    /// Disks are copied unless both nodes share their storage. Root on both hosts must have run
    /// `peerage helper allow migration`. Proxmox VE and Incus migrate their own guests. See `peerage
    /// guide migration`.
    #[command(
        alias = "move",
        override_usage = "peerage guest migrate [OPTIONS] <GUESTS>... [TARGET]"
    )]
    Migrate(MigrateArgs),
    /// List migrations, or decide one that is in doubt
    #[command(subcommand)]
    Migration(MigrationCommand),
    /// Take, list, roll back and delete snapshots
    ///
    /// Proxmox VE and Incus take those of their own guests. See `peerage guide snapshots`.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Add or remove tags of guests
    Tag {
        /// Guests as [NODE/][ENGINE:]NAME, or a filter that selects them, such as node:pve-1
        /// name:web-*
        #[arg(required = true, add = guest_completer())]
        guests: Vec<String>,
        #[command(flatten)]
        tags: TagArgs,
    },
    #[command(flatten)]
    Vm(VmCommand),
}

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
    power: PowerArgs,
    #[command(flatten)]
    ready: ReadyArgs,
}

#[derive(Debug, Args)]
#[group(required = true)]
pub struct TagArgs {
    /// Tags to add, separated by commas
    #[arg(long, value_name = "TAG", value_delimiter = ',')]
    pub(super) add: Vec<String>,
    /// Tags to remove, separated by commas
    #[arg(long, value_name = "TAG", value_delimiter = ',')]
    pub(super) remove: Vec<String>,
}

pub(crate) async fn run_guest_command(
    command: GuestCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let (action, args) = match command {
        GuestCommand::List(args) => return super::list::list_guests(args, client, console).await,
        GuestCommand::Show { guest } => return show_guest(&guest, client, console).await,
        GuestCommand::Health => return print_health(client, console).await,
        GuestCommand::Ack { guest } => return acknowledge(&guest, client, console).await,
        GuestCommand::Tag { guests, tags } => {
            return tag_guests(&guests, tags, client, console).await;
        }
        GuestCommand::Logs { guest, lines } => {
            let guest = selector::select_guest_at_risk(&guest, Risk::Harmless, client).await?;
            return print_guest_log(&guest, lines, client, console).await;
        }
        GuestCommand::Console(args) => {
            let guest = selector::select_guest(&args.guest, client).await?;
            return attach_to_guest(guest, args, client, console).await;
        }
        GuestCommand::Exec(args) => {
            let guest = selector::select_guest(&args.guest, client).await;
            return exec_in_guest(guest, args, client, console).await;
        }
        GuestCommand::EngineAction(command) => return command.run(client, console).await,
        GuestCommand::Migrate(args) => return migrate_guest(args, client, console).await,
        GuestCommand::Migration(command) => {
            return run_migration_command(command, client, console).await;
        }
        GuestCommand::Snapshot(command) => {
            return run_snapshot_command(command, client, console).await;
        }
        GuestCommand::Vm(command) => return run_vm_command(command, client, console).await,
        GuestCommand::Start(StartArgs { power, ready }) => {
            return run_power_action(Action::Start, power, ready, client, console).await;
        }
        GuestCommand::Stop(args) => (Action::Stop, args),
        GuestCommand::Restart(args) => (Action::Restart, args),
        GuestCommand::Kill(args) => (Action::Kill, args),
        GuestCommand::Pause(args) => (Action::Pause, args),
        GuestCommand::Resume(args) => (Action::Resume, args),
    };
    run_power_action(action, args, ReadyArgs::default(), client, console).await
}

async fn show_guest(name: &str, client: &Client, console: &mut Console) -> CliResult {
    let Guest { node_id, engine, key, .. } =
        selector::select_guest_at_risk(name, Risk::Harmless, client).await?;
    let detail = client.call(&GetGuest { node: node_id, engine, key }).await?;
    let pools = PoolNames::fetch(client).await?;
    let pool = pools.of(&detail.guest);
    if console.wants_json() {
        return console.print_json(&WithPool { object: &detail, pool });
    }
    let GuestDetail { guest, path, trouble: problem, effects, events, .. } = &detail;
    let mut table = Table::new(&[]);
    let since = guest
        .since
        .as_ref()
        .zip(format_time_in_state(guest))
        .map(|(at, age)| format!("{at} ({age})"));
    for (name, value) in [
        ("name", Some(guest.full_name())),
        ("id", Some(guest.id.clone())),
        ("kind", Some(guest.kind.as_str().to_owned())),
        ("state", Some(format_state(guest))),
        ("since", since),
        ("cpu", Some(format_cpu(guest))),
        ("memory", Some(format_memory(guest))),
        ("addresses", Some(guest.addresses.join(" "))),
        ("macs", Some(guest.macs.join(" "))),
        ("image", guest.image.clone()),
        ("managed by", guest.managed_by.as_ref().map(ToString::to_string)),
        ("tags", Some(guest.tags.join(","))),
        ("pool", pool.map(str::to_owned)),
        ("member", guest.member.clone()),
        ("permission path", Some(path.clone())),
        ("stop", effects.get(Action::Stop.as_str()).cloned()),
    ] {
        table.add_row([name, or_unknown(value.as_deref())]);
    }
    for moment in events {
        let at = UNIX_EPOCH
            + Duration::from_secs(u64::from(u32::try_from(moment.at_ms / 1000).unwrap_or(0)));
        table.add_row([
            "event",
            &format!("{} {}", humantime::format_rfc3339_seconds(at), moment.message),
        ]);
    }
    problem.iter().for_each(|problem| console.print_info(problem));
    console.print_table(&table)
}

async fn run_power_action(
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

async fn tag_guests(
    selectors: &[String],
    TagArgs { add, remove }: TagArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut all = Vec::new();
    let choice = selector::select_guests(selectors, Risk::Destructive, client, console).await?;
    for Guest { node_id, engine, key, .. } in choice.guests.clone() {
        let tagged = client
            .call(&TagGuest {
                node: node_id,
                engine,
                key,
                add: add.clone(),
                remove: remove.clone(),
            })
            .await?;
        console.print_info(format_args!(
            "{}: {}",
            to_single_line(&tagged.result.name),
            or_unknown(Some(&tagged.result.tags.join(",")))
        ));
        print_vm_warnings(&tagged.vm_warnings, console);
        all.push(tagged);
    }
    if console.wants_json() {
        console.print_json(&all)?;
    }
    choice.check_complete()
}
