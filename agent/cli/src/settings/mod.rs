//! The `peerage settings` subcommands, which read and write the cluster's replicated settings.

mod approve;
mod assignment;
mod attached_guests;
mod audit;
mod compact;
mod edit;
mod effect;
mod files;
pub(crate) mod impact;
mod input;
mod lag;
pub(crate) mod objects;
mod parts;
mod rollback;
mod schema;
mod show;
mod status;
mod storage_path;
mod watch;
mod write;

use clap::{Args, Subcommand};
use peerage_api::settings::schema::sections_help;
use peerage_api::{ApiError, ErrorCode, Span, Wait, WaitOutcome};

pub(super) use self::assignment::{Assignment, read_assignments};
pub(super) use self::effect::{StoredOnly, document_type, is_meant_for_node};
use self::impact::Baseline;
use super::{CliError, CliResult, Client, Console};
use crate::output::confirm::Confirmation;

/// Read and write the cluster's settings.
#[derive(Debug, Subcommand)]
pub enum SettingsCommand {
    /// List documents with their fields
    List(show::ListArgs),
    /// Print a document, or the bare value of one of its fields
    Get(show::GetArgs),
    /// Set fields of a document
    #[command(after_long_help = sections_help())]
    Set(write::SetArgs),
    /// Edit a document as TOML in your editor, with help for each field
    ///
    /// VISUAL or EDITOR selects the editor. Concurrent changes to other fields are merged. If the
    /// same field was changed, the editor opens again and shows the conflict.
    Edit(edit::EditArgs),
    /// Set fields as a trial: all nodes revert automatically unless you confirm
    ///
    /// Each node reverts by its own clock, even if it is unreachable. So a network change that
    /// locks you out undoes itself.
    Try(write::TryArgs),
    /// Confirm the changes made to a document with `settings try`, so that they are not reverted
    Confirm(write::ConfirmArgs),
    /// Remove fields of a document, or the whole document
    Unset(write::UnsetArgs),
    /// Remove a document, after asking on a terminal
    Remove {
        /// The path of the document
        #[arg(add = super::completion::path_completer())]
        path: String,
        #[command(flatten)]
        options: objects::RemoveOptions,
    },
    /// Show the changes to a document, or by a node, newest first
    ///
    /// With --by, shows the audit log of a node: the settings that it wrote, the members that it
    /// admitted or removed, its invitations, and its changes to permissions. This also works for a
    /// removed node. If a command can revert a change, it is shown next to it.
    History(show::HistoryArgs),
    /// Revert a document to an earlier state, or revert the changes of a node
    ///
    /// With --by, each field that still has that node's value is reset to its previous value, and
    /// the node's active invitations are revoked. Later changes by other nodes are kept. Members
    /// that the node admitted also stay, and are listed. A field whose previous value is no longer
    /// stored is left unchanged and listed; the rest is still reverted.
    Revert(write::RevertArgs),
    /// Show the fields that the documents of a section may have
    ///
    /// A document whose path begins with a section name has the fields of that section, and every
    /// write is validated. Other documents may have any fields.
    Schema(schema::SchemaArgs),
    /// List conflicts: concurrent edits of the same field
    Conflicts,
    /// Resolve a conflict by choosing an edit or setting another value
    #[command(name = "resolve")]
    Settle(write::ResolveArgs),
    /// List the secrets that former members still know and that should be rotated
    Secrets,
    /// List secrets that are not being sent because their destination is unapproved, or approve a
    /// destination
    ///
    /// A stored secret is only sent to a destination that was set by someone who is allowed to read
    /// the secret, or who supplied it. Concurrent edits, a revert or an expired trial can leave a
    /// document with another destination. Approving requires the privilege secrets.audit.
    Approve(approve::ApproveArgs),
    /// Verify the signature of every change that this node stores
    Verify,
    /// Show which nodes are not in sync yet, and why
    Lag,
    /// Show whether a document is applied on each node, and if not, why
    Status(status::StatusArgs),
    /// Send a test notification or the current metrics from this node to a configured target
    Test(status::TestArgs),
    /// Print changes as they happen
    Watch(watch::WatchArgs),
    /// Write all documents of a file or directory (TOML, YAML or JSON) atomically
    Apply(files::ApplyArgs),
    /// Show what `apply` would change, field by field
    Diff(files::DiffArgs),
    /// Print all documents in the format that `settings apply` reads
    Export(files::ExportArgs),
    /// Discard the settings history on this node to free disk space
    ///
    /// History is evicted automatically when the settings need the space, so this is only for a
    /// nearly full disk. Current values and conflicts are kept. Afterwards, `history` and `revert`
    /// have no earlier changes on this node.
    Compact(Confirmation),
}

pub(super) async fn run_settings_command(
    command: SettingsCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let baseline = match &command {
        SettingsCommand::Set(write::SetArgs { path, .. })
        | SettingsCommand::Edit(edit::EditArgs { path, .. })
        | SettingsCommand::Try(write::TryArgs { path, .. })
        | SettingsCommand::Unset(write::UnsetArgs { path, .. })
        | SettingsCommand::Settle(write::ResolveArgs { path, .. })
        | SettingsCommand::Remove { path, .. } => Baseline::for_path(path, client).await,
        SettingsCommand::Revert(_) | SettingsCommand::Apply(_) => Baseline::read(client).await,
        _ => Baseline::default(),
    };
    let result = dispatch(command, client, console).await;
    baseline.warn_of_changes(client, console).await;
    result
}

async fn dispatch(command: SettingsCommand, client: &Client, console: &mut Console) -> CliResult {
    match command {
        SettingsCommand::List(args) => show::list_documents(args, client, console).await,
        SettingsCommand::Get(args) => show::print_document(args, client, console).await,
        SettingsCommand::Set(args) => write::set_fields(args, client, console).await,
        SettingsCommand::Edit(args) => edit::edit_document(args, client, console).await,
        SettingsCommand::Try(args) => write::set_fields_on_trial(args, client, console).await,
        SettingsCommand::Confirm(args) => write::confirm_trial(args, client, console).await,
        SettingsCommand::Unset(args) => write::unset_fields(args, client, console).await,
        SettingsCommand::Remove { path, options } => {
            objects::remove_document(path, options, client, console).await
        }
        SettingsCommand::History(args) => show::print_history(args, client, console).await,
        SettingsCommand::Revert(args) => write::revert_changes(args, client, console).await,
        SettingsCommand::Schema(args) => schema::print_schema(args, client, console).await,
        SettingsCommand::Conflicts => show::list_conflicts(client, console).await,
        SettingsCommand::Settle(args) => write::resolve_conflict(args, client, console).await,
        SettingsCommand::Secrets => show::list_exposed_secrets(client, console).await,
        SettingsCommand::Approve(args) => approve::approve_destination(args, client, console).await,
        SettingsCommand::Verify => rollback::verify_signatures(client, console).await,
        SettingsCommand::Lag => lag::print_replication_lag(client, console).await,
        SettingsCommand::Status(args) => status::print_apply_status(args, client, console).await,
        SettingsCommand::Test(args) => status::test_target(args, client, console).await,
        SettingsCommand::Watch(args) => watch::watch_settings(args, client, console).await,
        SettingsCommand::Apply(args) => files::apply_documents(args, client, console).await,
        SettingsCommand::Diff(args) => files::print_diff(args, client, console).await,
        SettingsCommand::Export(args) => files::export_documents(args, client, console).await,
        SettingsCommand::Compact(confirmation) => {
            confirmation.ask("Discard the settings history on this node permanently?", console)?;
            compact::compact_settings(client, console).await
        }
    }
}

/// The options that set how many nodes must store a write before the command returns.
#[derive(Debug, Clone, Args)]
pub struct WaitArgs {
    /// Wait until the write is on: this node (local), more than half of the nodes (majority), all,
    /// or N nodes
    #[arg(long, value_name = "local|majority|all|N", default_value = "local")]
    wait: Wait,
    /// How long to wait for replication; after that the command exits with code 6
    #[arg(long, value_name = "SPAN", default_value = "10s")]
    timeout: Span,
}

/// Fails unless the write reached as many nodes as the caller asked for.
fn check_replication_reached(subject: &str, wait: &WaitOutcome) -> Result<(), CliError> {
    if wait.met {
        return Ok(());
    }
    let missing = match wait.missing.as_slice() {
        [] => "it is unknown which nodes lack it".to_owned(),
        names => format!("it is not yet on {}", names.join(", ")),
    };
    let mut message = format!(
        "{subject} is written here, but `--wait {}` timed out with {} of {} nodes: {missing}",
        wait.wanted, wait.reached, wait.of
    );
    for reason in &wait.reasons {
        message = format!("{message}; {reason}");
    }
    let hint = "there is no need to repeat it: the other nodes catch up automatically";
    Err(ApiError::new(ErrorCode::NotReached, message).hint(hint).into())
}
