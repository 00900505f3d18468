//! `peerage guest restore`, which restores a backup as a new VM, in place of the original, or as one
//! more disk of a VM.

use clap::Args;
use peerage_api::ApiError;
use peerage_api::guests::{Guest, ListGuests};
use peerage_api::vm_backups::{BackupRef, DiskRestore, RestoreOptions, RestoreVm, VmBackup};
use peerage_api::vms::hardware::Bus;
use peerage_api::vms::{VmId, VmName};

use super::backup_dates::warn_if_in_future;
use super::backup_selector::{Choice, Nodes, select_backup};
use super::job::{JobArgs, VmAction};
use crate::completion::{
    guest_completer, network_completer, node_completer, node_prefix_completer, object_completer,
    pool_completer,
};
use crate::confirm::Confirmation;
use crate::guests::selector::{select_vm, usage_error};
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct RestoreVmArgs {
    /// The backup, as STORAGE/VM/TIME, or as STORAGE/VM for the newest
    backup: String,
    /// The new VM, as NAME or NODE/NAME [default: the name in the backup]
    #[arg(conflicts_with = "in_place", add = node_prefix_completer())]
    name: Option<String>,
    /// The node to restore on [default: this one; with --in-place, that of the VM]
    #[arg(long, value_name = "NODE", add = node_completer())]
    on: Option<String>,
    /// Replace the disks and the hardware of the original, which must be stopped
    #[arg(long)]
    in_place: bool,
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

pub(super) async fn restore_vm(
    args: RestoreVmArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let Destination { mut node, name } = parse_destination(args.name.as_deref(), args.on)?;
    let is_disk_of_original = args.disk.is_some() && args.to.is_none();
    let mut disk = None;
    if let Some(name) = args.disk {
        let (vm_node, to) = select_disk_target(&args.backup, args.to, client).await?;
        node = Some(vm_node);
        disk = Some(DiskRestore { name, to, bus: args.bus });
    }
    let changes_vm = args.in_place || disk.is_some();

    let (node, selected) = if args.in_place || is_disk_of_original {
        select_backup_of_existing_vm(&args.backup, node, client, console).await?
    } else {
        select_backup(&args.backup, Nodes::All(node), Choice::Newest, client, console).await?
    };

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

/// Returns the node and the UUID of the VM that gets a restored disk. By default that is the VM in
/// `selector`, which is STORAGE/VM/TIME.
async fn select_disk_target(
    selector: &str,
    to: Option<String>,
    client: &Client,
) -> Result<(String, VmId), ApiError> {
    if let Some(vm) = to {
        return select_vm(&vm, client).await;
    }
    let original = selector.split('/').nth(1).unwrap_or_default();
    let vm = find_existing_vm(original, None, client).await?;
    match vm.and_then(|vm| Some((vm.node_id, vm.key.parse().ok()?))) {
        Some(found) => Ok(found),
        None => {
            let error = usage_error(format!("there is not exactly one VM named {original:?}"));
            Err(error.hint("name the VM that gets the disk with --to"))
        }
    }
}

/// Selects the backup for a restore in place, and returns it with the name of the node to use.
///
/// The storage may also hold backups of a deleted VM of the same name. To rule those out, the name
/// in STORAGE/VM/TIME is replaced by the UUID of the existing VM, and that VM's node restores it.
async fn select_backup_of_existing_vm(
    selector: &str,
    node: Option<String>,
    client: &Client,
    console: &mut Console,
) -> Result<(String, VmBackup), ApiError> {
    const VM_PART: usize = 1;
    let mut parts: Vec<String> = selector.split('/').map(str::to_owned).collect();
    let existing_vm = match parts.get(VM_PART) {
        Some(name) => find_existing_vm(name, node.as_deref(), client).await?,
        None => None,
    };
    let Some(Guest { node_id, key: uuid, .. }) = existing_vm else {
        return select_backup(selector, Nodes::All(node), Choice::Newest, client, console).await;
    };

    parts[VM_PART] = uuid;
    select_backup(&parts.join("/"), Nodes::All(Some(node_id)), Choice::Newest, client, console)
        .await
}

/// Combines the argument `[NODE/]NAME` with the node of `--on`.
fn parse_destination(argument: Option<&str>, on: Option<String>) -> Result<Destination, ApiError> {
    let Some(argument) = argument else { return Ok(Destination { node: on, name: None }) };
    let (node, name) = match argument.split_once('/') {
        Some(_) if on.is_some() => {
            let message = "name the node either in NODE/NAME or with --on";
            return Err(usage_error(message.to_owned()));
        }
        Some((node, name)) => (Some(node.to_owned()), name),
        None => (on, argument),
    };
    let name = name.parse::<VmName>().map_err(|why| usage_error(format!("{why}")))?;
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

/// Returns the libvirt VM with this name or UUID, if there is exactly one. Ignores stale data.
async fn find_existing_vm(
    name_or_uuid: &str,
    node: Option<&str>,
    client: &Client,
) -> Result<Option<Guest>, ApiError> {
    let mut vms = client.call(&ListGuests { target: "engine:libvirt".to_owned() }).await?;
    vms.retain(|vm| {
        let is_named = vm.name.eq_ignore_ascii_case(name_or_uuid) || vm.key == name_or_uuid;
        let is_on_node =
            node.is_none_or(|node| vm.node.eq_ignore_ascii_case(node) || vm.node_id == node);
        // Only an outdated entry of the list has an age.
        let is_current = vm.age_s.is_none();
        is_named && is_on_node && is_current
    });
    if vms.len() == 1 { Ok(vms.pop()) } else { Ok(None) }
}
