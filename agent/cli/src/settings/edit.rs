//! `settings edit`: edits a document as TOML in the user's editor, with help for each field.
//!
//! The editor reopens until the document is saved or the user gives up. [`EditorContent`] is the
//! state of that loop. Each save is a compare-and-swap on the document's ETag, and a concurrent
//! change leads to a three-way merge. Text that cannot be saved is kept in a file.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::io::Write as _;
use std::path::Path;

use clap::Args;
use peerage_api::settings::formats::parse_toml_fields;
use peerage_api::settings::schema::{FieldInfo, ListSections, SectionInfo};
use peerage_api::settings::{Fields, GetDocument, SetFields, StampedDocument, WriteOutcome};
use peerage_api::{ApiError, ErrorCode, text};
use serde_json::Value;
use tokio::process::Command;

use super::super::completion::path_completer;
use super::write::describe_write;
use super::{CliError, CliResult, Client, Console, WaitArgs, check_replication_reached, lag};

/// The prefix of the comment lines that show the error of the previous save in the editor.
const NOTE: &str = "#! ";

/// Maximum number of attempts to save a document that keeps being changed concurrently.
const TRIES_MAX: usize = 16;

/// The `if_match` value that requires the document not to exist.
const NOTHING: &str = "nothing";

/// Edit a document in your editor.
#[derive(Debug, Args)]
pub struct EditArgs {
    /// The document, such as storage/nas1; it is created if it does not exist
    #[arg(add = path_completer())]
    pub(super) path: String,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn edit_document(
    args: EditArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let EditArgs { path, wait } = args;
    let mut last_read = read_document_or_empty(&path, client).await?;
    let section = client.call(&ListSections { section: path.clone() }).await;
    let section = section.ok().and_then(|mut found| found.pop());
    let mut editor_text = render_toml(&path, &last_read.fields, section.as_ref())?;
    let mut content = EditorContent::Stored;
    let mut rendered_type = last_read.fields.get("type").cloned();
    loop {
        let edited = run_editor(&editor_text).await?;
        if edited == editor_text {
            match content {
                EditorContent::Stored => {
                    console.print_info(format_args!("{path}: nothing was changed"));
                    return Ok(());
                }
                // Closing the editor without fixing the error aborts the edit.
                EditorContent::Refused(error) => {
                    return Err(save_rejected_text(error, &edited).into());
                }
                EditorContent::Merged => {}
            }
        }

        // Try to save.
        let mut written = Fields::new();
        let saved = match parse_toml_fields(&path, &edited) {
            Ok(edited_fields) => {
                written.clone_from(&edited_fields);
                written.retain(|field, value| last_read.fields.get(field) != Some(value));
                let saving = save_edit(&mut last_read, edited_fields, &wait, client);
                lag::with_replication_progress(saving, client, console).await
            }
            Err(error) => Err(EditSaveError { error, merged: None }),
        };
        let EditSaveError { error, merged } = match saved {
            Ok(Some(outcome)) => {
                let printed = print_write_outcome(&outcome, console);
                super::effect::warn_if_stored_only(&outcome.path, &written, client, console).await;
                super::effect::warn_if_not_in_effect(&[outcome.path], client, console).await;
                return printed;
            }
            Ok(None) => {
                console.print_info(format_args!("{path}: nothing to change"));
                return Ok(());
            }
            Err(unsaved) => unsaved,
        };

        // Reopen the editor, with the error at the top.
        let text = match &merged {
            Some(merged) => render_toml(&path, merged, section.as_ref()),
            // If the user has changed the document's `type`, render the document again to list the
            // fields of the new type.
            None => match parse_toml_fields(&path, &edited) {
                Ok(fields) if fields.get("type") != rendered_type.as_ref() => {
                    rendered_type = fields.get("type").cloned();
                    render_toml(&path, &fields, section.as_ref())
                }
                _ => Ok(edited.clone()),
            },
        };
        let text = text.map_err(|error| save_rejected_text(error, &edited))?;
        if !console.can_prompt() {
            return Err(save_rejected_text(error, &text).into());
        }
        editor_text = with_error_note(&error, &text);
        content =
            if merged.is_some() { EditorContent::Merged } else { EditorContent::Refused(error) };
    }
}

/// What the editor currently shows.
enum EditorContent {
    /// The document as it is stored.
    Stored,
    /// An edit that was rejected, with the error.
    Refused(ApiError),
    /// The edit merged with concurrent changes to the same fields. Saving it unchanged accepts the
    /// merge.
    Merged,
}

/// Why a document was not saved.
struct EditSaveError {
    error: ApiError,
    /// Set if concurrent changes touched the same fields as the edit. Holds the merged document, to
    /// be shown in the editor again.
    merged: Option<Fields>,
}

impl From<ApiError> for EditSaveError {
    fn from(error: ApiError) -> Self {
        Self { error, merged: None }
    }
}

/// Saves an edit by writing the fields that differ from the document as last read. Concurrent
/// changes are merged unless they touch the same field. Returns `None` if nothing differs.
async fn save_edit(
    last_read: &mut StampedDocument,
    mut edited_fields: Fields,
    wait: &WaitArgs,
    client: &Client,
) -> Result<Option<WriteOutcome>, EditSaveError> {
    let mut tries = 0;
    loop {
        tries += 1;
        let (set, unset) = diff_fields(&last_read.fields, &edited_fields);
        let WaitArgs { wait, timeout } = wait.clone();
        let path = last_read.path.clone();
        let if_match = Some(last_read.etag.clone());
        if set.is_empty() && unset.is_empty() {
            return Ok(None);
        }
        let request = SetFields {
            path,
            set,
            unset,
            if_match,
            wait,
            timeout: Some(timeout),
            ..SetFields::default()
        };
        match client.call(&request).await {
            Err(error) if error.code == ErrorCode::Changed && tries < TRIES_MAX => {}
            outcome => return Ok(Some(outcome?)),
        }
        let current = read_document_or_empty(&last_read.path, client).await?;
        let merged = merge_fields(&last_read.fields, &edited_fields, &current.fields);
        *last_read = current;
        if !merged.conflicts.is_empty() {
            let error = conflict_error(&merged.conflicts, &last_read.fields);
            return Err(EditSaveError { error, merged: Some(merged.fields) });
        }
        edited_fields = merged.fields;
    }
}

fn conflict_error(conflicts: &BTreeSet<String>, current: &Fields) -> ApiError {
    let states = conflicts.iter().map(|field| match current.get(field) {
        Some(value) => format!("{field} is now {value}"),
        None => format!("{field} is now unset"),
    });
    let fields = Vec::from_iter(states).join("; ");
    let message = format!("the same fields were changed concurrently: {fields}");
    ApiError::new(ErrorCode::Changed, message).hint("set the values that you want, and save")
}

fn print_write_outcome(outcome: &WriteOutcome, console: &mut Console) -> CliResult {
    if console.wants_json() {
        console.print_json(outcome)?;
    } else {
        console.print_info(describe_write(outcome));
    }
    check_replication_reached(&outcome.path, &outcome.wait)
}

async fn read_document_or_empty(path: &str, client: &Client) -> Result<StampedDocument, ApiError> {
    let get = GetDocument { path: path.to_owned(), ..GetDocument::default() };
    match client.call(&get).await {
        Err(error) if error.code == ErrorCode::NotFound => Ok(StampedDocument {
            path: path.to_owned(),
            stamp: String::new(),
            etag: NOTHING.to_owned(),
            fields: Fields::new(),
            meta: None,
            faults: Vec::new(),
            in_force: None,
            tried: Vec::new(),
            unopened: BTreeMap::new(),
        }),
        answer => answer,
    }
}

/// Opens `initial_text` in the user's editor and returns the edited text.
async fn run_editor(initial_text: &str) -> Result<String, CliError> {
    let file = write_temp_file(initial_text)?;
    let editor = ["VISUAL", "EDITOR"].into_iter().find_map(|name| env::var(name).ok());
    let editor = editor.filter(|editor| !editor.trim().is_empty()).unwrap_or("vi".to_owned());
    // Run the editor through the shell, because `VISUAL` or `EDITOR` can include options.
    let command = format!("{editor} \"$1\"");
    let ended = Command::new("sh").args(["-c", &command, "sh"]).arg(file.path()).status().await;
    let ended = ended.map_err(editor_error)?;
    let bytes = std::fs::read(file.path())?;
    let is_edited = bytes != initial_text.as_bytes();
    let text = match ended.success() {
        true => text::decode_text(&bytes).map_err(editor_error),
        false => Err(editor_error(format_args!("{editor} ended with {ended}"))
            .hint("set EDITOR to an editor, such as nano; nothing was changed")),
    };
    match text {
        Err(error) if is_edited => {
            let (_, saved_path) = file.keep().map_err(|error| error.error)?;
            Err(with_file_hint(error, &saved_path).into())
        }
        text => Ok(text?),
    }
}

fn editor_error(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(ErrorCode::Failed, format!("cannot run the editor: {error}"))
}

fn write_temp_file(text: &str) -> std::io::Result<tempfile::NamedTempFile> {
    let mut file = tempfile::Builder::new().prefix("peerage-").suffix(".toml").tempfile()?;
    file.write_all(text.as_bytes())?;
    Ok(file)
}

/// Saves the rejected text to a file and adds its path to the error's hint.
fn save_rejected_text(error: ApiError, text: &str) -> ApiError {
    match write_temp_file(text).and_then(|file| Ok(file.keep()?)) {
        Ok((_, saved_path)) => with_file_hint(error, &saved_path),
        Err(_) => error,
    }
}

/// Adds the path of the file with the rejected text to the error's hint.
fn with_file_hint(error: ApiError, saved_path: &Path) -> ApiError {
    let hint = error.hint.iter().map(|hint| format!("{hint}; ")).collect::<String>();
    let hint = format!("{hint}your edits are saved in {}", saved_path.display());
    ApiError::new(error.code, error.message).hint(hint)
}

/// Renders a document as TOML for editing. Fields that are not set follow as commented-out
/// examples.
fn render_toml(
    path: &str,
    fields: &Fields,
    section: Option<&SectionInfo>,
) -> Result<String, ApiError> {
    let mut page = format!(
        "# {path}\n# Change the fields, save, and close the editor. Lines that begin with # are ignored.\n\
         # To remove a field, delete its line.\n"
    );
    let of_type = fields.get("type").and_then(Value::as_str);
    let schema_fields = section.map(|section| field_infos(section, of_type)).unwrap_or_default();
    for (field, value) in fields {
        if let Some(info) = schema_fields.iter().find(|info| info.name == *field) {
            page += &format!("\n# {}\n", field_help(info));
        }
        page += &format!("{} = {}\n", toml_key(field), to_toml_value(path, field, value)?);
    }
    if let Some(section) = section.filter(|section| !section.types.is_empty() && of_type.is_none())
    {
        page += "\n# The document's type. The other fields depend on it: save, and open it again to \
             see them.\n";
        for kind in &section.types {
            page += &format!("#type = \"{}\"    # {}\n", kind.name, kind.about);
        }
    }
    for info in schema_fields.iter().filter(|info| !fields.contains_key(&info.name)) {
        let example =
            serde_json::from_str(&info.example).unwrap_or(Value::from(info.example.as_str()));
        let example = to_toml_value(path, &info.name, &example)?;
        page += &format!("\n# {}\n#{} = {example}\n", field_help(info), toml_key(&info.name));
    }
    Ok(page)
}

fn field_infos<'s>(section: &'s SectionInfo, of_type: Option<&str>) -> Vec<&'s FieldInfo> {
    let kinds = section.types.iter().filter(|kind| Some(kind.name.as_str()) == of_type);
    kinds.flat_map(|kind| &kind.fields).chain(&section.fields).collect()
}

fn field_help(info: &FieldInfo) -> String {
    let required = if info.required { " (required)" } else { "" };
    let default = info.default.iter().map(|default| format!("; default: {default}"));
    format!("{}{required}: {}{}", info.about, info.expected, default.collect::<String>())
}

/// Formats a field name as a TOML key.
fn toml_key(field: &str) -> String {
    let is_bare = field.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    if is_bare { field.to_owned() } else { format!("\"{field}\"") }
}

fn to_toml_value(path: &str, field: &str, value: &Value) -> Result<toml::Value, ApiError> {
    toml::Value::try_from(value).map_err(|_| {
        let message = format!("{field} of {path} has a value that TOML cannot represent");
        ApiError::new(ErrorCode::Refused, message).hint(
            "change this document with `peerage settings set`, or with `apply` and a JSON file",
        )
    })
}

/// Returns the fields to set and to unset to turn `before` into `after`.
fn diff_fields(before: &Fields, after: &Fields) -> (Fields, Vec<String>) {
    let set = after.iter().filter(|(field, value)| before.get(*field) != Some(value));
    let unset = before.keys().filter(|field| !after.contains_key(*field));
    (set.map(|(field, value)| (field.clone(), value.clone())).collect(), unset.cloned().collect())
}

/// The result of a three-way merge.
struct ThreeWayMerge {
    fields: Fields,
    /// The fields that the user and a concurrent writer set to different values. The merge keeps
    /// the user's value for them.
    conflicts: BTreeSet<String>,
}

fn merge_fields(before: &Fields, mine: &Fields, theirs: &Fields) -> ThreeWayMerge {
    let names: BTreeSet<&String> = before.keys().chain(mine.keys()).chain(theirs.keys()).collect();
    let mut merged = ThreeWayMerge { fields: BTreeMap::new(), conflicts: BTreeSet::new() };
    for name in names {
        let was = before.get(name);
        let mine = mine.get(name);
        let theirs = theirs.get(name);
        if mine != was && theirs != was && mine != theirs {
            merged.conflicts.insert(name.clone());
        }
        let value = if mine == was { theirs } else { mine };
        merged.fields.extend(value.map(|value| (name.clone(), value.clone())));
    }
    merged
}

/// Returns `text` with the error as comment lines at the top.
fn with_error_note(error: &ApiError, text: &str) -> String {
    let hint = error.hint.iter().flat_map(|hint| hint.lines());
    let note = error.message.lines().chain(hint).map(|line| format!("{NOTE}{line}\n"));
    format!("{}{}", note.collect::<String>(), strip_error_notes(text))
}

fn strip_error_notes(text: &str) -> String {
    let lines = text.lines().skip_while(|line| line.starts_with(NOTE.trim_end()));
    lines.map(|line| format!("{line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn fields_from_json(document: Value) -> Fields {
        serde_json::from_value(document).unwrap()
    }

    #[test]
    fn rendered_toml_round_trips_and_lists_unset_fields() {
        let before = fields_from_json(
            json!({"type": "nfs", "server": "10.0.0.9", "x y".replace(' ', "+"): {"a": [1, 2.5]},
                               "note": "two\nlines \"quoted\""}),
        );
        let section = SectionInfo::at("storage/nas1").unwrap();
        let page = render_toml("storage/nas1", &before, Some(&section)).unwrap();
        assert_eq!(parse_toml_fields("storage/nas1", &page).unwrap(), before, "{page}");
        assert!(
            page.contains("\n#export = \"/srv/data\"\n") && page.contains("(required)"),
            "{page}"
        );
        let chosen = page.replace("#export = \"/srv/data\"", "export = \"/srv/vm\"");
        let (set, unset) =
            diff_fields(&before, &parse_toml_fields("storage/nas1", &chosen).unwrap());
        assert_eq!((set, unset), (fields_from_json(json!({"export": "/srv/vm"})), vec![]));
        let empty = super::render_toml("storage/nas2", &Fields::new(), Some(&section)).unwrap();
        assert!(parse_toml_fields("storage/nas1", &empty).unwrap().is_empty());
        let chosen =
            parse_toml_fields("storage/nas1", &empty.replace("#type = \"nfs\"", "type = \"nfs\""))
                .unwrap();
        assert_eq!(chosen, fields_from_json(json!({"type": "nfs"})));
    }

    #[test]
    fn merge_combines_changes_and_reports_conflicts() {
        let before = fields_from_json(json!({"a": 1, "b": 1, "c": 1, "d": 1}));
        let mine = fields_from_json(json!({"a": 2, "b": 2, "d": 1, "e": 5}));
        let theirs = fields_from_json(json!({"a": 1, "b": 3, "c": 1, "d": 4}));
        let ThreeWayMerge { fields, conflicts } = merge_fields(&before, &mine, &theirs);
        assert_eq!(fields, fields_from_json(json!({"a": 2, "b": 2, "d": 4, "e": 5})));
        assert_eq!(conflicts, ["b".to_owned()].into());
    }

    #[test]
    fn error_note_is_replaced_on_the_next_attempt() {
        let error = ApiError::new(ErrorCode::BadRequest, "wrong\nhere").hint("do this");
        let first = with_error_note(&error, "a = 1\n");
        assert_eq!(first, "#! wrong\n#! here\n#! do this\na = 1\n");
        assert_eq!(
            with_error_note(&ApiError::new(ErrorCode::Failed, "x"), &first),
            "#! x\na = 1\n"
        );
        let script = "a = '''\n#!/bin/sh\n'''\n";
        assert_eq!(strip_error_notes(script), script);
    }
}
