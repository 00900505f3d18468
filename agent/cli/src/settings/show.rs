//! The read-only `settings` commands: `list`, `get`, `history`, `secrets` and `conflicts`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use peerage_api::access::realms::REALM_RECORDS;
use peerage_api::settings::audit::ListAuditEntries;
use peerage_api::settings::secrets::{
    BACKUP_SCHEDULE_PATH, ExposedSecret, ListExposed, USER_PATH_PREFIX,
};
use peerage_api::settings::{
    Conflict, Edit, FieldMeta, Fields, GetDocument, GetHistory, ListConflicts, ListDocuments,
    LosingEdit, StampedDocument,
};
use peerage_api::{ApiError, ErrorCode, is_sealed, to_nfc};

use super::super::completion::{field_completer as fields_to_name, node_completer, path_completer};
use super::approve::warn_if_approval_pending;
use super::{CliResult, Client, Console, audit};
use crate::CliError;
use crate::client::source::BackupInput;
use crate::output::local_time::TimeArg;
use crate::output::table::Table;
use crate::output::text::{
    describe_change, escape_controls, format_count, format_unquoted, format_value, to_single_line,
};

/// List documents with their fields.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Only documents whose path starts with this string: g for g1 and gateway/lan, storage/ for
    /// all below storage
    #[arg(default_value = "", hide_default_value = true, add = path_completer())]
    prefix: String,
    /// Show who wrote each field, and when
    #[arg(long, conflicts_with = "at")]
    full: bool,
    /// Show the state at this time: a duration ago (2h) or a timestamp (2026-01-02T03:04:05Z)
    #[arg(long, value_name = "TIME")]
    at: Option<TimeArg>,
    #[command(flatten)]
    backup: BackupSource,
}

/// The options for reading from a backup.
#[derive(Debug, Args)]
struct BackupSource {
    /// Read from this backup instead of an agent: a file from `peerage backup`, a directory under
    /// `backup` in a data directory, or a data directory of format 0
    #[arg(long = "in", value_name = "FILE")]
    file: Option<PathBuf>,
    /// With --in: read the passphrase of an encrypted backup from stdin [default: ask on the
    /// terminal]
    #[arg(long, requires = "file")]
    passphrase_stdin: bool,
}

/// Returns a client that reads from the backup `file` if one is given, and otherwise from the
/// agent. Warns if the backup is damaged.
fn client_for_backup_or_agent(
    BackupSource { file, passphrase_stdin }: BackupSource,
    client: &Client,
    console: &mut Console,
) -> Result<Client, CliError> {
    let backup = file
        .map(|file| BackupInput::open_decrypted(&file, passphrase_stdin, console))
        .transpose()?;
    // Only a backup directory needs this warning: its intact part is still read, whereas a damaged
    // backup file is rejected.
    if let Some(folder) = backup.as_ref().map(BackupInput::path).filter(|file| file.is_dir())
        && let Some(damage) = (client.backups()?.look)(folder)?.damage
    {
        let folder = folder.display();
        console.warn(format_args!("{folder} is damaged, and settings may be missing: {damage}"));
    }
    Ok(client.with_backup_file(backup))
}

pub(super) async fn list_documents(
    args: ListArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let request = ListDocuments {
        prefix: args.prefix,
        full: args.full,
        at: args.at.map(|at| at.resolve(console)),
    };
    let source = client_for_backup_or_agent(args.backup, client, console)?;
    let documents = console.with_progress("asking", source.call(&request)).await?;
    for document in &documents {
        warn_of_schema_violations(&document.path, &document.faults, console);
        if !document.lost.is_empty() {
            let fields = document.lost.join(", ");
            console.warn(to_single_line(&format!(
                "{}: the values of {fields} at that time are no longer stored",
                document.path
            )));
        }
    }
    if console.wants_json() {
        return console.print_json(&documents);
    }
    if documents.is_empty() {
        console.print_info("no documents");
    }
    for document in &documents {
        console.print_line(&to_single_line(&document.path))?;
        console.print_table(&fields_table(&document.fields, document.meta.as_ref()).indented(2))?;
    }
    Ok(())
}

/// Warns about the schema violations of a document.
fn warn_of_schema_violations(path: &str, faults: &[String], console: &mut Console) {
    for fault in faults {
        console.warn(to_single_line(&format!(
            "{path} does not match the schema of its section: {fault}"
        )));
    }
}

/// Renders a table with one row per field. If `meta` is given, each row also shows who wrote the
/// field and when.
fn fields_table(fields: &Fields, meta: Option<&BTreeMap<String, FieldMeta>>) -> Table {
    let mut table = match meta {
        Some(_) => Table::new(&["FIELD", "VALUE", "STAMP", "WRITER", "ACTOR"]),
        None => Table::default(),
    };
    for (field, value) in fields {
        let value = format_value(value);
        let Some(meta_by_field) = meta else {
            table.add_row([field, &value]);
            continue;
        };
        match meta_by_field.get(field) {
            None => table.add_row([field, &value, "-", "-", "-"]),
            Some(meta) => {
                table.add_row([field, &value, &meta.stamp, &meta.writer, &meta.actor]);
            }
        }
    }
    table
}

/// Print a document, or the bare value of one of its fields.
#[derive(Debug, Args)]
pub struct GetArgs {
    /// The path of the document
    #[arg(add = path_completer())]
    path: String,
    /// Print only the value of this field
    #[arg(add = fields_to_name())]
    field: Option<String>,
    /// Show who wrote each field, and when
    #[arg(long, conflicts_with = "field")]
    full: bool,
    /// Also show secrets. This requires the privilege to read them, and is logged as an event
    #[arg(long)]
    reveal: bool,
    /// Show the state right after the change with this stamp, as listed by `history`
    #[arg(long, value_name = "STAMP", conflicts_with = "full")]
    at: Option<String>,
    #[command(flatten)]
    backup: BackupSource,
}

impl GetArgs {
    pub(super) fn of_document(path: String) -> Self {
        let backup = BackupSource { file: None, passphrase_stdin: false };
        Self { path, field: None, full: false, reveal: false, at: None, backup }
    }
}

/// Fails if requested secrets could not be decrypted, naming each field and the reason.
fn check_decrypted<'d>(unopened: impl Iterator<Item = (&'d String, &'d String)>) -> CliResult {
    let reasons = unopened.map(|(field, why)| format!("cannot decrypt {field}: {why}"));
    let reasons = Vec::from_iter(reasons).join("; ");
    if reasons.is_empty() {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::Refused, to_single_line(&reasons)).into())
}

pub(super) async fn print_document(
    args: GetArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let request =
        GetDocument { path: args.path, at: args.at, full: args.full, reveal: args.reveal };
    let is_current = args.backup.file.is_none() && request.at.is_none();
    let document = client_for_backup_or_agent(args.backup, client, console)?.call(&request).await?;
    if let Some(field) = &args.field {
        return print_field(&document, field, console);
    }
    warn_of_schema_violations(&document.path, &document.faults, console);
    if is_current {
        warn_if_approval_pending(&document.path, client, console).await;
    }
    for tried in &document.tried {
        let fields = tried.fields.join(", ");
        console.warn(format_args!(
            "{fields} changed as a trial by {} on {} until {}; to keep it: peerage settings \
             confirm {}",
            tried.actor, tried.writer, tried.until, document.path
        ));
    }
    if console.wants_json() {
        console.print_json(&document)?;
        return check_decrypted(document.unopened.iter());
    }

    console.print_table(&fields_table(&document.fields, document.meta.as_ref()))?;
    if let Some(fields) = &document.in_force {
        if fields.is_empty() {
            console.print_info("no valid state is known");
        } else {
            let removed = false;
            let fields = describe_change(fields, &[], removed);
            console.print_info(format_args!("the last valid state: {fields}"));
        }
    }
    check_decrypted(document.unopened.iter())
}

/// Prints the bare value of one field.
fn print_field(document: &StampedDocument, field: &str, console: &mut Console) -> CliResult {
    let name = to_nfc(field);
    let Some(found) = document.fields.get(&*name) else {
        let message = format!("there is no field {field:?} in {}", document.path);
        let fields: Vec<&str> = document.fields.keys().map(String::as_str).collect();
        let hint = format!("it has: {}", fields.join(", "));
        return Err(ApiError::new(ErrorCode::NotFound, message).hint(hint).into());
    };
    check_decrypted(document.unopened.get_key_value(&*name).into_iter())?;
    if is_sealed(found) && !console.wants_json() {
        let message = format!("{field} is a secret");
        let hint = format!("`peerage settings get {} {field} --reveal` shows it", document.path);
        return Err(ApiError::new(ErrorCode::Refused, message).hint(hint).into());
    }
    match (console.wants_json(), console.stdout_is_terminal()) {
        (true, _) => console.print_json(found),
        (false, true) => console.print_line(&escape_controls(&format_unquoted(found))),
        (false, false) => console.print_line(&format_unquoted(found)),
    }
}

/// Show the changes to a document, or by a node.
#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// The document; with --by: only the settings at or below this path
    #[arg(required_unless_present = "by", add = path_completer())]
    path: Option<String>,
    /// Show everything that this node has signed: its name, id or id prefix
    #[arg(long, value_name = "NODE", conflicts_with = "file", add = node_completer())]
    by: Option<String>,
    /// With --by: show only changes since this time, given as a duration ago (2h), a timestamp
    /// (2026-01-02T03:04:05Z), or `ever`
    #[arg(long, value_name = "TIME", requires = "by", default_value = "ever")]
    since: TimeArg,
    #[command(flatten)]
    backup: BackupSource,
}

pub(super) async fn print_history(
    args: HistoryArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let HistoryArgs { path, by, since, backup } = args;
    let since = since.resolve(console);
    if let Some(node) = by {
        return audit::list_audit_entries(ListAuditEntries { node, since, path }, client, console)
            .await;
    }
    let source = client_for_backup_or_agent(backup, client, console)?;
    let entries = source.call(&GetHistory { path: path.unwrap_or_default() }).await?;
    if console.wants_json() {
        return console.print_json(&entries);
    }
    let mut table = Table::new(&["STAMP", "AT", "WRITER", "ACTOR", "CURRENT", "CHANGE"]);
    for entry in &entries {
        let mut description = describe_change(&entry.set, &entry.unset, entry.removed);
        if let Some(until) = &entry.tried_until {
            description = format!("{description} (trial until {until})");
        }
        if !entry.left_out.is_empty() {
            let fields = entry.left_out.join(", ");
            description =
                format!("{description} (and values of {fields}, which are no longer stored)");
        }
        table.add_row([
            entry.stamp.as_str(),
            &entry.at,
            &entry.writer,
            &entry.actor,
            if entry.current { "yes" } else { "no" },
            description.trim_start(),
        ]);
    }
    console.print_table(&table)
}

pub(super) async fn list_exposed_secrets(client: &Client, console: &mut Console) -> CliResult {
    let exposed = client.call(&ListExposed {}).await?;
    if console.wants_json() {
        return console.print_json(&exposed);
    }
    if exposed.is_empty() {
        console.print_info("no former member knows a secret");
        return Ok(());
    }
    let mut table = Table::new(&["DOCUMENT", "FIELD", "KNOWN TO"]);
    for ExposedSecret { path, field, known_to } in &exposed {
        let known_to = match known_to.as_slice() {
            [] => "no member can decrypt it".to_owned(),
            names => names.join(", "),
        };
        table.add_row([&to_single_line(path), field, &known_to]);
    }
    console.print_table(&table)?;
    console.print_info(format_args!(
        "{} to rotate: change each where it is used, then here with `peerage settings set`",
        format_count(exposed.len() as u64, "secret")
    ));
    print_rotation_hints(&exposed, console);
    Ok(())
}

/// Names the commands that rotate the secrets which `settings set` cannot change.
fn print_rotation_hints(exposed: &[ExposedSecret], console: &mut Console) {
    if exposed.iter().any(|secret| secret.path.starts_with(USER_PATH_PREFIX)) {
        console.print_info("`peerage user totp NAME` gives a user a new TOTP key");
    }
    if exposed.iter().any(|secret| secret.path == BACKUP_SCHEDULE_PATH) {
        console.print_info(
            "`peerage backup-schedule set --passphrase-stdin` changes the passphrase of backups",
        );
    }
    for name in exposed.iter().filter_map(|secret| secret.path.strip_prefix(REALM_RECORDS)) {
        console.print_info(format_args!(
            "`peerage realm set {name} --secret-stdin` stores a new secret"
        ));
    }
    if exposed.iter().any(|secret| secret.path == "ca") {
        console.print_info("`peerage ca rotate`, and then --finish, gives the CA a new key");
    }
    let keys = exposed.iter().filter(|secret| secret.field == "key");
    for name in keys.filter_map(|secret| secret.path.strip_prefix("acme/accounts/")) {
        console.print_info(format_args!(
            "`peerage acme account rollover {name}` gives that account a new key"
        ));
    }
}

pub(super) async fn list_conflicts(client: &Client, console: &mut Console) -> CliResult {
    let conflicts = client.call(&ListConflicts {}).await?;
    if console.wants_json() {
        return console.print_json(&conflicts);
    }
    if conflicts.is_empty() {
        console.print_info("no conflicts");
        return Ok(());
    }
    for conflict in &conflicts {
        let Conflict { path, field, .. } = conflict;
        console.print_line(&to_single_line(&format!("{path} {field}")))?;
        console.print_table(&conflict_table(conflict))?;
    }
    let conflicts = format_count(conflicts.len() as u64, "conflict");
    console.print_info(format_args!(
        "{conflicts}; to resolve one: peerage settings resolve PATH FIELD --take mine|theirs|VALUE"
    ));
    Ok(())
}

fn conflict_table(Conflict { winner, losers, .. }: &Conflict) -> Table {
    let mut table = Table::default().indented(2);
    table.add_row(conflict_edit_row("shows", winner, ""));
    for LosingEdit { edit: lost, change: written } in losers {
        let written = describe_change(&written.set, &written.unset, written.removed);
        table.add_row(conflict_edit_row("lost", lost, &format!("with: {written}")));
    }
    table
}

fn conflict_edit_row(role: &str, edit: &Edit, note: &str) -> [String; 5] {
    let value = edit.value.as_ref().map_or("(unset)".to_owned(), format_value);
    let by = format!("by {} on {}", edit.actor, edit.writer);
    [role.to_owned(), value, by, edit.at.clone(), note.to_owned()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn conflict_shows_both_edits_and_the_losing_change() {
        let edit = |stamp: &str, value: u32| {
            json!({"stamp": stamp, "value": value, "writer": "pve-1", "actor": "root",
                   "at": "2026-01-02T03:04:05Z"})
        };
        let mut lost = edit("1.0", 9);
        lost["change"] = json!({"set": {"size": 9, "tier": "b"}});
        let conflict: Conflict = serde_json::from_value(json!({
            "path": "storage/nas1", "field": "size", "winner": edit("2.0", 8), "losers": [lost],
        }))
        .unwrap();
        let expected = "
  shows  8  by root on pve-1  2026-01-02T03:04:05Z
  lost   9  by root on pve-1  2026-01-02T03:04:05Z  with: set size=9 tier=b
";
        assert_eq!(conflict_table(&conflict).to_string(), expected[1..]);
    }
}
