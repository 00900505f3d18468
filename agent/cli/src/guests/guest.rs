//! `peerage guest`: its subcommands, and their dispatch to the modules beside this one.

use clap::Subcommand;
use peerage_api::guests::Action;

use super::affinity::{BalanceArgs, balance_guests};
use super::attach::copy::{CopyArgs, copy_file};
use super::attach::{ConsoleArgs, ExecArgs, attach_to_guest, exec_in_guest};
use super::engine_actions::EngineActionCommand;
use super::health::{acknowledge, print_health};
use super::migrate::{MigrateArgs, MigrationCommand, migrate_guest, run_migration_command};
use super::password::{PasswordArgs, set_password};
use super::power::{PowerArgs, StartArgs, run_power_action};
use super::selector::{self, GUEST_HELP, GUESTS_HELP};
use super::show::show_guest;
use super::snapshot::{SnapshotCommand, run_snapshot_command};
use super::tags::{TagArgs, tag_guests};
use super::unique_name::Risk;
use super::vms::ready::ReadyArgs;
use super::vms::{VmCommand, run_vm_command};
use crate::completion::guest_completer;
use crate::monitor::logs::{LogArgs, print_guest_log};
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum GuestCommand {
    /// List the VMs and containers of all nodes
    List(super::list::GuestsArgs),
    /// Show the details of a guest
    Show {
        #[arg(help = GUEST_HELP, add = guest_completer())]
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
        #[arg(help = GUESTS_HELP, required = true, add = guest_completer())]
        guests: Vec<String>,
    },
    /// Show the log of a guest
    Logs {
        #[arg(help = GUEST_HELP, add = guest_completer())]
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
    /// Run a command in a container or a VM, and pass its input, output and exit code
    ///
    /// The exit code is 255 if peerage could not run the command, or has lost the connection to it.
    /// A VM needs the QEMU guest agent. See `peerage guide consoles`.
    Exec(ExecArgs),
    /// Copy a file into or out of a container or a VM
    ///
    /// An existing file is replaced. A VM needs the QEMU guest agent.
    #[command(alias = "cp")]
    Copy(CopyArgs),
    /// Reset the password of an account in a running VM, through its guest agent
    #[command(alias = "password")]
    Passwd(PasswordArgs),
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
    /// Propose the migrations that even out memory and CPU, and that fix broken affinity rules
    ///
    /// See `peerage guide affinity`.
    Balance(BalanceArgs),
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
        #[arg(help = GUESTS_HELP, required = true, add = guest_completer())]
        guests: Vec<String>,
        #[command(flatten)]
        tags: TagArgs,
    },
    #[command(flatten)]
    Vm(VmCommand),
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
        GuestCommand::Ack { guests } => return acknowledge(&guests, client, console).await,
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
        GuestCommand::Copy(args) => return copy_file(args, client, console).await,
        GuestCommand::Passwd(args) => return set_password(args, client, console).await,
        GuestCommand::EngineAction(command) => return command.run(client, console).await,
        GuestCommand::Migrate(args) => return migrate_guest(args, client, console).await,
        GuestCommand::Balance(args) => return balance_guests(args, client, console).await,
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
