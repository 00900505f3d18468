//! `peerage node`: maintenance and node tags, and the dispatch of its other subcommands.

use std::num::NonZeroU32;

use clap::{Args, Subcommand};
use peerage_api::guests::{DrainNode, DrainReport, ResumeNode, StepOutcome};
use peerage_api::monitor::tasks::ListTasks;
use peerage_api::rollout::updates::{REBOOT, SHUTDOWN};
use peerage_api::{ApiError, ErrorCode, Span};

use super::attach::{ShellArgs, open_node_shell};
use super::tags::{TagArgs, tag_nodes};
use crate::cluster::{inventory, invite, members, reachability};
use crate::completion::node_completer;
use crate::jobs::{format_bar, print_follow_hint};
use crate::monitor::alerts::{AckArgs, AlertsArgs, acknowledge_alert, list_alerts};
use crate::output::table::Table;
use crate::output::text::format_count;
use crate::rollout::{NodePowerArgs, power_node};
use crate::vm_warnings::VmWarnings;
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the members of the cluster
    List(members::ListArgs),
    /// Show the details of a node
    Show {
        /// The node's name, id or id prefix
        #[arg(add = node_completer())]
        node: String,
    },
    /// Open a root shell on a node, or run a command there
    ///
    /// Root on that host must have run `peerage helper allow shell`. With a command, the exit code is
    /// the command's, or 255 if peerage could not run it or has lost the connection to it.
    Shell(ShellArgs),
    /// Print the Join Information that a new host passes to `peerage join`, like `peerage invite`
    Add(invite::NewInvitationArgs),
    /// Remove a node from the cluster permanently
    Remove(members::RemoveArgs),
    /// Rename a node, or with --datacenter the cluster
    Rename(members::RenameArgs),
    /// Put a node into maintenance and shut down or migrate its guests one at a time
    ///
    /// Alerts about a node in maintenance are suppressed. The drain continues if this command is
    /// interrupted; `peerage node resume` cancels it. Guests managed by Swarm, Kubernetes or
    /// Proxmox HA are left to their manager.
    Drain {
        #[command(flatten)]
        args: MaintenanceArgs,
        /// Migrate the VMs to the other nodes, and stop only the guests that cannot move
        #[arg(long, conflicts_with = "mark_only")]
        migrate: bool,
        /// The reason, shown with the maintenance state
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// The timeout per guest, up to 1h [default: as for `peerage guest stop`]
        #[arg(long, value_name = "SPAN")]
        timeout: Option<Span>,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// End the maintenance of a node, and start the guests that `peerage node drain` stopped
    ///
    /// On a terminal, it offers to bring back the VMs that the drain has migrated.
    Resume {
        #[command(flatten)]
        args: MaintenanceArgs,
        /// Bring back the VMs that the drain has migrated, without asking
        #[arg(long, conflicts_with = "mark_only")]
        migrate: bool,
    },
    /// Reboot a node, unless another member is down
    ///
    /// This is a rollout of the command `reboot` on one node: see `peerage guide updates`.
    Reboot(NodePowerArgs),
    /// Power a node off, unless another member is down
    ///
    /// This is a rollout of the command `shutdown` on one node: see `peerage guide updates`. The node
    /// is in maintenance until someone powers it on.
    Shutdown(NodePowerArgs),
    /// List a node's alerts about its disks, file systems, storages, memory and CPU
    Alerts(AlertsArgs),
    /// Acknowledge an alert until it gets worse, or dismiss one whose subject is gone
    #[command(alias = "acknowledge")]
    Ack(AckArgs),
    /// Add or remove tags of nodes
    Tag {
        /// Node names, or a filter that selects nodes, such as name:pve-* state:alive
        #[arg(required = true, add = node_completer())]
        nodes: Vec<String>,
        #[command(flatten)]
        tags: TagArgs,
    },
    #[command(flatten)]
    Decide(members::MembersCommand),
    /// Show which nodes reach each other, as reported by each node
    Reachability(reachability::ReachabilityArgs),
    /// Print the hosts with their addresses, for other tools such as Ansible
    Inventory(inventory::InventoryArgs),
}

#[derive(Debug, Args)]
pub struct MaintenanceArgs {
    /// The node's name, id or id prefix
    #[arg(add = node_completer())]
    node: String,
    /// Only show what would be done
    #[arg(long)]
    dry_run: bool,
    /// Return without waiting for the guests to stop or start
    #[arg(long)]
    detach: bool,
    /// Only set or clear the maintenance flag and leave the guests alone; also works for an offline
    /// node
    #[arg(long)]
    mark_only: bool,
}

pub(crate) async fn run_node_command(
    command: NodeCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        NodeCommand::List(args) => members::list_members(args, client, console).await,
        NodeCommand::Show { node } => members::show_member(&node, client, console).await,
        NodeCommand::Shell(args) => open_node_shell(args, client, console).await,
        NodeCommand::Add(args) => invite::create_invitation(args, client, console).await,
        NodeCommand::Remove(args) => members::remove_member(args, client, console).await,
        NodeCommand::Rename(args) => members::rename_member_or_cluster(args, client, console).await,
        NodeCommand::Decide(command) => members::decide_on_member(command, client, console).await,
        NodeCommand::Reachability(args) => {
            reachability::print_reachability(args, client, console).await
        }
        NodeCommand::Inventory(args) => inventory::print_inventory(args, client, console).await,
        NodeCommand::Drain { args, migrate, reason, timeout, yes } => {
            let MaintenanceArgs { node, dry_run, detach, mark_only } = args;
            let request = DrainNode {
                migrate,
                node,
                dry_run,
                reason: reason.unwrap_or_default(),
                timeout,
                detach,
                mark_only,
            };
            let mut warnings = VmWarnings::default();
            if !dry_run && !mark_only {
                let check = DrainNode { dry_run: true, ..request.clone() };
                let plan = console.with_progress("checking", client.call(&check)).await?;
                warnings.print(&plan.vm_warnings, console);
                let migrated = &plan.migrated;
                let planned =
                    plan.steps.iter().filter(|step| step.outcome == StepOutcome::Planned).count();
                let stops = format_count(planned.saturating_sub(migrated.len()) as u64, "guest");
                let what = match migrate {
                    true => format!(
                        "migrate {} and stop {stops} of {}",
                        format_count(migrated.len() as u64, "VM"),
                        plan.node
                    ),
                    false => format!("stop {stops} of {}", plan.node),
                };
                if yes || !console.can_prompt() {
                    console.print_info(format_args!("{}about to {what}", steps_table(&plan)));
                } else if !console.confirm(&steps_table(&plan), &format!("{what}?"))? {
                    return Err(ApiError::new(ErrorCode::Refused, "nothing was done").into());
                }
            }
            let bar = async || fetch_bar(&request.node, "node.drain", client).await;
            let report =
                console.with_progress_detail("draining", bar, client.call(&request)).await?;
            warnings.print(&report.vm_warnings, console);
            print_drain_report(&report, dry_run || detach, console)
        }
        NodeCommand::Resume {
            args: MaintenanceArgs { node, dry_run, detach, mark_only },
            migrate,
        } => {
            let mut request = ResumeNode { node, dry_run, detach, mark_only, migrate };
            if !(migrate || dry_run || mark_only) && console.can_prompt() {
                let plan = client.call(&ResumeNode { dry_run: true, ..request.clone() }).await?;
                let question =
                    format!("bring {} back?", format_count(plan.migrated.len() as u64, "VM"));
                request.migrate =
                    !plan.migrated.is_empty() && console.confirm(&steps_table(&plan), &question)?;
            }
            let bar = async || fetch_bar(&request.node, "node.resume", client).await;
            let report =
                console.with_progress_detail("resuming", bar, client.call(&request)).await?;
            print_drain_report(&report, dry_run || detach, console)
        }
        NodeCommand::Reboot(args) => power_node(REBOOT, args, client, console).await,
        NodeCommand::Shutdown(args) => power_node(SHUTDOWN, args, client, console).await,
        NodeCommand::Alerts(args) => list_alerts(args, client, console).await,
        NodeCommand::Ack(args) => acknowledge_alert(args, client, console).await,
        NodeCommand::Tag { nodes, tags } => tag_nodes(nodes, tags, client, console).await,
    }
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
        table.add_row([
            &format!("{}:{}", step.engine, step.name),
            step.outcome.as_str(),
            &step.message,
        ]);
    }
    table
}

fn print_drain_report(report: &DrainReport, is_plan: bool, console: &mut Console) -> CliResult {
    if console.wants_json() {
        console.print_json(report)?
    } else {
        console.print_table(&steps_table(report))?
    }
    let node = &report.node;
    report
        .unseen
        .iter()
        .for_each(|engine| console.print_info(format_args!("guests may still run:  {engine}")));
    match &report.maintenance {
        Some(maintenance) => console
            .print_info(format_args!("{node} is in maintenance ({})", maintenance.phase.as_str())),
        None => console.print_info(format_args!("{node} is out of maintenance")),
    }
    if let Some(task) = report.task.as_ref().filter(|_| is_plan) {
        print_follow_hint(task, console);
    }
    if is_plan || report.is_complete() {
        return Ok(());
    }
    let hint = format!(
        "fix the cause and try again; `peerage node resume {node}` starts what was stopped"
    );
    let failed = report.steps.iter().filter(|step| step.outcome == StepOutcome::Failed);
    let names = Vec::from_iter(failed.map(|step| step.name.as_str())).join(", ");
    let names = if names.is_empty() { names } else { format!(": {names}") };
    Err(ApiError::new(ErrorCode::Failed, format!("not all guests of {node} changed state{names}"))
        .hint(hint)
        .into())
}
