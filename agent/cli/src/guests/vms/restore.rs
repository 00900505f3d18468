//! `peerage guest restore`.

use clap::Args;
use peerage_api::guests::ListGuests;
use peerage_api::vm_backups::{BackupRef, RestoreOptions, RestoreVm};

use super::backup_selector::{Choice, select_backup};
use super::job::{JobArgs, VmAction};
use crate::completion::{
    network_completer, node_completer, node_prefix_completer, object_completer,
};
use crate::confirm::Confirmation;
use crate::guests::selector::usage_error;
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
    /// The storage for the disks [default: each keeps the ID of its storage]
    #[arg(long, value_name = "ID", add = object_completer("storage"))]
    storage: Option<String>,
    /// Connect all network cards to this network, or leave them out with `none`
    #[arg(long, value_name = "NETWORK", add = network_completer())]
    net: Option<String>,
    /// Start the VM
    #[arg(long)]
    start: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    job: JobArgs,
}

pub(super) async fn restore_vm(
    args: RestoreVmArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let (mut node, name) = match args.name.as_deref().map(|it| it.split_once('/').ok_or(it)) {
        Some(Ok(_)) if args.on.is_some() => {
            return Err(
                usage_error("name the node either in NODE/NAME or with --on".to_owned()).into()
            );
        }
        Some(Ok((node, name))) => (Some(node.to_owned()), Some(name)),
        other => (args.on, other.and_then(Result::err)),
    };
    let name = name.map(str::parse).transpose().map_err(|why| usage_error(format!("{why}")))?;
    let mut parts = Vec::from_iter(args.backup.split('/').map(str::to_owned));
    if let Some(vm) = parts.get_mut(1).filter(|_| args.in_place) {
        // A VM that is gone may have had the same name.
        let mut owners = client.call(&ListGuests { target: "engine:libvirt".to_owned() }).await?;
        owners.retain(|it| {
            (it.name.eq_ignore_ascii_case(vm) || it.key == *vm)
                && node.iter().all(|node| it.node.eq_ignore_ascii_case(node))
                && it.age_s.is_none()
        });
        if let [owner] = &owners[..] {
            (node, *vm) = (Some(owner.node_id.clone()), owner.key.clone());
        }
    }
    let (node, found) = select_backup(&parts.join("/"), node, Choice::Newest, client).await?;
    let label = found.label();
    let BackupRef { storage, uuid, backup } = found.id;
    let options = RestoreOptions {
        in_place: args.in_place,
        name,
        storage: args.storage,
        network: args.net,
        start: args.start,
    };
    let request = RestoreVm { node, storage, uuid, backup, options, dry_run: args.job.dry_run };
    console.print_info(format_args!("using the backup {label}"));
    if args.in_place && !(request.dry_run || args.confirmation.yes) {
        let checked = client.call(&RestoreVm { dry_run: true, ..request.clone() }).await?;
        args.confirmation.require(
            &format!(
                "this replaces the disks of {}/{}, and discards all changes since that backup",
                checked.node, checked.plan.name
            ),
            console,
        )?;
    }
    let accepted = console.with_progress("checking", client.call(&request)).await?;
    args.job
        .report(
            if args.in_place { VmAction::Change } else { VmAction::Create },
            &accepted,
            client,
            console,
        )
        .await
}
