//! `peerage guest restore`, which restores a backup as a new VM, in place of the original, or as one
//! more disk of a VM.

use clap::Args;
use peerage_api::ApiError;
use peerage_api::guests::Guest;
use peerage_api::guests::backups::{BackupRef, DiskRestore, RestoreOptions, RestoreVm};
use peerage_api::guests::vms::VmName;
use peerage_api::guests::vms::hardware::Bus;

use super::dates::warn_if_in_future;
use super::restore_all::restore_all;
use super::selector::{Choice, Nodes, find_existing_vm, select_backup};
use crate::completion::{
    guest_completer, network_completer, node_completer, node_prefix_completer, object_completer,
    pool_completer,
};
use crate::guests::selector::{select_vm, usage_error};
use crate::guests::vms::job::{JobArgs, VmAction};
use crate::output::confirm::Confirmation;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct RestoreVmArgs {
    /// The backup, as STORAGE/VM/TIME, or as STORAGE/VM for the newest; with --all, the STORAGE
    backup: String,
    /// Restore each guest on the storage that no node has, after showing the plan
    #[arg(long, conflicts_with_all = ["name", "on", "in_place", "disk", "storage", "net", "pool", "start", "copy"])]
    all: bool,
    /// The new VM, as NAME or NODE/NAME [default: the name in the backup]
    #[arg(conflicts_with = "in_place", add = node_prefix_completer())]
    name: Option<String>,
    /// The node to restore on [default: this one; with --in-place, that of the VM]
    #[arg(long, value_name = "NODE", add = node_completer())]
    on: Option<String>,
    /// Replace the disks and the hardware of the original, which must be stopped
    #[arg(long)]
    in_place: bool,
    /// Confirm that the original's host is powered off, so that the guest comes back as itself; with
    /// --all, guests that ran also start, and backups resume
    #[arg(long, conflicts_with_all = ["in_place", "disk", "copy"])]
    owner_is_off: bool,
    /// Make a copy with its own UUID and MAC addresses, even if the original no longer exists
    #[arg(long, conflicts_with_all = ["in_place", "disk"])]
    copy: bool,
    /// Restore only this disk, such as disk0, as an additional disk of the original, which may be
    /// running
    #[arg(long, value_name = "DISK", conflicts_with_all = ["name", "on", "in_place", "net", "start", "pool"])]
    disk: Option<String>,
    /// The VM that gets the disk of --disk, as [NODE/]NAME or [NODE/]UUID [default: the original]
    #[arg(long, value_name = "VM", requires = "disk", add = guest_completer())]
    to: Option<String>,
    /// The bus of the disk of --disk: virtio, scsi, sata or ide [default: that of the VM's first disk]
    #[arg(long, value_name = "BUS", requires = "disk")]
    bus: Option<Bus>,
    /// The storage for the disks [default: each keeps the ID of its storage; with --disk, that of the
    /// VM's first disk]
    #[arg(long, value_name = "ID", add = object_completer("storage"))]
    storage: Option<String>,
    /// Connect all network cards to this network, or leave them out with `none`
    #[arg(long, value_name = "NETWORK", add = network_completer())]
    net: Option<String>,
    /// The pool that the new VM joins, or '' for none [default: that of the original]
    #[arg(long, conflicts_with = "in_place", add = pool_completer())]
    pool: Option<String>,
    /// Start the VM
    #[arg(long)]
    start: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    job: JobArgs,
}

/// The node and the name of the restored VM, as far as the user has chosen them.
struct Destination {
    node: Option<String>,
    name: Option<VmName>,
}

pub(crate) async fn restore_vm(
    args: RestoreVmArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if args.all {
        let RestoreVmArgs { backup, owner_is_off, confirmation, job, .. } = args;
        return restore_all(&backup, owner_is_off, confirmation, job, client, console).await;
    }
    let Destination { mut node, name } = parse_destination(args.name.as_deref(), args.on)?;
    let mut disk_recipient = None;
    if let Some(vm) = &args.to {
        let (vm_node, uuid) = select_vm(vm, client).await?;
        node = Some(vm_node);
        disk_recipient = Some(uuid);
    }
    let changes_vm = args.in_place || args.disk.is_some();

    // A restore into the original runs on the node that has that VM now.
    let mut selector = args.backup.clone();
    if changes_vm && disk_recipient.is_none() {
        match find_original(&args.backup, node.as_deref(), client, console).await? {
            Some((vm, selector_with_uuid)) => {
                node = Some(vm.node_id);
                selector = selector_with_uuid;
            }
            None if args.disk.is_some() => {
                let error = usage_error("the VM of this backup no longer exists");
                return Err(error.hint("name the VM that gets the disk with --to").into());
            }
            None => {}
        }
    }
    let (node, selected) =
        select_backup(&selector, Nodes::All(node), Choice::Newest, client, console).await?;
    let to = disk_recipient.unwrap_or_else(|| selected.id.uuid.clone());
    let disk = args.disk.map(|name| DiskRestore { name, to, bus: args.bus });

    warn_if_in_future(&selected, console);
    let label = selected.label();
    let BackupRef { storage, uuid, backup } = selected.id;
    let options = RestoreOptions {
        in_place: args.in_place,
        name,
        storage: args.storage,
        network: args.net,
        start: args.start,
        disk,
    };
    let request = RestoreVm {
        node,
        storage,
        uuid,
        backup,
        stored_on: selected.stored_on,
        options,
        pool: args.pool,
        owner_is_off: args.owner_is_off,
        copy: args.copy,
        dry_run: args.job.dry_run,
    };
    console.print_info(format_args!("using the backup {label}"));

    if args.in_place && !request.dry_run && !args.confirmation.yes {
        let loss = preview_replacement(&request, client).await?;
        args.confirmation.require(&loss, console)?;
    }

    let accepted = console.with_progress("checking", client.call(&request)).await?;
    let action = if changes_vm { VmAction::Change } else { VmAction::Create };
    args.job.follow_and_report(action, &accepted, client, console).await
}

/// Returns the existing VM whose backup `selector` names, and the selector with that VM's UUID.
///
/// The storage may also hold backups of a deleted VM of the same name, so the VM that has the name now
/// comes first. Otherwise the name is the one in the backup, and the VM may have been renamed.
async fn find_original(
    selector: &str,
    node: Option<&str>,
    client: &Client,
    console: &mut Console,
) -> Result<Option<(Guest, String)>, ApiError> {
    const VM_PART: usize = 1;
    let mut parts: Vec<&str> = selector.split('/').collect();
    if let Some(name) = parts.get(VM_PART)
        && let Some(vm) = find_existing_vm(name, node, client).await?
    {
        parts[VM_PART] = &vm.key;
        let selector_with_uuid = parts.join("/");
        return Ok(Some((vm, selector_with_uuid)));
    }

    let nodes = Nodes::All(node.map(str::to_owned));
    let (_, backup) = select_backup(selector, nodes, Choice::Newest, client, console).await?;
    let vm = find_existing_vm(backup.id.uuid.as_str(), node, client).await?;
    Ok(vm.map(|vm| (vm, backup.id.to_string())))
}

/// Combines the argument `[NODE/]NAME` with the node of `--on`.
fn parse_destination(argument: Option<&str>, on: Option<String>) -> Result<Destination, ApiError> {
    let Some(argument) = argument else { return Ok(Destination { node: on, name: None }) };
    let (node, name) = match argument.split_once('/') {
        Some(_) if on.is_some() => {
            let message = "name the node either in NODE/NAME or with --on";
            return Err(usage_error(message));
        }
        Some((node, name)) => (Some(node.to_owned()), name),
        None => (on, argument),
    };
    let name = name.parse::<VmName>().map_err(usage_error)?;
    Ok(Destination { node, name: Some(name) })
}

/// Checks a restore in place with a dry run, and returns the warning that the user must confirm.
async fn preview_replacement(request: &RestoreVm, client: &Client) -> Result<String, ApiError> {
    let preview = client.call(&RestoreVm { dry_run: true, ..request.clone() }).await?;
    Ok(format!(
        "this replaces the disks of {}/{}, and discards all changes since that backup",
        preview.node, preview.plan.name
    ))
}
