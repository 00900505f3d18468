//! The `settings` commands that write: `set`, `try`, `confirm`, `unset`, `revert` and `resolve`.

use clap::Args;
use peerage_api::settings::audit::RevertNodeChanges;
use peerage_api::settings::commit_confirm::ConfirmTrial;
use peerage_api::settings::rollback::RevertSettings;
use peerage_api::settings::{RemoveDocument, Revert, SetFields, SettleConflict, WriteOutcome};
use peerage_api::{JsonResponse, Method, Operation, Span};

use super::super::completion::{
    assignment_completer, field_completer, node_completer, path_completer,
};
use super::assignment::{
    Assignment, parse_literal, read_assignments, secret_fields, warn_of_secret_argument,
};
use super::{
    CliError, CliResult, Client, Console, WaitArgs, attached_guests, audit,
    check_replication_reached, effect, lag, rollback,
};
use crate::output::local_time::TimeArg;

/// Set fields of a document.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// The document, such as storage/nas1
    #[arg(add = path_completer())]
    pub(super) path: String,
    /// The fields to set. VALUE is parsed as JSON if possible (true, [1], {"a": 1}), as a number
    /// only if it round-trips (1.5, not 1.50), and otherwise as a string. A text field of a section takes
    /// VALUE as it is. FIELD=@FILE sets the contents of a file, FIELD=- those of stdin (a terminal prompts for a secret); '"@x"'
    /// is a string that starts with @
    #[arg(required = true, value_name = "FIELD=VALUE", add = assignment_completer())]
    fields: Vec<Assignment>,
    /// Write only if the document still has this ETag, as shown by `get --json`; with `nothing`,
    /// only if the document does not exist
    #[arg(long, value_name = "ETAG")]
    if_match: Option<String>,
    /// Store the values as encrypted secrets, which only `get --reveal` shows. Not needed for
    /// fields that their section defines as secret
    #[arg(long)]
    secret: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn set_fields(args: SetArgs, client: &Client, console: &mut Console) -> CliResult {
    let set = read_assignments(&args.path, args.fields, args.secret, client, console).await?;
    let request = SetFields {
        path: args.path,
        set,
        if_match: args.if_match,
        secret: args.secret,
        wait: args.wait.wait,
        timeout: Some(args.wait.timeout),
        ..SetFields::default()
    };
    write_fields(&request, client, console).await
}

/// Sends a write, and warns if it has no effect.
pub(super) async fn write_fields(
    request: &SetFields,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let outcome = write_and_print(request, client, console).await?;
    effect::warn_if_stored_only(&outcome.path, &request.set, client, console).await;
    effect::warn_if_not_in_effect(std::slice::from_ref(&outcome.path), client, console).await;
    check_replication_reached(&outcome.path, &outcome.wait)
}

/// Set fields of a document temporarily. They are reverted unless you confirm them.
#[derive(Debug, Args)]
pub struct TryArgs {
    /// The path of the document
    #[arg(add = path_completer())]
    pub(super) path: String,
    /// The fields to set, as for `set`
    #[arg(required_unless_present = "unset", value_name = "FIELD=VALUE", add = assignment_completer())]
    fields: Vec<Assignment>,
    /// A field to remove; may be repeated
    #[arg(long, value_name = "FIELD", add = field_completer())]
    unset: Vec<String>,
    /// Store the values as encrypted secrets, as with `settings set --secret`
    #[arg(long)]
    secret: bool,
    /// How long the trial lasts unless it is confirmed, at most a day
    #[arg(long = "for", value_name = "SPAN", default_value = "60s")]
    lasts: Span,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn set_fields_on_trial(
    args: TryArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let TryArgs { path, fields, unset, secret, lasts, wait } = args;
    let WaitArgs { wait, timeout } = wait;
    let set = read_assignments(&path, fields, secret, client, console).await?;
    let request = SetFields {
        path: path.clone(),
        set,
        unset,
        wait,
        timeout: Some(timeout),
        try_for: Some(lasts),
        secret,
        ..SetFields::default()
    };
    let outcome = write_and_print(&request, client, console).await?;
    if outcome.changed {
        // Print this before checking replication. A trial that disconnects nodes fails that check,
        // and the user must still learn that it will be reverted.
        console.warn(format_args!(
            "all nodes revert automatically in {lasts}, unless you run: peerage settings confirm \
             {path}"
        ));
    }
    effect::warn_if_stored_only(&outcome.path, &request.set, client, console).await;
    check_replication_reached(&outcome.path, &outcome.wait)
}

/// Confirm the changes made to a document with `settings try`, so that they are not reverted.
#[derive(Debug, Args)]
pub struct ConfirmArgs {
    /// The path of the document
    #[arg(add = path_completer())]
    pub(super) path: String,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn confirm_trial(
    args: ConfirmArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let ConfirmArgs { path, wait: WaitArgs { wait, timeout } } = args;
    let request = ConfirmTrial { path, wait, timeout: Some(timeout), if_match: None };
    write_and_check_replication(&request, client, console).await
}

/// Remove fields of a document, or the whole document.
#[derive(Debug, Args)]
pub struct UnsetArgs {
    /// The path of the document
    #[arg(add = path_completer())]
    pub(super) path: String,
    /// The fields to remove; if omitted, the whole document is removed
    #[arg(value_name = "FIELD", add = field_completer())]
    fields: Vec<String>,
    /// Also remove the documents that refer to this document; without this option, a referenced
    /// document is not removed
    #[arg(long, conflicts_with = "fields")]
    force: bool,
    /// Do not ask before removing a network that guests are attached to
    #[arg(long, short)]
    yes: bool,
    /// Remove only if the document still has this ETag, as shown by `get --json`
    #[arg(long, value_name = "ETAG")]
    if_match: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn unset_fields(
    args: UnsetArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let UnsetArgs { path, fields, force, yes, if_match, wait: WaitArgs { wait, timeout } } = args;
    let timeout = Some(timeout);
    if fields.is_empty() {
        attached_guests::confirm_removal(&path, yes, client, console).await?;
        let request = RemoveDocument { path, force, wait, timeout, if_match };
        return write_and_check_replication(&request, client, console).await;
    }
    let request =
        SetFields { path, unset: fields, if_match, wait, timeout, ..SetFields::default() };
    write_and_check_replication(&request, client, console).await
}

/// Revert a document to an earlier state, or revert the changes of a node.
#[derive(Debug, Args)]
pub struct RevertArgs {
    /// The document; with --by or --all: only the settings at or below this path
    #[arg(required_unless_present_any = ["by", "all"], add = path_completer())]
    path: Option<String>,
    /// The stamp of the change to revert to, as listed by `history`
    #[arg(required_unless_present_any = ["by", "all"], conflicts_with_all = ["by", "all"])]
    stamp: Option<String>,
    /// Roll back all settings to the time given by --at
    #[arg(long, requires = "at", conflicts_with = "by")]
    all: bool,
    /// With --all: the time to roll back to, as a duration ago (2h) or a timestamp
    /// (2026-01-02T03:04:05Z)
    #[arg(long, value_name = "TIME", requires = "all")]
    at: Option<TimeArg>,
    /// Revert the changes of this node: its name, id or id prefix
    #[arg(long, value_name = "NODE", requires = "since", add = node_completer())]
    by: Option<String>,
    /// With --by: revert only changes since this time, given as a duration ago (2h), a timestamp
    /// (2026-01-02T03:04:05Z), or `ever`
    #[arg(long, value_name = "TIME", requires = "by")]
    since: Option<TimeArg>,
    /// With --by or --all: only show what would be reverted
    #[arg(long, conflicts_with = "stamp")]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn revert_changes(
    args: RevertArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let RevertArgs { path, stamp, all: _, at, by, since, dry_run, wait } = args;
    let WaitArgs { wait, timeout } = wait;
    let at = at.map(|at| at.resolve(console));
    let since = since.map(|since| since.resolve(console));
    if let Some(at) = at {
        let request = RevertSettings { at, path, dry_run, wait, timeout: Some(timeout) };
        return rollback::roll_back_settings(&request, client, console).await;
    }
    if let (Some(node), Some(since)) = (by, since) {
        let request =
            RevertNodeChanges { node, since, path, dry_run, wait, timeout: Some(timeout) };
        return audit::revert_node_changes(&request, client, console).await;
    }
    let path = path.unwrap_or_default();
    let stamp = stamp.unwrap_or_default();
    let request = Revert { path, stamp, if_match: None, wait, timeout: Some(timeout) };
    write_and_check_replication(&request, client, console).await
}

/// Resolve a conflict.
#[derive(Debug, Args)]
pub struct ResolveArgs {
    /// The path of the document
    #[arg(add = path_completer())]
    pub(super) path: String,
    /// The field, as listed by `conflicts`
    #[arg(add = field_completer())]
    field: String,
    /// The value to keep: mine (the edit written on this node), theirs (the edit written on another
    /// node), or any other value, as for `set`
    #[arg(long, value_name = "mine|theirs|VALUE", required_unless_present = "stamp")]
    take: Option<String>,
    /// Keep the edit with this stamp, as listed by `conflicts --json`
    #[arg(long, value_name = "STAMP", conflicts_with = "take")]
    stamp: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn resolve_conflict(
    args: ResolveArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let ResolveArgs { path, field, take, stamp, wait: WaitArgs { wait, timeout } } = args;
    let (take, value) = match take {
        Some(side) if ["mine", "theirs"].contains(&side.as_str()) => (Some(side), None),
        Some(value) => {
            if secret_fields(&path, client).await.contains(&field) {
                warn_of_secret_argument(&field, console);
            }
            (None, Some(parse_literal(&path, &field, &value)?))
        }
        None => (stamp, None),
    };
    let request = SettleConflict { path, field, take, value, wait, timeout: Some(timeout) };
    write_and_check_replication(&request, client, console).await
}

pub(super) async fn write_and_check_replication<O>(
    request: &O,
    client: &Client,
    console: &mut Console,
) -> CliResult
where
    O: Operation<Answer = JsonResponse<WriteOutcome>>,
{
    let outcome = write_and_print(request, client, console).await?;
    check_replication_reached(&outcome.path, &outcome.wait)
}

/// Sends a write and prints its outcome.
async fn write_and_print<O>(
    request: &O,
    client: &Client,
    console: &mut Console,
) -> Result<WriteOutcome, CliError>
where
    O: Operation<Answer = JsonResponse<WriteOutcome>>,
{
    let outcome = lag::with_replication_progress(client.call(request), client, console).await?;
    if console.wants_json() {
        console.print_json(&outcome)?;
    } else if O::METHOD == Method::Delete && outcome.changed {
        console.print_info(describe_outcome(&outcome, "removed"));
    } else {
        console.print_info(describe_write(&outcome));
    }
    if outcome.changed {
        super::approve::warn_if_approval_pending(&outcome.path, client, console).await;
    }
    Ok(outcome)
}

/// Describes the outcome of a write.
pub(super) fn describe_write(outcome: &WriteOutcome) -> String {
    describe_outcome(outcome, "written")
}

fn describe_outcome(outcome: &WriteOutcome, done: &str) -> String {
    let WriteOutcome { path, wait, .. } = outcome;
    match (outcome.changed, wait.of) {
        (false, _) => format!("{path}: nothing to change"),
        (true, 0 | 1) => format!("{path}: {done}"),
        (true, of) => format!("{path}: {done}, on {} of {of} nodes so far", wait.reached),
    }
}
