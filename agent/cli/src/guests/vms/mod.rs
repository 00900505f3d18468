//! The subcommands of `peerage guest` for the VMs that peerage manages.

mod adopt;
mod backups;
mod change;
mod cloud_init;
mod create;
mod devices;
mod hardware;
mod hardware_flags;
mod import;
mod job;
pub(super) mod ready;
mod recover;
mod remove;
mod replication;
mod ssh_key_check;

use clap::Subcommand;

use crate::completion::guest_completer;
use crate::guests::selector::GUEST_HELP;
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum VmCommand {
    /// Create a VM from a disk image, from an ISO image or empty, or create a container
    ///
    /// Root on its host must have run `peerage helper allow vms`, or `peerage helper allow
    /// containers`. See `peerage guide vms` and `peerage guide containers`.
    #[command(aliases = ["add", "new"])]
    Create(Box<create::CreateArgs>),
    /// Show the hardware of a VM or a container, and its pending changes
    #[command(aliases = ["config", "pending"])]
    Hardware {
        #[arg(help = GUEST_HELP, add = guest_completer())]
        guest: String,
    },
    /// Change the hardware and options of VMs or containers
    ///
    /// What cannot change while the VM runs is pending until it has been stopped and started.
    Set(Box<change::SetArgs>),
    /// Clone a VM, a container or a template, also to another node
    ///
    /// The clone gets its own UUID, MAC addresses and host name. It inherits the cloud-init user
    /// and keys, and a gateway that fits its --ip, but no fixed address.
    Clone(Box<create::CloneArgs>),
    /// Delete stopped VMs or containers with their disks, permissions and tags
    #[command(alias = "destroy")]
    Remove(remove::RemoveArgs),
    /// Let peerage manage an existing libvirt VM; run it as root on the VM's host
    ///
    /// The disks stay where they are. --dry-run lists what would change, and a change that the guest
    /// can notice needs your consent. See `peerage guide adoption`.
    Adopt(adopt::AdoptArgs),
    /// Copy a VM of Proxmox VE, VMware or VirtualBox, or a container of Proxmox VE
    ///
    /// The source is not changed, and the copy is stopped. --dry-run lists how it would differ, and a
    /// difference that the guest can notice needs your consent. See `peerage guide import`.
    Import(Box<import::ImportArgs>),
    /// Bring the guest of a dead host back from shared storage or from a replica, or list such guests
    ///
    /// The VM keeps its UUID, MAC addresses, disks, tags and permissions. Without arguments, this
    /// lists the VMs on this node's storages that no living member has, and the replicas of such
    /// VMs. See `peerage guide recovery`.
    Recover(Box<recover::RecoverArgs>),
    /// Back up running or stopped VMs and containers, or list, verify and delete backups
    ///
    /// Root on its host must have run `peerage helper allow backups`. Only restic storages are encrypted. See
    /// `peerage guide vm-backups`.
    Backup(Box<backups::VmBackupArgs>),
    /// Restore a backup as a new VM or container on any node, or in place
    ///
    /// The backup is verified first. A guest that no longer exists comes back as itself. Otherwise the
    /// result is a copy, with its own UUID and MAC addresses.
    Restore(Box<backups::restore::RestoreVmArgs>),
    /// Back up VMs and containers on a schedule
    #[command(subcommand)]
    BackupJob(Box<backups::job::BackupJobCommand>),
    /// Keep replicas of a guest on other nodes, or show their state
    ///
    /// Options that are left out keep their values. Root on both hosts must have run `peerage helper
    /// allow vms migration`. See `peerage guide replication`.
    Replicate(Box<replication::ReplicateArgs>),
    /// Replicate all guests that match a filter
    #[command(subcommand)]
    ReplicationJob(Box<replication::job::ReplicationJobCommand>),
}

pub(super) async fn run_vm_command(
    command: VmCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        VmCommand::Create(args) => create::create_vm(*args, client, console).await,
        VmCommand::Hardware { guest } => hardware::show_hardware(&guest, client, console).await,
        VmCommand::Set(args) => change::change_vm(*args, client, console).await,
        VmCommand::Clone(args) => create::clone_vm(*args, client, console).await,
        VmCommand::Remove(args) => remove::remove_vm(args, client, console).await,
        VmCommand::Backup(args) => backups::run_backup_command(*args, client, console).await,
        VmCommand::Restore(args) => backups::restore::restore_vm(*args, client, console).await,
        VmCommand::BackupJob(command) => {
            backups::job::run_job_command(*command, client, console).await
        }
        VmCommand::Replicate(args) => replication::replicate(*args, client, console).await,
        VmCommand::ReplicationJob(command) => {
            replication::job::run_job_command(*command, client, console).await
        }
        VmCommand::Recover(args) => recover::recover_vm(*args, client, console).await,
        VmCommand::Import(args) => import::import_vm(*args, client, console).await,
        VmCommand::Adopt(args) => adopt::adopt_vm(args, client, console).await,
    }
}
