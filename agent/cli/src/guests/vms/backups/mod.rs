//! `peerage guest backup`, which makes, lists, verifies and deletes the backups of VMs.

mod dates;
mod files;
pub(crate) mod job;
pub(crate) mod restore;
mod restore_all;
mod selector;
mod status;

use clap::{Args, Subcommand};
use peerage_api::ApiError;
use peerage_api::guests::Guest;
use peerage_api::guests::backups::{
    BackUpVm, BackupRef, ListVmBackups, RemoveVmBackup, VerifyVmBackup, VmBackup,
};
use peerage_api::guests::snapshots::format_time_ms;
use peerage_api::guests::vms::VmId;

use self::dates::warn_if_in_future;
use self::selector::{Choice, Nodes, fetch_backups, select_backup, unique_label};
use self::status::show_status;
use crate::completion::{guest_completer, node_completer, object_completer};
use crate::guests::accepted_job::DetachArgs;
use crate::guests::batch::{Batch, BatchArgs, JobCost, Submission};
use crate::guests::selector::{
    GUESTS_HELP, only_name, select_vm, select_vm_at_risk, to_name_or_uuid, usage_error, vm_id,
};
use crate::guests::unique_name::Risk;
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::output::text::or_unknown;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true, subcommand_precedence_over_arg = true)]
pub struct VmBackupArgs {
    #[command(subcommand)]
    command: Option<VmBackupCommand>,
    #[arg(help = GUESTS_HELP, required = true, add = guest_completer())]
    guests: Vec<String>,
    /// A storage with the content type backup [default: the node's only one]
    #[arg(long, value_name = "ID", add = object_completer("storage"))]
    storage: Option<String>,
    /// The node whose storage gets the backups [default: the guest's, if it has the storage]
    #[arg(long, value_name = "NODE", add = node_completer())]
    on: Option<String>,
    /// Make a full backup, even if an incremental one is possible
    #[arg(long)]
    full: bool,
    /// Do not have the guest agent freeze the file systems
    #[arg(long)]
    no_freeze: bool,
    /// Only show the selected VMs
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    batch: BatchArgs,
    #[command(flatten)]
    job: DetachArgs,
}

#[derive(Debug, Subcommand)]
enum VmBackupCommand {
    /// List the backups on the storages of all nodes
    List {
        /// Only those of one guest; one that is gone is found by its NAME or UUID
        #[arg(add = guest_completer())]
        vm: Option<String>,
        /// Only those on this storage
        #[arg(long, value_name = "ID", add = object_completer("storage"))]
        storage: Option<String>,
        /// Only those that this node can read
        #[arg(long, value_name = "NODE", add = node_completer())]
        on: Option<String>,
    },
    /// Check that each guest's newest good backup still exists, and show whether it protects the guest
    Status,
    /// List the files inside a backup, or download a file or a folder
    Files(files::FilesArgs),
    /// Read a backup again, with those that it is based on, and compare their checksums
    Verify(StoredBackupArgs),
    /// Delete a backup that no other is based on
    Remove {
        #[command(flatten)]
        args: StoredBackupArgs,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
struct StoredBackupArgs {
    /// The backup, as STORAGE/VM/TIME; `verify` takes the newest if TIME is left out
    backup: String,
    /// The node that reads the storage [default: one that has the backup]
    #[arg(long, value_name = "NODE", add = node_completer())]
    on: Option<String>,
    #[command(flatten)]
    job: DetachArgs,
}

pub(super) async fn run_backup_command(
    mut args: VmBackupArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let Some(command) = args.command.take() else {
        return back_up_vms(&args, client, console).await;
    };
    let VmBackupArgs { guests, storage, on: outer_node, dry_run, .. } = args;
    if dry_run {
        return Err(usage_error("--dry-run applies only to making backups").into());
    }
    match command {
        VmBackupCommand::List { vm, storage: list_storage, on } => {
            let on = on.or(outer_node);
            // A forwarded request cannot be passed on to other nodes.
            let all_nodes = on.is_none() && !client.is_forwarding();
            // The arguments after `list` override those before it.
            let mut request = ListVmBackups {
                node: on,
                storage: list_storage.or(storage),
                vm: vm.or(guests.into_iter().next()),
                all_nodes,
            };
            resolve_existing_vm(&mut request, client).await?;
            list_backups(&request, client, console).await
        }
        VmBackupCommand::Status => show_status(client, console).await,
        VmBackupCommand::Files(args) => files::run_files_command(args, client, console).await,
        VmBackupCommand::Verify(args) => {
            let (node, selected) = args.select(Choice::Newest, client, console).await?;
            let BackupRef { storage, uuid, backup } = selected.id;
            args.job.run(&VerifyVmBackup { node, storage, uuid, backup }, client, console).await
        }
        VmBackupCommand::Remove { args, confirmation } => {
            let (node, selected) = args.select(Choice::Exact, client, console).await?;
            let loss = format!("this deletes the backup {}", selected.label());
            confirmation.require(&loss, console)?;
            let BackupRef { storage, uuid, backup } = selected.id;
            args.job.run(&RemoveVmBackup { node, storage, uuid, backup }, client, console).await
        }
    }
}

impl VmBackupArgs {
    fn to_request(&self, node: String, uuid: VmId) -> BackUpVm {
        let storage = self.storage.clone();
        BackUpVm {
            node,
            uuid,
            storage,
            stored_on: self.on.clone(),
            full: self.full,
            no_freeze: self.no_freeze,
        }
    }
}

async fn back_up_vms(args: &VmBackupArgs, client: &Client, console: &mut Console) -> CliResult {
    if !args.dry_run
        && let Some(name) = only_name(&args.guests)
    {
        let (node, uuid) = select_vm_at_risk(name, Risk::Harmless, client).await?;
        return args.job.run(&args.to_request(node, uuid), client, console).await;
    }

    let batch =
        Batch::select_vms(&args.guests, Risk::Harmless, args.batch, client, console).await?;
    if args.dry_run {
        return batch.print_selection(client, console).await;
    }
    batch.confirm_filter("back up", console)?;
    let submit = async |guest: &Guest, client: &Client| {
        let request = args.to_request(guest.node_id.clone(), vm_id(guest, &guest.full_name())?);
        Ok(Submission::Task(client.call(&request).await?.task))
    };
    batch.run(JobCost::Heavy, args.job.detach, submit, client, console).await
}

impl StoredBackupArgs {
    /// Returns the node that can read the backup, and the backup.
    async fn select(
        &self,
        choice: Choice,
        client: &Client,
        console: &mut Console,
    ) -> Result<(String, VmBackup), ApiError> {
        let nodes = match &self.on {
            Some(node) => Nodes::Only(node.clone()),
            None => Nodes::All(None),
        };
        let (first_node, backup) =
            select_backup(&self.backup, nodes, choice, client, console).await?;
        Ok((backup.stored_on.clone().unwrap_or(first_node), backup))
    }
}

/// If the request names its VM as NODE/NAME, replaces that by its UUID, and begins with
/// the VM's node unless `--on` has chosen another. A bare name or UUID is not looked up, because
/// that VM may have been deleted.
async fn resolve_existing_vm(request: &mut ListVmBackups, client: &Client) -> CliResult {
    let Some(guest) = &request.vm else { return Ok(()) };
    let guest = to_name_or_uuid(guest, client).await?;
    if !guest.contains('/') {
        request.vm = Some(guest);
        return Ok(());
    }
    let (node, uuid) = select_vm(&guest, client).await?;
    request.node.get_or_insert(node);
    request.vm = Some(uuid.to_string());
    Ok(())
}

async fn list_backups(
    request: &ListVmBackups,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let list = fetch_backups(request, client).await?;
    for problem in &list.problems {
        console.warn(problem);
    }
    for backup in &list.backups {
        warn_if_in_future(backup, console);
    }
    if console.wants_json() {
        return console.print_json(&list);
    }
    if list.backups.is_empty() && request.all_nodes {
        console.print_info("no backups were found");
        return Ok(());
    }
    if list.backups.is_empty() {
        console.print_info(format_args!(
            "no backups were found on the storages of {}; --on NODE reads those of another node",
            list.node
        ));
        return Ok(());
    }

    let mut table = Table::new(&["BACKUP", "TYPE", "SIZE", "CONSISTENCY", "NODE", "JOB", "STATE"]);
    for backup in &list.backups {
        let origin = &backup.origin;
        let kind = if origin.parent.is_some() { "incremental" } else { "full" };
        let size = backup.size.to_string();
        // The origin says where and how a backup was made. Its time is 0 if that is unknown.
        let [kind, size, consistency, node] = match origin.time_ms {
            0 => ["-"; 4],
            _ => [kind, &size, origin.consistency.as_str(), &origin.node],
        };
        table.add_row([
            unique_label(backup, &list.backups).as_str(),
            kind,
            size,
            consistency,
            node,
            or_unknown(origin.job.as_deref()),
            &format_state(backup),
        ]);
    }
    console.print_table(&table)
}

/// Returns a backup's problem, or else when it was verified, what it leaves out, and which other
/// node has it.
fn format_state(backup: &VmBackup) -> String {
    let state = match (&backup.problem, backup.verified_ms) {
        (Some(problem), _) => problem.clone(),
        (None, Some(time_ms)) => format!("verified {}", format_time_ms(time_ms)),
        (None, None) => "not verified".to_owned(),
    };
    let mut parts = vec![state];
    if !backup.left_out.is_empty() {
        parts.push(format!("without {}", backup.left_out.join(", ")));
    }
    if let Some(node) = &backup.stored_on {
        parts.push(format!("stored on {node}"));
    }
    parts.join("; ")
}
