//! `peerage guest recover`, which lists the VMs of dead hosts, and brings one back from its storage
//! or from a replica.

use std::any::Any;
use std::path::{Path, PathBuf};

use clap::Args;
use peerage_api::cluster::node::GetStatus;
use peerage_api::guests::ListGuests;
use peerage_api::guests::recovery::{
    ListRecoverableVms, OwnerState, RecoverVm, RecoverableReplica, RecoverableVm, RecoverableVms,
    TakeoverOptions,
};
use peerage_api::guests::replication::{
    GetReplication, GuestReplication, ReplicaStatus, Replication,
};
use peerage_api::guests::snapshots::format_time_ms;
use peerage_api::guests::vms::{VmId, VmName};
use peerage_api::{ApiError, ErrorCode, HumanDuration};

use super::job::{JobArgs, VmAction};
use super::replication::{find_replicated, without_engine};
use crate::completion::guest_completer;
use crate::guests::selector::{select_vm, to_name_or_uuid, usage_error};
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::output::text::UNKNOWN;
use crate::{CliResult, Client, Console};

const HEADINGS: [&str; 6] = ["VM", "OWNER", "STORAGE", "UUID", "NEEDS ROOT", "REPLICA"];

#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// The VM, as [NODE/]NAME or [NODE/]UUID, where NODE is its dead owner
    #[arg(add = guest_completer())]
    guest: Option<String>,
    /// The node that gets the VM [default: the one with its newest replica]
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
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) async fn recover_vm(
    args: RecoverArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut guest = args.guest;
    if let Some(guest) = &mut guest {
        *guest = to_name_or_uuid(guest, client).await?;
    }
    let node = match (args.target, &mut guest) {
        (Some(target), _) => target,
        (None, Some(guest)) => {
            let (owner, node) = find_replica_node(guest, client).await?;
            if !guest.contains('/') {
                *guest = format!("{owner}/{guest}");
            }
            node
        }
        (None, None) => client.call(&GetStatus {}).await?.node.id,
    };
    let list_request = ListRecoverableVms { node: node.clone() };
    let list = console.with_progress("reading the storages", client.call(&list_request)).await?;
    for problem in &list.problems {
        console.warn(problem);
    }
    let Some(guest) = guest else { return print_list(&list, client, console).await };
    let guest = with_only_owner(&list, guest);
    let Some((owner, name)) = guest.split_once('/') else {
        let message = "name the VM with its owner, as NODE/NAME: see `peerage guest recover`";
        return Err(usage_error(message).into());
    };

    // Some VMs need root's permit, a file that exists until this value is dropped.
    let mut permit = None;
    let uuid = match find_listed(&list, owner, name)? {
        Some(vm) => {
            if let Some(replica) = &vm.replica {
                print_loss(vm, replica, client, console).await;
                if args.owner_is_off && !args.job.dry_run {
                    args.confirmation
                        .ask(&format!("Recover {guest} from this replica?"), console)?;
                }
            }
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

/// Returns the name of a VM's owner, and the ID of the node with its newest replica.
async fn find_replica_node(text: &str, client: &Client) -> Result<(String, String), ApiError> {
    let replication = client.call(&GetReplication { uuid: None }).await?;
    if let Some(guest) = find_replicated(&replication.guests, text)?
        && let Some(replica) = newest_replica(guest)
    {
        return Ok((guest.node.clone(), replica.node_id.clone()));
    }
    let message =
        format!("name the node that gets {text}: a VM on shared storage has no default node");
    let hint = format!(
        "run `peerage guest recover {text} NODE --owner-is-off`; `peerage guest recover` lists \
         the VMs that can be recovered, from shared storage or from a replica"
    );
    Err(usage_error(message).hint(hint))
}

/// Returns the newest complete replica on a node that the caller may see.
fn newest_replica(guest: &GuestReplication) -> Option<&ReplicaStatus> {
    let usable = guest
        .replicas
        .iter()
        .filter(|replica| replica.age_ms.is_some() && !replica.node_id.is_empty());
    usable.min_by_key(|replica| replica.age_ms)
}

/// Says what a recovery from this replica loses, and whether another node has a newer one.
async fn print_loss(
    vm: &RecoverableVm,
    replica: &RecoverableReplica,
    client: &Client,
    console: &mut Console,
) {
    console.warn(format_args!(
        "the replica on {} is {} old: what {} wrote after {} will be lost",
        replica.node,
        HumanDuration::ms(replica.age_ms),
        vm.name,
        format_time_ms(replica.time_ms)
    ));
    for warning in &vm.warnings {
        console.warn(warning);
    }

    // This is only advice, so a failure does not stop the recovery.
    if let Ok(replication) = client.call(&GetReplication { uuid: Some(vm.uuid.clone()) }).await
        && let Some(newest) = replication.guests.first().and_then(newest_replica)
        && newest.node != replica.node
    {
        console.warn(format_args!("{} has a newer replica of {}", newest.node, vm.name));
    }
}

fn find_listed<'l>(
    list: &'l RecoverableVms,
    owner: &str,
    name: &str,
) -> Result<Option<&'l RecoverableVm>, ApiError> {
    let name = without_engine(name);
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
    let name = without_engine(name);
    let guests = client.call(&ListGuests { target: String::new() }).await.ok()?;
    let vm = guests.into_iter().find(|guest| {
        guest.is_manageable() && guest.name == name && !guest.node.eq_ignore_ascii_case(owner)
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
            "`peerage guest recover --node {node}` lists them; a guest without a replica comes back from its \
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

async fn print_list(list: &RecoverableVms, client: &Client, console: &mut Console) -> CliResult {
    for vm in &list.vms {
        for warning in &vm.warnings {
            console.warn(format_args!("{}/{}: {warning}", vm.owner, vm.name));
        }
    }
    if console.wants_json() {
        return console.print_json(list);
    }
    let node = &list.node;
    let replica_rows = match client.call(&GetReplication { uuid: None }).await {
        Ok(replication) => other_replica_rows(list, &replication),
        Err(error) => {
            console
                .warn(format_args!("the replicas on other nodes are unknown: {}", error.message));
            Vec::new()
        }
    };
    if list.vms.is_empty() && replica_rows.is_empty() {
        console.print_info(format_args!(
            "no VM without a living owner was found on the storages of {node}; --node NODE reads \
             those of another node"
        ));
        return Ok(());
    }

    let mut table = Table::new(&HEADINGS);
    for vm in &list.vms {
        let guest = format!("{}/{}", vm.owner, vm.name);
        let owner_state = vm.owner_state.as_str();
        let needs_root = if vm.needs_root { "yes" } else { "no" };
        let replica = match &vm.replica {
            Some(replica) => describe_replica(&replica.node, replica.age_ms),
            None => UNKNOWN.to_owned(),
        };
        table.add_row([&*guest, owner_state, &vm.storage, vm.uuid.as_str(), needs_root, &replica]);
    }
    for row in &replica_rows {
        table.add_row(row);
    }
    console.print_table(&table)?;
    print_next_steps(list, console);
    if !replica_rows.is_empty() {
        console.print_info(
            "to take a VM's newest replica, power its host off, and run `peerage guest recover VM \
             --owner-is-off --start`",
        );
    }
    Ok(())
}

/// Returns a row for each replica on another node whose guest has lost its owner.
fn other_replica_rows(
    list: &RecoverableVms,
    replication: &Replication,
) -> Vec<[String; HEADINGS.len()]> {
    let mut rows = Vec::new();
    for guest in &replication.guests {
        if !replication.missing.contains(&guest.node) {
            continue;
        }
        for replica in guest.replicas.iter().filter(|replica| replica.node != list.node) {
            let Some(age_ms) = replica.age_ms else { continue };
            rows.push([
                format!("{}/{}", guest.node, guest.name),
                "no answer".to_owned(),
                replica.storages.join(","),
                guest.uuid.to_string(),
                UNKNOWN.to_owned(),
                describe_replica(&replica.node, age_ms),
            ]);
        }
    }
    rows
}

fn describe_replica(node: &str, age_ms: u64) -> String {
    format!("on {node}, {} old", HumanDuration::ms(age_ms).to_compact())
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
            "a VM with failover moves by itself (see `peerage failover status`); for any other, once \
             its host is powered off, run `peerage guest recover VM {node} --owner-is-off --start`"
        ));
    }
}
