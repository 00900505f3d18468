//! `peerage guest recover`, which lists the VMs of dead hosts, and brings one back from its storage.

use std::any::Any;
use std::path::{Path, PathBuf};

use clap::Args;
use peerage_api::cluster::node::GetStatus;
use peerage_api::guests::recovery::{
    ListRecoverableVms, OwnerState, RecoverVm, RecoverableVm, RecoverableVms, TakeoverOptions,
};
use peerage_api::guests::vms::{VmId, VmName};
use peerage_api::guests::{Engine, ListGuests};
use peerage_api::{ApiError, ErrorCode};

use super::job::{JobArgs, VmAction};
use crate::completion::guest_completer;
use crate::guests::selector::{select_vm, usage_error};
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// The VM, as [NODE/]NAME or [NODE/]UUID, where NODE is its dead owner
    #[arg(requires = "target", add = guest_completer())]
    guest: Option<String>,
    /// The node that gets the VM
    target: Option<String>,
    /// Confirm that the owner's host is powered off
    #[arg(long, requires = "guest")]
    owner_is_off: bool,
    /// Start the VM afterwards
    #[arg(long, requires = "guest")]
    start: bool,
    /// Give the VM another name, if the target has a VM of its name
    #[arg(long, requires = "guest")]
    name: Option<VmName>,
    /// Leave out the disks, devices and UEFI variables that the target cannot use
    #[arg(long, requires = "guest")]
    skip_missing: bool,
    /// Go on although the target reaches at most half of the remaining members
    #[arg(long, requires = "guest")]
    force: bool,
    /// The helper's allowlist [default: /etc/peerage/helper.toml]
    #[arg(long, value_name = "FILE", requires = "guest")]
    config: Option<PathBuf>,
    #[command(flatten)]
    job: JobArgs,
}

pub(super) async fn recover_vm(
    args: RecoverArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let node = match args.target {
        Some(target) => target,
        None => client.call(&GetStatus {}).await?.node.id,
    };
    let list_request = ListRecoverableVms { node: node.clone() };
    let list = console.with_progress("reading the storages", client.call(&list_request)).await?;
    for problem in &list.problems {
        console.warn(problem);
    }
    let Some(guest) = args.guest else { return print_list(&list, console) };
    let guest = with_only_owner(&list, guest);
    let Some((owner, name)) = guest.split_once('/') else {
        let message = "name the VM with its owner, as NODE/NAME: see `peerage guest recover`";
        return Err(usage_error(message).into());
    };

    // Some VMs need root's permit, a file that exists until this value is dropped.
    let mut permit = None;
    let uuid = match find_listed(&list, owner, name)? {
        Some(vm) => {
            if vm.needs_root {
                permit = try_permit(&list.node, &vm.uuid, args.config.as_deref(), client).await;
            }
            vm.uuid.clone()
        }
        // For a VM that the cluster knows, the target can say why it is not listed.
        None => match select_vm(&guest, client).await {
            Ok((_, uuid)) => uuid,
            Err(_) => {
                let holder = find_other_holder(owner, name, client).await;
                return Err(not_listed_error(&list, &guest, holder).into());
            }
        },
    };

    let options =
        TakeoverOptions { name: args.name, skip_missing: args.skip_missing, start: args.start };
    let request = RecoverVm {
        node,
        uuid,
        owner: owner.to_owned(),
        owner_is_off: args.owner_is_off,
        force: args.force,
        options,
        dry_run: args.job.dry_run,
    };
    let accepted = console.with_progress("checking", client.call(&request)).await?;
    if args.job.detach && accepted.task.is_some() {
        // The job reads the permit after this process exits, so keep the file. It expires later.
        std::mem::forget(permit);
    }
    args.job.follow_and_report(VmAction::Recover, &accepted, client, console).await
}

fn find_listed<'l>(
    list: &'l RecoverableVms,
    owner: &str,
    name: &str,
) -> Result<Option<&'l RecoverableVm>, ApiError> {
    let name = name.strip_prefix("libvirt:").unwrap_or(name);
    let mut matches = list.vms.iter().filter(|vm| {
        vm.owner.eq_ignore_ascii_case(owner) && (vm.name == name || vm.uuid.as_str() == name)
    });
    let first = matches.next();
    if matches.next().is_some() {
        return Err(usage_error(format!(
            "{owner} had several VMs named {name}: use the UUID that `peerage guest recover` lists"
        )));
    }
    Ok(first)
}

/// Puts the owner before a name, if exactly one listed VM has that name. A list with problems may
/// be incomplete, so the name then stays as it is.
fn with_only_owner(list: &RecoverableVms, name: String) -> String {
    let mut matches = list.vms.iter().filter(|vm| vm.name == name || vm.uuid.as_str() == name);
    match (matches.next(), matches.next()) {
        (Some(vm), None) if list.problems.is_empty() => format!("{}/{name}", vm.owner),
        _ => name,
    }
}

/// Returns a node other than `owner` that is known to have a VM of this name.
async fn find_other_holder(owner: &str, name: &str, client: &Client) -> Option<String> {
    let name = name.strip_prefix("libvirt:").unwrap_or(name);
    let guests = client.call(&ListGuests { target: String::new() }).await.ok()?;
    let vm = guests.into_iter().find(|guest| {
        guest.engine == Engine::Libvirt
            && guest.name == name
            && !guest.node.eq_ignore_ascii_case(owner)
    })?;
    Some(vm.node)
}

fn not_listed_error(list: &RecoverableVms, guest: &str, holder: Option<String>) -> ApiError {
    let node = &list.node;
    if !list.problems.is_empty() {
        let message = format!(
            "{node} cannot read every storage, so it is unknown whether it can recover the VM"
        );
        return ApiError::new(ErrorCode::Failed, message)
            .hint("`peerage storage list` shows the state of each storage");
    }
    if let Some(holder) = holder {
        let message = format!("{guest} was not found, but a VM of that name is now on {holder}");
        return ApiError::new(ErrorCode::NotFound, message)
            .hint("`peerage guest list` lists the guests");
    }
    ApiError::new(ErrorCode::NotFound, format!("{node} sees no VM {guest} that it could recover"))
        .hint(format!(
            "`peerage guest recover --node {node}` lists them; a container comes back from its \
             backup, with `peerage guest restore`"
        ))
}

/// Writes root's permit, if this is root on the target. Otherwise the target explains its refusal.
async fn try_permit(
    target: &str,
    uuid: &VmId,
    allowlist: Option<&Path>,
    client: &Client,
) -> Option<Box<dyn Any>> {
    let local = client.clone().through(None);
    if local.call(&GetStatus {}).await.ok()?.node.name != target {
        return None;
    }
    let open_allowlist = local.allowlist_opener().ok()?;
    open_allowlist(allowlist).ok()?.permit_adoption(uuid.as_str()).ok()
}

fn print_list(list: &RecoverableVms, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(list);
    }
    let node = &list.node;
    if list.vms.is_empty() {
        console.print_info(format_args!(
            "no VM without a living owner was found on the storages of {node}; --node NODE reads \
             those of another node"
        ));
        return Ok(());
    }

    let mut table = Table::new(&["VM", "OWNER", "STORAGE", "UUID", "NEEDS ROOT"]);
    for vm in &list.vms {
        let guest = format!("{}/{}", vm.owner, vm.name);
        let owner_state = vm.owner_state.as_str();
        let needs_root = if vm.needs_root { "yes" } else { "no" };
        table.add_row([&*guest, owner_state, &vm.storage, vm.uuid.as_str(), needs_root]);
    }
    console.print_table(&table)?;
    for vm in &list.vms {
        for warning in &vm.warnings {
            console.warn(format_args!("{}/{}: {warning}", vm.owner, vm.name));
        }
    }
    print_next_steps(list, console);
    Ok(())
}

/// Says how to recover the listed VMs, which depends on the state of their owners.
fn print_next_steps(list: &RecoverableVms, console: &mut Console) {
    let node = &list.node;
    if list.vms.iter().any(|vm| vm.owner == *node) {
        console.print_info(format_args!(
            "for a VM of {node} itself, run `peerage guest recover VM {node} --start`; after a \
             reinstallation, add --owner-is-off to confirm that the former system no longer runs"
        ));
    }
    let of_other_nodes = list.vms.iter().filter(|vm| vm.owner != *node);
    let owner_states: Vec<OwnerState> = of_other_nodes.map(|vm| vm.owner_state).collect();
    if owner_states.contains(&OwnerState::Online) {
        console.print_info(
            "an owner that is online has lost only the VM's definition: run `peerage guest recover \
             OWNER/NAME OWNER --start`",
        );
    }
    if owner_states.iter().any(|state| *state != OwnerState::Online) {
        console.print_info(format_args!(
            "once its host is powered off, run `peerage guest recover VM {node} --owner-is-off \
             --start`"
        ));
    }
}
