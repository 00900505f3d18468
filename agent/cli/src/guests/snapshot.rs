//! `peerage guest snapshot`, which takes, lists, rolls back to and deletes snapshots.

use clap::{Args, Subcommand};
use peerage_api::guests::Guest;
use peerage_api::guests::snapshots::{
    AcceptedJob, AddSnapshot, ListSnapshots, RemoveSnapshot, RollBackSnapshot, SNAPSHOT_ENGINES,
    SnapshotName, format_time_ms,
};
use peerage_api::guests::vms::TEMPLATE_STATUS;
use peerage_api::{ApiError, JsonResponse, Operation};

use super::accepted_job::DetachArgs;
use super::batch::{Batch, BatchArgs, JobCost, Submission};
use super::selector::{GUEST_HELP, only_name, select_guest, select_guest_at_risk, usage_error};
use super::unique_name::Risk;
use crate::completion::guest_completer;
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Take a snapshot of a guest's disks and hardware
    Add {
        #[command(flatten)]
        selection: SelectionArgs,
        /// Also save the memory; the guest is paused meanwhile
        #[arg(long, aliases = ["ram", "vmstate", "stateful"])]
        memory: bool,
        /// A description
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// Show the tree of a guest's snapshots
    List {
        #[arg(help = GUEST_HELP, add = guest_completer())]
        guest: String,
    },
    /// Discard a guest's current state, and return to a snapshot
    ///
    /// Its consoles are closed. It then runs if it ran before, or if the snapshot has its memory.
    /// On ZFS, later snapshots are destroyed: the question names them.
    #[command(aliases = ["revert", "restore"])]
    Rollback(SelectionArgs),
    /// Delete a snapshot; the guest and its other snapshots stay as they are
    Remove(SelectionArgs),
}

#[derive(Debug, Args)]
pub struct SelectionArgs {
    /// Guests as [NODE/]NAME or a filter such as tag:prod, and then the name of the snapshot
    // With a positional of its own, clap would misread the name if a flag precedes it.
    #[arg(required = true, value_name = "GUESTS_AND_NAME", add = guest_completer())]
    guests: Vec<String>,
    /// Only show the selected guests
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    batch: BatchArgs,
    #[command(flatten)]
    job: DetachArgs,
}

impl SelectionArgs {
    /// Splits off the last argument, which is the name of the snapshot.
    fn take_name(&mut self) -> Result<String, ApiError> {
        match self.guests.pop() {
            Some(name) if !self.guests.is_empty() => Ok(name),
            _ => Err(usage_error("the name of the snapshot is missing: add it after the guest")),
        }
    }

    /// Returns the snapshots that a rollback of a single guest would destroy. With several guests,
    /// nobody confirms that, so their nodes refuse such a rollback.
    async fn find_later_snapshots(
        &self,
        snapshot: &str,
        client: &Client,
    ) -> Result<Vec<String>, ApiError> {
        let Some(name) = only_name(&self.guests) else { return Ok(Vec::new()) };
        let Guest { node_id: node, engine, key, .. } = select_guest(name, client).await?;
        if !engine.is_manageable(&key) {
            return Ok(Vec::new());
        }
        let mut list = client.call(&ListSnapshots { node, engine, key }).await?;
        Ok(list.destroyed_by_rollback.remove(snapshot).unwrap_or_default())
    }

    /// Sends a request for each guest. `loss` describes what is lost for the given guests, if
    /// anything is, and the user must then confirm it.
    async fn run<O: Operation<Answer = JsonResponse<AcceptedJob>>>(
        &self,
        request_for: impl Fn(Guest) -> O,
        loss: impl Fn(&str) -> Option<String>,
        client: &Client,
        console: &mut Console,
    ) -> CliResult {
        let confirmation = self.batch.confirmation;
        if !self.dry_run
            && let Some(name) = only_name(&self.guests)
        {
            let guest = select_guest(name, client).await?;
            if let Some(loss) = loss(name) {
                confirmation.require(&loss, console)?;
            }
            return self.job.run(&request_for(guest), client, console).await;
        }

        let mut batch =
            Batch::select(&self.guests, Risk::Destructive, self.batch, client, console).await?;
        batch.skip_in_filter("its engine has no snapshots", |guest| {
            !SNAPSHOT_ENGINES.contains(&guest.engine)
        });
        batch.skip_in_filter("it is a template", |guest| guest.engine_state == TEMPLATE_STATUS);
        if self.dry_run {
            return batch.print_selection(client, console).await;
        }
        match loss(&batch.describe()) {
            Some(loss) => confirmation.require(&loss, console)?,
            None => batch.confirm_filter("take a snapshot of", console)?,
        }
        let submit = async |guest: &Guest, client: &Client| {
            Ok(Submission::Task(client.call(&request_for(guest.clone())).await?.task))
        };
        batch.run(JobCost::Light, self.job.detach, submit, client, console).await
    }
}

pub(super) async fn run_snapshot_command(
    command: SnapshotCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        SnapshotCommand::List { guest } => list_snapshots(&guest, client, console).await,
        SnapshotCommand::Add { mut selection, memory, description } => {
            let name = selection.take_name()?;
            let name = name.parse::<SnapshotName>().map_err(usage_error)?;
            let request_for = |Guest { node_id: node, engine, key, .. }| {
                let description = description.clone().unwrap_or_default();
                AddSnapshot { node, engine, key, snapshot: name.clone(), memory, description }
            };
            let no_loss = |_: &str| None;
            selection.run(request_for, no_loss, client, console).await
        }
        SnapshotCommand::Rollback(selection) => roll_back(selection, client, console).await,
        SnapshotCommand::Remove(mut selection) => {
            let name = selection.take_name()?;
            let request_for = |Guest { node_id: node, engine, key, .. }| RemoveSnapshot {
                node,
                engine,
                key,
                snapshot: name.clone(),
            };
            let loss = |guests: &str| Some(format!("this deletes the snapshot {name} of {guests}"));
            selection.run(request_for, loss, client, console).await
        }
    }
}

async fn roll_back(
    mut selection: SelectionArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let name = selection.take_name()?;
    let discard = selection.find_later_snapshots(&name, client).await?;
    if !discard.is_empty() {
        console
            .warn(format_args!("the rollback destroys the later snapshots {}", discard.join(", ")));
    }

    let request_for = |Guest { node_id: node, engine, key, .. }| RollBackSnapshot {
        node,
        engine,
        key,
        snapshot: name.clone(),
        discard: discard.clone(),
    };
    let loss = |guests: &str| {
        let later = if discard.is_empty() { "" } else { ", destroys those snapshots" };
        Some(format!(
            "this discards all changes to {guests} since the snapshot {name}{later}, and \
             closes its consoles"
        ))
    };
    selection.run(request_for, loss, client, console).await
}

async fn list_snapshots(guest: &str, client: &Client, console: &mut Console) -> CliResult {
    let Guest { node_id: node, engine, key, .. } =
        select_guest_at_risk(guest, Risk::Harmless, client).await?;
    let list = client.call(&ListSnapshots { node, engine, key }).await?;
    if let Some(why) = &list.unavailable {
        console.warn(why);
    }
    for snapshot in &list.snapshots {
        if let Some(why) = &snapshot.problem {
            console.warn(format_args!("{}: {why}", snapshot.name));
        }
    }
    if console.wants_json() {
        return console.print_json(&list);
    }
    if list.snapshots.is_empty() {
        console.print_info(format_args!("{guest} has no snapshots"));
        return Ok(());
    }

    let mut table = Table::new(&["NAME", "TIME", "MEMORY", "CURRENT", "DESCRIPTION"]);
    for (depth, snapshot) in list.tree() {
        let branch = if depth == 0 { String::new() } else { "   ".repeat(depth - 1) + "└─ " };
        table.add_row([
            (branch + &snapshot.name).as_str(),
            &format_time_ms(snapshot.time_ms),
            if snapshot.memory { "yes" } else { "no" },
            if list.current.as_ref() == Some(&snapshot.name) { "yes" } else { "" },
            &snapshot.description,
        ]);
    }
    console.print_table(&table)
}
