//! The `settings` commands that write: `set`, `try`, `confirm`, `unset`, `revert` and `resolve`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::str::FromStr;
use std::{fs, mem};

use clap::Args;
use peerage_api::audit::RevertNodeChanges;
use peerage_api::commit_confirm::ConfirmTrial;
use peerage_api::rollback::RevertSettings;
use peerage_api::schema::ListSections;
use peerage_api::settings::{
    GetDocument, RemoveDocument, Revert, SetFields, SettleConflict, WriteOutcome,
};
use peerage_api::{ApiError, ErrorCode, JsonResponse, Operation, Since, Span, is_sealed, values};
use serde_json::Value;

use super::super::completion::{
    assignment_completer, field_completer, node_completer, path_completer,
};
use super::{
    CliError, CliResult, Client, Console, WaitArgs, audit, check_replication_reached, lag, rollback,
};

/// Set fields of a document.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// The document, such as storage/nas1
    #[arg(add = path_completer())]
    path: String,
    /// The fields to set. VALUE is parsed as JSON if possible (true, [1], {"a": 1}), as a number
    /// only if it round-trips (1.5, not 1.50), and otherwise as a string. FIELD=@FILE sets the
    /// exact contents of a file, FIELD=- those of stdin (a terminal prompts for a secret); '"@x"'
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

/// A `FIELD=VALUE` argument from the command line.
#[derive(Debug, Clone, PartialEq)]
pub struct Assignment {
    field: String,
    source: AssignmentSource,
}

/// The source of an assignment's value.
#[derive(Debug, Clone, PartialEq)]
enum AssignmentSource {
    /// A value written directly in the argument.
    Literal(Value),
    /// The contents of a file, given as `FIELD=@FILE`.
    File(PathBuf),
    /// The contents of stdin, given as `FIELD=-`.
    Stdin,
}

impl AssignmentSource {
    /// Reads the value from its source. If the source is stdin and `prompt` is set, the user is
    /// asked to type one line, without echo.
    fn read_value(self, prompt: Option<&str>, console: &mut Console) -> Result<Value, CliError> {
        match self {
            Self::Literal(value) => Ok(value),
            Self::Stdin => match prompt {
                Some(field) => prompt_secret(field, console).map(Value::String),
                None => Ok(Value::String(console.read_stdin_to_end()?)),
            },
            // Do not trim or decode the file, because the program that later uses the value needs
            // its exact contents.
            Self::File(path) => match fs::read_to_string(&path) {
                Ok(text) => Ok(Value::String(text)),
                Err(error) => {
                    let message = format!("cannot read {}: {error}", path.display());
                    Err(ApiError::new(ErrorCode::BadRequest, message).into())
                }
            },
        }
    }
}

/// Prompts for a single-line secret.
fn prompt_secret(field: &str, console: &mut Console) -> Result<String, CliError> {
    let typed = console.prompt_secret(field)?.unwrap_or_default();
    if ["", "{"].contains(&typed.trim()) || typed.starts_with("-----BEGIN") {
        let error = ApiError::new(
            ErrorCode::BadRequest,
            format!("{field} was not set: type it in one line"),
        );
        return Err(error.hint(format!("pass a multi-line secret as {field}=@FILE")).into());
    }
    Ok(typed)
}

impl FromStr for Assignment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (field, value) = text.split_once('=').ok_or("there is no = in it")?;
        if field.is_empty() {
            return Err("there is no field before the =".to_owned());
        }
        let source = match value.strip_prefix('@') {
            Some(file) if !file.is_empty() => AssignmentSource::File(file.into()),
            _ if value == "-" => AssignmentSource::Stdin,
            _ => AssignmentSource::Literal(
                values::parse_cli_value(value).map_err(|error| error.to_string())?,
            ),
        };
        Ok(Self { field: field.to_owned(), source })
    }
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
    write_and_check_replication(&request, client, console).await
}

/// Set fields of a document temporarily. They are reverted unless you confirm them.
#[derive(Debug, Args)]
pub struct TryArgs {
    /// The path of the document
    #[arg(add = path_completer())]
    path: String,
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
        console.print_info(format_args!(
            "all nodes revert automatically in {lasts}, unless you run: peerage settings confirm \
             {path}"
        ));
    }
    check_replication_reached(&outcome.path, &outcome.wait)
}

/// Confirm the changes made to a document with `settings try`, so that they are not reverted.
#[derive(Debug, Args)]
pub struct ConfirmArgs {
    /// The path of the document
    #[arg(add = path_completer())]
    path: String,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn confirm_trial(
    args: ConfirmArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let ConfirmArgs { path, wait: WaitArgs { wait, timeout } } = args;
    write_and_check_replication(
        &ConfirmTrial { path, wait, timeout: Some(timeout), if_match: None },
        client,
        console,
    )
    .await
}

/// Reads the value of each assignment from its argument, file or stdin.
pub(crate) async fn read_assignments(
    path: &str,
    fields: Vec<Assignment>,
    are_secret: bool,
    client: &Client,
    console: &mut Console,
) -> Result<BTreeMap<String, Value>, CliError> {
    let mut set = BTreeMap::new();
    let mut stdin_is_read = false;
    let secrets = secret_fields(path, client).await;
    for Assignment { field, source } in fields {
        let is_secret = are_secret || secrets.contains(&field);
        if is_secret && matches!(source, AssignmentSource::Literal(_)) {
            warn_of_secret_argument(&field, console);
        }
        let prompt = (is_secret && console.can_prompt()).then_some(field.as_str());
        if source == AssignmentSource::Stdin
            && prompt.is_none()
            && mem::replace(&mut stdin_is_read, true)
        {
            let message = "stdin can be the value of one field only";
            return Err(ApiError::new(ErrorCode::BadRequest, message).into());
        }
        if set.insert(field.clone(), source.read_value(prompt, console)?).is_some() {
            let message = format!("the field {field:?} is set twice");
            return Err(ApiError::new(ErrorCode::BadRequest, message).into());
        }
    }
    Ok(set)
}

/// Returns the secret fields of a document: those that its section defines as secret, and those
/// already stored encrypted.
async fn secret_fields(path: &str, client: &Client) -> BTreeSet<String> {
    // A failed lookup is treated as "no secret fields", because most documents belong to no section
    // and most fields are not secret.
    let sections = client.call(&ListSections { section: path.to_owned() }).await;
    let sections = sections.unwrap_or_default();
    let types = sections.iter().flat_map(|section| &section.types).flat_map(|one| &one.fields);
    let fields = types.chain(sections.iter().flat_map(|section| &section.fields));
    let of_section = fields.filter(|field| field.secret).map(|field| field.name.clone());
    let stored =
        client.call(&GetDocument { path: path.to_owned(), ..GetDocument::default() }).await;
    let sealed = stored
        .into_iter()
        .flat_map(|document| document.fields)
        .filter(|(_, value)| is_sealed(value));
    of_section.chain(sealed.map(|(field, _)| field)).collect()
}

/// Warns about a secret passed as an argument: other users can see it while the command runs, and
/// it stays in the shell history.
fn warn_of_secret_argument(field: &str, console: &mut Console) {
    console.warn(format_args!(
        "{field} is a secret, and is now in your shell's history: prefer {field}=- or {field}=@FILE"
    ));
}

/// Remove fields of a document, or the whole document.
#[derive(Debug, Args)]
pub struct UnsetArgs {
    /// The path of the document
    #[arg(add = path_completer())]
    path: String,
    /// The fields to remove; if omitted, the whole document is removed
    #[arg(value_name = "FIELD", add = field_completer())]
    fields: Vec<String>,
    /// Also remove the documents that refer to this document; without this option, a referenced
    /// document is not removed
    #[arg(long, conflicts_with = "fields")]
    force: bool,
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
    let UnsetArgs { path, fields, force, if_match, wait: WaitArgs { wait, timeout } } = args;
    let timeout = Some(timeout);
    if fields.is_empty() {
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
    at: Option<Since>,
    /// Revert the changes of this node: its name, id or id prefix
    #[arg(long, value_name = "NODE", requires = "since", add = node_completer())]
    by: Option<String>,
    /// With --by: revert only changes since this time, given as a duration ago (2h), a timestamp
    /// (2026-01-02T03:04:05Z), or `ever`
    #[arg(long, value_name = "TIME", requires = "by")]
    since: Option<Since>,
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
    if let Some(at) = at {
        let request = RevertSettings { at, path, dry_run, wait, timeout: Some(timeout) };
        return rollback::roll_back_settings(&request, client, console).await;
    }
    if let (Some(node), Some(since)) = (by, since) {
        let request =
            RevertNodeChanges { node, since, path, dry_run, wait, timeout: Some(timeout) };
        return audit::revert_node_changes(&request, client, console).await;
    }
    let (path, stamp) = (path.unwrap_or_default(), stamp.unwrap_or_default());
    let request = Revert { path, stamp, if_match: None, wait, timeout: Some(timeout) };
    write_and_check_replication(&request, client, console).await
}

/// Resolve a conflict.
#[derive(Debug, Args)]
pub struct ResolveArgs {
    /// The path of the document
    #[arg(add = path_completer())]
    path: String,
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
            let value = values::parse_cli_value(&value);
            let wrong = |error: values::CliValueError| {
                ApiError::new(ErrorCode::BadRequest, error.to_string())
            };
            (None, Some(value.map_err(wrong)?))
        }
        None => (stamp, None),
    };
    let request = SettleConflict { path, field, take, value, wait, timeout: Some(timeout) };
    write_and_check_replication(&request, client, console).await
}

async fn write_and_check_replication<O>(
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
    let WriteOutcome { path, wait, .. } = outcome;
    match (outcome.changed, wait.of) {
        (false, _) => format!("{path}: nothing to change"),
        (true, 0 | 1) => format!("{path}: written"),
        (true, of) => format!("{path}: written, on {} of {of} nodes so far", wait.reached),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn assignment_value_is_parsed_as_json_or_string() {
        let source = |text: &str| text.parse::<Assignment>().unwrap().source;
        for (text, value) in [
            ("a=1", json!(1)),
            ("a=true", json!(true)),
            ("a=[1, \"x\"]", json!([1, "x"])),
            ("a=\"1\"", json!("1")),
            ("a=1.10", json!("1.10")),
            ("a=10.0.0.5", json!("10.0.0.5")),
            ("a=", json!("")),
            ("a=b=c", json!("b=c")),
            ("a=@", json!("@")),
            ("a=\"@x\"", json!("@x")),
            ("a=\"-\"", json!("-")),
        ] {
            assert_eq!(source(text), AssignmentSource::Literal(value), "{text}");
        }
        assert_eq!(source("a=@/b"), AssignmentSource::File("/b".into()));
        assert_eq!(source("a=-"), AssignmentSource::Stdin);
        for wrong in ["a", "=a", "a={\"b\":1,}", "a=[1.10]"] {
            assert!(wrong.parse::<Assignment>().is_err(), "{wrong}");
        }
    }
}
