//! `peerage node`: its subcommands, and their dispatch.

mod maintenance;

use clap::{Args, Subcommand};
use peerage_api::Span;
use peerage_api::guests::{DrainNode, ResumeNode};
use peerage_api::rollout::updates::{REBOOT, SHUTDOWN};

use self::maintenance::{drain_node, resume_node};
use super::attach::{ShellArgs, open_node_shell};
use super::tags::{TagArgs, tag_nodes};
use crate::cluster::{inventory, invite, members, reachability};
use crate::completion::node_completer;
use crate::monitor::alerts::{AckArgs, AlertsArgs, acknowledge_alert, list_alerts};
use crate::rollout::{NodePowerArgs, power_node};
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
            let reason = reason.unwrap_or_default();
            let request = DrainNode { migrate, node, dry_run, reason, timeout, detach, mark_only };
            drain_node(&request, yes, client, console).await
        }
        NodeCommand::Resume { args, migrate } => {
            let MaintenanceArgs { node, dry_run, detach, mark_only } = args;
            let request = ResumeNode { node, dry_run, detach, mark_only, migrate };
            resume_node(request, client, console).await
        }
        NodeCommand::Reboot(args) => power_node(REBOOT, args, client, console).await,
        NodeCommand::Shutdown(args) => power_node(SHUTDOWN, args, client, console).await,
        NodeCommand::Alerts(args) => list_alerts(args, client, console).await,
        NodeCommand::Ack(args) => acknowledge_alert(args, client, console).await,
        NodeCommand::Tag { nodes, tags } => tag_nodes(nodes, tags, client, console).await,
    }
}
