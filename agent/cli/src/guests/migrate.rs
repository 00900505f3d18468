//! `peerage guest migrate` and `peerage guest migration`, which move a guest to another node, and
//! list and resolve migrations.

use clap::{ArgGroup, Args, Subcommand};
use peerage_api::cluster::members::ListMembers;
use peerage_api::guests::migration::{
    CheckResult, ListMigrations, MigrateGuest, Migration, MigrationResult, MigrationTask,
    Resolution, ResolveMigration, explain_no_target,
};
use peerage_api::guests::vms::ByteSize;
use peerage_api::guests::{Engine, Guest, Kind};
use peerage_api::{ApiError, ErrorCode};

use super::accepted_job::print_detached;
use super::batch::{Batch, BatchArgs, GuestReport, JobCost, Status, Submission};
use super::selector::{only_name, select_guest, select_vm};
use super::unique_name::Risk;
use crate::argument_error::ArgumentError;
use crate::completion::{guest_completer, guest_or_node_completer};
use crate::jobs::follow_job;
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct MigrateArgs {
    /// Guests as [NODE/][ENGINE:]NAME or a filter such as node:pve-1, and then the target node
    ///
    /// The last of several arguments is the target, unless it has a slash or a colon. The default is
    /// a node that passes the checks: one with a replica, or else the one with the most free memory.
    #[arg(required = true, value_name = "GUESTS", add = guest_or_node_completer())]
    arguments: Vec<String>,
    /// Copy the disks to this storage [default: each keeps the ID of its storage]
    #[arg(long, value_name = "ID", aliases = ["targetstorage", "target-storage"])]
    storage: Option<String>,
    /// The most to send in a second, such as 100M, or 0 for no limit [default: bwlimit in options]
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    bwlimit: Option<u64>,
    /// Ignore the affinity rules, as when you move guests that belong together
    #[arg(long)]
    ignore_affinity: bool,
    /// Only show the checks; without a target, for each node
    #[arg(long)]
    dry_run: bool,
    /// Print the ID of the task, and return without waiting for it
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    batch: BatchArgs,
    /// Accepted from `qm migrate` and `virsh migrate`: a running VM is always migrated live
    #[arg(long, hide = true, aliases = ["live"])]
    online: bool,
    /// Accepted from `qm migrate`: local disks are always copied
    #[arg(long, hide = true)]
    with_local_disks: bool,
}

#[derive(Debug, Subcommand)]
pub enum MigrationCommand {
    /// List the migrations that are running or in doubt
    List,
    /// Decide a migration that is in doubt, because its other node is gone or a step keeps failing
    ///
    /// Nodes that reach each other decide by themselves, so wait if the other node can return. Before
    /// --keep, make sure that it is powered off or that its copy is deleted, or the VM may run twice.
    #[command(group = ArgGroup::new("resolution").required(true))]
    Resolve {
        /// The copy on the node that remains, as NODE/NAME or NODE/UUID
        #[arg(add = guest_completer())]
        guest: String,
        /// Make this node the owner of the VM
        #[arg(long, group = "resolution")]
        keep: bool,
        /// Remove this node's copy, but leave its volumes on their storages
        #[arg(long, group = "resolution")]
        discard: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

/// Parses a size per second into KiB/s. A bare number is in KiB/s, as in Proxmox VE and in
/// `options`.
pub(super) fn parse_rate(text: &str) -> Result<u64, ArgumentError> {
    if let Ok(kibibytes) = text.parse::<u64>() {
        return Ok(kibibytes);
    }
    let size = text.strip_suffix("/s").unwrap_or(text);
    match size.parse::<ByteSize>() {
        Ok(ByteSize(bytes)) => Ok(bytes.div_ceil(1024)),
        Err(_) => Err(ArgumentError::Syntax(
            "write a rate in bytes, such as 100M or 1.5G, or a number of KiB/s",
        )),
    }
}

impl MigrateArgs {
    fn request_for(&self, guest: &Guest, target: Option<&str>) -> MigrateGuest {
        MigrateGuest {
            node: guest.node_id.clone(),
            engine: guest.engine,
            key: guest.key.clone(),
            target: target.map(str::to_owned),
            storage: self.storage.clone(),
            bwlimit: self.bwlimit,
            dry_run: self.dry_run,
            ignore_affinity: self.ignore_affinity,
        }
    }
}

/// Splits the arguments into the guests and the target. No node has a slash or a colon in its name.
fn split_target(arguments: &[String]) -> (&[String], Option<&str>) {
    match arguments.split_last() {
        Some((last, guests)) if !guests.is_empty() && !last.contains(['/', ':']) => {
            (guests, Some(last))
        }
        _ => (arguments, None),
    }
}

pub(super) async fn migrate_guest(
    args: MigrateArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let (selectors, target) = split_target(&args.arguments);
    let Some(name) = only_name(selectors) else {
        return migrate_selection(&args, client, console).await;
    };
    let request = args.request_for(&select_guest(name, client).await?, target);
    let accepted =
        console.with_progress("checking", client.clone().through(None).call(&request)).await?;
    // Only a dry run has no task.
    let Some(task) = &accepted.task else { return print_checks(&accepted, console) };

    if request.target.is_none()
        && let Some(target) = &accepted.target
    {
        console.print_info(format_args!(
            "{target} was chosen, because of the nodes that pass the checks it suits any affinity rules \
             best, and has a replica or else the most free memory"
        ));
    }

    if args.detach {
        // The job's output has these warnings too, but `--detach` does not show that output.
        for warning in target_warnings(&accepted) {
            console.warn(format_args!("warning: {warning}"));
        }
        return print_detached(&accepted, task, console);
    }
    let result: MigrationResult = follow_job(task, client, console).await?;
    if console.wants_json() { console.print_json(&result) } else { Ok(()) }
}

async fn migrate_selection(
    args: &MigrateArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let (selectors, target) = split_target(&args.arguments);
    let mut batch =
        Batch::select(selectors, Risk::Destructive, args.batch, client, console).await?;
    batch.skip_in_filter("its engine cannot migrate it", |guest| match guest.engine {
        Engine::Libvirt => guest.kind != Kind::Vm,
        engine => !matches!(engine, Engine::Pve | Engine::Incus),
    });
    // This lets a user repeat the command after some migrations have failed.
    if let Some(target) = target {
        let target_id = find_node_id(target, client).await;
        batch.skip("it is already on the target", |guest| {
            guest.node.eq_ignore_ascii_case(target) || Some(&guest.node_id) == target_id.as_ref()
        });
    }
    if !args.dry_run {
        batch.confirm_filter("migrate", console)?;
    }

    let submit = async |guest: &Guest, client: &Client| {
        let accepted = client.call(&args.request_for(guest, target)).await?;
        let name = guest.full_name();
        let report = match accepted.task.clone() {
            Some(task) => {
                GuestReport::success(name, String::new(), &()).of_task(task, Status::Running)
            }
            None => GuestReport::success(name, describe_dry_run(&accepted)?, &accepted),
        };
        Ok(Submission::Report(Box::new(report.with_warnings(&target_warnings(&accepted)))))
    };
    let detach = args.detach && !args.dry_run;
    batch.run(JobCost::Heavy, detach, submit, client, console).await
}

/// Returns the ID of the node with this name, or else of the only one whose ID starts so.
async fn find_node_id(text: &str, client: &Client) -> Option<String> {
    let mut members = client.call(&ListMembers {}).await.ok()?;
    members.retain(|member| !member.state.is_gone());
    if let Some(member) = members.iter().find(|member| member.name.eq_ignore_ascii_case(text)) {
        return Some(member.id.clone());
    }
    members.retain(|member| member.id.starts_with(text));
    match &members[..] {
        [member] => Some(member.id.clone()),
        _ => None,
    }
}

/// Returns the warnings among the checks of the chosen target.
fn target_warnings(plan: &MigrationTask) -> Vec<String> {
    let chosen =
        plan.candidates.iter().filter(|candidate| Some(&candidate.node) == plan.target.as_ref());
    let checks = chosen.flat_map(|candidate| &candidate.checks.checks);
    let warnings = checks.filter(|check| matches!(check.result, CheckResult::Warning));
    warnings.map(|check| check.message.clone()).collect()
}

/// Says where a dry run would move its guest. Fails if no node passes the checks.
fn describe_dry_run(plan: &MigrationTask) -> Result<String, ApiError> {
    let MigrationTask { node, name, target, candidates, .. } = plan;
    let Some(target) = target else {
        let message = format!("{name} cannot be migrated: {}", explain_no_target(candidates));
        return Err(ApiError::new(ErrorCode::Refused, message));
    };
    Ok(format!("dry run: {node}/{name} would be migrated to {target}"))
}

/// Prints the checks of a dry run. Fails if no node passes them.
fn print_checks(plan: &MigrationTask, console: &mut Console) -> CliResult {
    let mut table = Table::new(&["NODE", "CHECK", "RESULT", "MESSAGE"]);
    for candidate in &plan.candidates {
        for check in &candidate.checks.checks {
            let result = match check.result {
                CheckResult::Ok => "ok",
                CheckResult::Warning => "warning",
                CheckResult::Failed => "failed",
            };
            table.add_row([&candidate.node, check.check.as_str(), result, &check.message]);
        }
    }
    if console.wants_json() {
        console.print_json(plan)?
    } else {
        console.print_table(&table)?
    }

    console.print_info(describe_dry_run(plan)?);
    Ok(())
}

pub(super) async fn run_migration_command(
    command: MigrationCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let MigrationCommand::Resolve { guest, keep, yes, .. } = command else {
        return list_migrations(client, console).await;
    };
    let (node, uuid) = select_vm(&guest, client).await?;

    let risk = if keep {
        format!(
            "this makes {guest} the only copy that counts: if the other node still has it, \
             it can run twice"
        )
    } else {
        format!(
            "this removes {guest}: if the other node does not have the VM, only its volumes remain"
        )
    };
    Confirmation { yes }.require(&risk, console)?;

    let resolution = if keep { Resolution::Keep } else { Resolution::Discard };
    let request = ResolveMigration { node, uuid, resolution };
    let resolved = console.with_progress("asking the other node", client.call(&request)).await?;
    for line in &resolved.lines {
        console.print_info(line);
    }
    if console.wants_json() { console.print_json(&resolved) } else { Ok(()) }
}

async fn list_migrations(client: &Client, console: &mut Console) -> CliResult {
    let list = client.call(&ListMigrations {}).await?;
    if !list.missing.is_empty() {
        console.warn(format_args!(
            "the migrations of these nodes are unknown, because they do not answer: {}",
            list.missing.join(", ")
        ));
    }
    if console.wants_json() {
        return console.print_json(&list);
    }
    if list.migrations.is_empty() {
        console.print_info("no migration is running or in doubt");
        return Ok(());
    }

    let mut table = Table::new(&["VM", "PEER", "STATE", "MESSAGE"]);
    for Migration { node, name, peer, in_doubt, phase, message, .. } in &list.migrations {
        let vm = format!("{node}/{name}");
        let state = if *in_doubt {
            "in doubt"
        } else if phase.locks_vm() {
            "in progress"
        } else {
            "cleanup pending"
        };
        table.add_row([vm.as_str(), peer.as_str(), state, message.as_str()]);
    }
    console.print_table(&table)?;

    let resolvable = list.migrations.iter().filter(|migration| migration.resolvable);
    for Migration { node, uuid, peer, .. } in resolvable {
        let engine = uuid.engine();
        console.print_info(format_args!(
            "if {peer} is gone for good, or the error cannot be fixed, run \
             `peerage guest migration resolve {node}/{engine}:{uuid}` with --keep or --discard; \
             see `peerage guide migration`"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{parse_rate, split_target};

    #[test]
    fn last_argument_is_the_target_unless_it_is_a_guest_or_a_filter() {
        for (line, guests, target) in [
            ("web", 1, None),
            ("web pve-2", 1, Some("pve-2")),
            ("web pve-1/db pve-2", 2, Some("pve-2")),
            ("tag:prod pve-2", 1, Some("pve-2")),
            ("pve-1/web pve-1/db", 2, None),
            ("node:pve-1 state:running", 2, None),
        ] {
            let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(split_target(&arguments), (&arguments[..guests], target), "{line}");
        }
    }

    #[test]
    fn rate_is_in_kibibytes_unless_it_has_a_unit() {
        assert_eq!(
            ["0", "512", "100M", "1.5 GiB/s"].map(parse_rate),
            [0, 512, 102_400, 1_572_864].map(Ok)
        );
        assert!(["", "-1", "fast", "100Mbit"].iter().all(|text| parse_rate(text).is_err()));
    }
}
