//! `peerage settings`: one command per verb.

mod approve;
mod compact;
mod deeds;
mod edit;
mod effects;
mod files;
mod going_back;
mod lag;
mod schema;
mod show;
mod watch;
mod write;

use clap::{Args, Subcommand};
use peerage_api::schema::sections_help;
use peerage_api::{ApiError, ErrorCode, Span, Wait, WaitOutcome};

pub(super) use self::write::{Assignment, given};
use super::{Client, Console, Outcome, Stop};

/// Read and write the settings of the Data Center.
#[derive(Debug, Subcommand)]
pub enum SettingsCommand {
    /// List documents with their fields
    List(show::ListArgs),
    /// Print a document, or the bare value of one of its fields
    Get(show::GetArgs),
    /// Set fields of a document
    #[command(after_long_help = sections_help())]
    Set(write::SetArgs),
    /// Change a document in your editor, as TOML, with help beside each field
    ///
    /// VISUAL or EDITOR names the editor. If somebody else changes another field meanwhile, both changes
    /// hold. If it is the same field, the editor opens again and says so.
    Edit(edit::EditArgs),
    /// Set fields of a document for a while: unless you confirm it, all nodes go back by themselves
    ///
    /// Each node goes back by its own clock, also where nobody reaches it any more. So a change of the network
    /// that cuts you off ends by itself.
    Try(write::TryArgs),
    /// Make what is tried in a document stay
    Confirm(write::ConfirmArgs),
    /// Take fields of a document away, or the whole document
    Unset(write::UnsetArgs),
    /// Tell what was written to a document, or by a node, the newest first
    ///
    /// With --by, it tells all that a node has signed: the settings that it wrote, the members that it
    /// let in or removed, its invitations, and what it changed of the rights. The node may have been
    /// removed. Where a command takes a change back, it stands beside it.
    History(show::HistoryArgs),
    /// Make a document what it was after an earlier change, or take back what a node wrote
    ///
    /// With --by, each field that still shows what that node wrote gets the value that it had before,
    /// and the open invitations that the node made are revoked. What others wrote since then stays.
    /// Members that the node let in also stay, and are named. A field whose earlier value is not kept
    /// any more stays as it is and is named; the rest is taken back all the same.
    Revert(write::RevertArgs),
    /// Tell which fields a document may have: those of its section
    ///
    /// A document whose path begins with the name of a section has the fields of that section, and each
    /// write is checked. Any other document is free.
    Schema(schema::SchemaArgs),
    /// List edits of one field of which none knew of the other
    Conflicts,
    /// Decide which edit of a conflict is to hold, or set another value
    Settle(write::SettleArgs),
    /// List the secrets that nodes know which are gone, until you set new ones
    Secrets,
    /// List secrets that are withheld from their destination, or approve one such destination
    ///
    /// A stored secret goes only to a destination that was set by someone who may read the secret, or
    /// who supplied it. Concurrent edits, a revert or an expired trial can leave a document with another
    /// one. Approving takes the right secrets.audit.
    Approve(approve::ApproveArgs),
    /// Check that each change which this node keeps is signed by the node that it names
    Verify,
    /// Tell which nodes do not hold the same settings yet, and why
    Lag,
    /// Tell whether a document has reached the programs of each node, and if not, why
    Status(effects::StatusArgs),
    /// Send a test notification, or the metrics, from this node to a target now
    Test(effects::TestArgs),
    /// Print each change as it comes
    Watch(watch::WatchArgs),
    /// Write all documents of a file or a folder (TOML, YAML or JSON), or none
    Apply(files::ApplyArgs),
    /// Tell what `apply` would change, field by field
    Diff(files::DiffArgs),
    /// Print all documents, for `apply`
    Export,
    /// Forget the history of the settings on this node, and give the disk's room back
    ///
    /// History yields by itself where settings need its room: this is for a disk that is short of
    /// space. What shows, and what is in a conflict, stays; `history` and `revert` have nothing
    /// earlier any more, on this node.
    Compact,
}

pub(super) async fn run(
    command: SettingsCommand,
    client: &Client,
    console: &mut Console,
) -> Outcome {
    match command {
        SettingsCommand::List(args) => show::list(args, client, console).await,
        SettingsCommand::Get(args) => show::get(args, client, console).await,
        SettingsCommand::Set(args) => write::set(args, client, console).await,
        SettingsCommand::Edit(args) => edit::edit(args, client, console).await,
        SettingsCommand::Try(args) => write::try_out(args, client, console).await,
        SettingsCommand::Confirm(args) => write::confirm(args, client, console).await,
        SettingsCommand::Unset(args) => write::unset(args, client, console).await,
        SettingsCommand::History(args) => show::history(args, client, console).await,
        SettingsCommand::Revert(args) => write::revert(args, client, console).await,
        SettingsCommand::Schema(args) => schema::schema(args, client, console).await,
        SettingsCommand::Conflicts => show::conflicts(client, console).await,
        SettingsCommand::Settle(args) => write::settle(args, client, console).await,
        SettingsCommand::Secrets => show::secrets(client, console).await,
        SettingsCommand::Approve(args) => approve::approve(args, client, console).await,
        SettingsCommand::Verify => going_back::verify(client, console).await,
        SettingsCommand::Lag => lag::lag(client, console).await,
        SettingsCommand::Status(args) => effects::status(args, client, console).await,
        SettingsCommand::Test(args) => effects::test(args, client, console).await,
        SettingsCommand::Watch(args) => watch::watch(args, client, console).await,
        SettingsCommand::Apply(args) => files::apply(args, client, console).await,
        SettingsCommand::Diff(args) => files::diff(args, client, console).await,
        SettingsCommand::Export => files::export(client, console).await,
        SettingsCommand::Compact => compact::compact(client, console).await,
    }
}

/// How far a write must come before its command returns.
#[derive(Debug, Clone, Args)]
struct WaitArgs {
    /// Return once it is on: this node (local), more than half (majority), all, or N nodes
    #[arg(long, value_name = "local|majority|all|N", default_value = "local")]
    wait: Wait,
    /// How long to wait for that; then the command ends with 6
    #[arg(long, value_name = "SPAN", default_value = "10s")]
    timeout: Span,
}

/// Whether as many nodes hold what was written as the caller asked for.
fn reached(what: &str, wait: &WaitOutcome) -> Result<(), Stop> {
    if wait.met {
        return Ok(());
    }
    let missing = match wait.missing.as_slice() {
        [] => "which ones is not known".to_owned(),
        names => format!("not yet on {}", names.join(", ")),
    };
    let mut message = format!(
        "{what} is written here, but {} was not reached in time: on {} of {} nodes, {missing}",
        wait.wanted, wait.reached, wait.of
    );
    for reason in &wait.reasons {
        message = format!("{message}; {reason}");
    }
    let hint = "nothing needs to be done again: the others get it as soon as they can";
    Err(ApiError::new(ErrorCode::NotReached, message).hint(hint).into())
}
