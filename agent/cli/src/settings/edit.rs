//! `settings edit`: edits a document as TOML in the user's editor, with help for each field.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::io::Write as _;
use std::path::Path;

use clap::Args;
use peerage_api::formats::from_toml;
use peerage_api::schema::{FieldInfo, ListSections, SectionInfo};
use peerage_api::settings::{Fields, GetDocument, SetFields, StampedDocument, WriteOutcome};
use peerage_api::{ApiError, ErrorCode, text};
use serde_json::Value;
use tokio::process::Command;

use super::super::completion::paths;
use super::write::told;
use super::{Client, Console, Outcome, Stop, WaitArgs, lag, reached};

/// The prefix of the lines that show the error of the last attempt.
const NOTE: &str = "#! ";

/// Maximum number of write attempts while others write the same document.
const TRIES_MAX: usize = 16;

/// The `if_match` value that requires the document not to exist.
const NOTHING: &str = "nothing";

/// Edit a document in your editor.
#[derive(Debug, Args)]
pub struct EditArgs {
    /// The document, such as storage/nas1; it is created if it does not exist
    #[arg(add = paths())]
    path: String,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn edit(args: EditArgs, client: &Client, console: &mut Console) -> Outcome {
    let EditArgs { path, wait } = args;
    let mut seen = read(&path, client).await?;
    let section = client.call(&ListSections { section: path.clone() }).await;
    let section = section.ok().and_then(|mut found| found.pop());
    let mut shown = page(&path, &seen.fields, section.as_ref())?;
    let mut last = Last::Seen;
    let mut offered = seen.fields.get("type").cloned();
    loop {
        let edited = edited(&shown).await?;
        if edited == shown {
            match last {
                Last::Seen => {
                    console.say(format_args!("{path}: nothing was changed"));
                    return Ok(());
                }
                // Closing the editor without fixing the error aborts the edit.
                Last::Refused(error) => return Err(kept(error, &edited).into()),
                Last::Merged => {}
            }
        }
        let saved = match fields(&edited) {
            Ok(wanted) => {
                lag::attend(save(&mut seen, wanted, &wait, client), client, console).await
            }
            Err(error) => Err(Unsaved { error, merged: None }),
        };
        let Unsaved { error, merged } = match saved {
            Ok(Some(outcome)) => return tell(&outcome, console),
            Ok(None) => {
                console.say(format_args!("{path}: nothing to change"));
                return Ok(());
            }
            Err(unsaved) => unsaved,
        };
        let text = match &merged {
            Some(merged) => page(&path, merged, section.as_ref()),
            // Once the type is chosen, its fields can be shown.
            None => match fields(&edited) {
                Ok(fields) if fields.get("type") != offered.as_ref() => {
                    offered = fields.get("type").cloned();
                    page(&path, &fields, section.as_ref())
                }
                _ => Ok(edited.clone()),
            },
        };
        let text = text.map_err(|error| kept(error, &edited))?;
        if !console.can_ask() {
            return Err(kept(error, &text).into());
        }
        shown = noted(&error, &text);
        last = if merged.is_some() { Last::Merged } else { Last::Refused(error) };
    }
}

/// What the editor currently shows.
enum Last {
    /// The stored document.
    Seen,
    /// A rejected edit, with the error.
    Refused(ApiError),
    /// A merge with conflicting fields. Saving it unchanged confirms it.
    Merged,
}

/// Why a document was not saved.
struct Unsaved {
    error: ApiError,
    /// The document merged with concurrent changes, if those touched the same fields.
    merged: Option<Fields>,
}

/// Writes the difference from the document as last read. Concurrent changes are merged unless they
/// touch the same field. Returns `None` if nothing differs.
async fn save(
    seen: &mut StampedDocument,
    mut wanted: Fields,
    wait: &WaitArgs,
    client: &Client,
) -> Result<Option<WriteOutcome>, Unsaved> {
    let failed = |error| Unsaved { error, merged: None };
    let mut tries = 0;
    loop {
        tries += 1;
        let (set, unset) = difference(&seen.fields, &wanted);
        let WaitArgs { wait, timeout } = wait.clone();
        let (path, if_match) = (seen.path.clone(), Some(seen.etag.clone()));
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
            outcome => return outcome.map(Some).map_err(failed),
        }
        let now = read(&seen.path, client).await.map_err(failed)?;
        let merged = merged(&seen.fields, &wanted, &now.fields);
        *seen = now;
        if !merged.both.is_empty() {
            return Err(Unsaved {
                error: overtaken(&merged.both, &seen.fields),
                merged: Some(merged.fields),
            });
        }
        wanted = merged.fields;
    }
}

fn overtaken(both: &BTreeSet<String>, now: &Fields) -> ApiError {
    let is = |field: &String| match now.get(field) {
        Some(value) => format!("{field} is now {value}"),
        None => format!("{field} is now unset"),
    };
    let fields = both.iter().map(is).collect::<Vec<_>>().join("; ");
    let message = format!("the same fields were changed concurrently: {fields}");
    ApiError::new(ErrorCode::Changed, message).hint("set the values that you want, and save")
}

fn tell(outcome: &WriteOutcome, console: &mut Console) -> Outcome {
    if console.wants_json() {
        console.json(outcome)?;
    } else {
        console.say(told(outcome));
    }
    reached(&outcome.path, &outcome.wait)
}

async fn read(path: &str, client: &Client) -> Result<StampedDocument, ApiError> {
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

/// Opens `shown` in the editor and returns the edited text.
async fn edited(shown: &str) -> Result<String, Stop> {
    let failed = |error: &dyn std::fmt::Display| {
        ApiError::new(ErrorCode::Failed, format!("cannot run the editor: {error}"))
    };
    let mut file = tempfile::Builder::new().prefix("peerage-").suffix(".toml").tempfile()?;
    file.write_all(shown.as_bytes())?;
    let editor = ["VISUAL", "EDITOR"].into_iter().find_map(|name| env::var(name).ok());
    let editor = editor.filter(|editor| !editor.trim().is_empty()).unwrap_or("vi".to_owned());
    // The variable may also contain options.
    let command = format!("{editor} \"$1\"");
    let ended = Command::new("sh").args(["-c", &command, "sh"]).arg(file.path()).status().await;
    let ended = ended.map_err(|error| failed(&error))?;
    let bytes = std::fs::read(file.path())?;
    let is_new = bytes != shown.as_bytes();
    let text = match ended.success() {
        true => text::decoded(bytes).map_err(|error| failed(&error)),
        false => Err(failed(&format_args!("{editor} ended with {ended}"))
            .hint("EDITOR names the editor, such as nano; nothing was changed")),
    };
    match text {
        Err(error) if is_new => {
            let (_, place) = file.keep().map_err(|error| error.error)?;
            Err(in_file(error, &place).into())
        }
        text => Ok(text?),
    }
}

/// Saves the rejected text to a file and adds its path to the error's hint.
fn kept(error: ApiError, text: &str) -> ApiError {
    let keep = || -> std::io::Result<std::path::PathBuf> {
        let mut file = tempfile::Builder::new().prefix("peerage-").suffix(".toml").tempfile()?;
        file.write_all(text.as_bytes())?;
        Ok(file.keep()?.1)
    };
    match keep() {
        Ok(place) => in_file(error, &place),
        Err(_) => error,
    }
}

/// Adds the path of the file with the rejected text to the error's hint.
fn in_file(error: ApiError, place: &Path) -> ApiError {
    let hint = error.hint.iter().map(|hint| format!("{hint}; ")).collect::<String>();
    let hint = format!("{hint}what you wrote is in {}", place.display());
    ApiError::new(error.code, error.message).hint(hint)
}

/// Renders a document for editing: its fields, then the unset ones as comments.
fn page(path: &str, fields: &Fields, section: Option<&SectionInfo>) -> Result<String, ApiError> {
    let mut page = format!(
        "# {path}\n# Change the fields, save, and close the editor. Lines that begin with # are ignored.\n\
         # To remove a field, delete its line.\n"
    );
    let of_type = fields.get("type").and_then(Value::as_str);
    let known = section.map(|section| infos(section, of_type)).unwrap_or_default();
    for (field, value) in fields {
        if let Some(info) = known.iter().find(|info| info.name == *field) {
            page += &format!("\n# {}\n", about(info));
        }
        page += &format!("{} = {}\n", key(field), toml_of(path, field, value)?);
    }
    if let Some(section) = section.filter(|section| !section.types.is_empty() && of_type.is_none())
    {
        page +=
            "\n# The document's type. The other fields depend on it: save, and open it again to \
             see them.\n";
        for one in &section.types {
            page += &format!("#type = \"{}\"    # {}\n", one.name, one.about);
        }
    }
    for info in known.iter().filter(|info| !fields.contains_key(&info.name)) {
        let example =
            serde_json::from_str(&info.example).unwrap_or(Value::from(info.example.as_str()));
        let example = toml_of(path, &info.name, &example)?;
        page += &format!("\n# {}\n#{} = {example}\n", about(info), key(&info.name));
    }
    Ok(page)
}

fn infos<'s>(section: &'s SectionInfo, of_type: Option<&str>) -> Vec<&'s FieldInfo> {
    let own = section.types.iter().filter(|one| Some(one.name.as_str()) == of_type);
    own.flat_map(|one| &one.fields).chain(&section.fields).collect()
}

fn about(info: &FieldInfo) -> String {
    let required = if info.required { " (required)" } else { "" };
    let default = info.default.iter().map(|default| format!("; default: {default}"));
    format!("{}{required}: {}{}", info.about, info.expected, default.collect::<String>())
}

/// Formats a field name as a TOML key.
fn key(field: &str) -> String {
    let is_bare = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if field.chars().all(is_bare) { field.to_owned() } else { format!("\"{field}\"") }
}

fn toml_of(path: &str, field: &str, value: &Value) -> Result<toml::Value, ApiError> {
    toml::Value::try_from(value).map_err(|_| {
        let message = format!("{field} of {path} has a value that TOML cannot represent");
        ApiError::new(ErrorCode::Refused, message).hint(
            "change this document with `peerage settings set`, or with `apply` and a JSON file",
        )
    })
}

fn fields(edited: &str) -> Result<Fields, ApiError> {
    let table: Result<toml::Table, _> = toml::from_str(edited);
    let wrong = |error: toml::de::Error| ApiError::new(ErrorCode::BadRequest, error.to_string());
    let table = table.map_err(wrong)?;
    Ok(table.into_iter().map(|(field, value)| (field, from_toml(value))).collect())
}

/// Returns the fields to set and to unset to turn `before` into `after`.
fn difference(before: &Fields, after: &Fields) -> (Fields, Vec<String>) {
    let set = after.iter().filter(|(field, value)| before.get(*field) != Some(value));
    let unset = before.keys().filter(|field| !after.contains_key(*field));
    (set.map(|(field, value)| (field.clone(), value.clone())).collect(), unset.cloned().collect())
}

/// The result of a three-way merge.
struct Merged {
    fields: Fields,
    /// The fields that both sides changed differently. They have the local user's value.
    both: BTreeSet<String>,
}

fn merged(before: &Fields, mine: &Fields, theirs: &Fields) -> Merged {
    let names: BTreeSet<&String> = before.keys().chain(mine.keys()).chain(theirs.keys()).collect();
    let mut merged = Merged { fields: BTreeMap::new(), both: BTreeSet::new() };
    for name in names {
        let (was, mine, theirs) = (before.get(name), mine.get(name), theirs.get(name));
        if mine != was && theirs != was && mine != theirs {
            merged.both.insert(name.clone());
        }
        let value = if mine == was { theirs } else { mine };
        merged.fields.extend(value.map(|value| (name.clone(), value.clone())));
    }
    merged
}

/// Returns `text` with the error as comment lines at the top.
fn noted(error: &ApiError, text: &str) -> String {
    let hint = error.hint.iter().flat_map(|hint| hint.lines());
    let note = error.message.lines().chain(hint).map(|line| format!("{NOTE}{line}\n"));
    format!("{}{}", note.collect::<String>(), without_notes(text))
}

fn without_notes(text: &str) -> String {
    let lines = text.lines().skip_while(|line| line.starts_with(NOTE.trim_end()));
    lines.map(|line| format!("{line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn of(document: Value) -> Fields {
        serde_json::from_value(document).unwrap()
    }

    #[test]
    fn a_page_says_the_document_and_names_what_it_could_have() {
        let before = of(
            json!({"type": "nfs", "server": "10.0.0.9", "x y".replace(' ', "+"): {"a": [1, 2.5]},
                               "note": "two\nlines \"quoted\""}),
        );
        let section = SectionInfo::at("storage/nas1").unwrap();
        let page = page("storage/nas1", &before, Some(&section)).unwrap();
        assert_eq!(fields(&page).unwrap(), before, "{page}");
        assert!(
            page.contains("\n#export = \"/srv/data\"\n") && page.contains("(required)"),
            "{page}"
        );
        let chosen = page.replace("#export = \"/srv/data\"", "export = \"/srv/vm\"");
        let (set, unset) = difference(&before, &fields(&chosen).unwrap());
        assert_eq!((set, unset), (of(json!({"export": "/srv/vm"})), vec![]));
        let empty = super::page("storage/nas2", &Fields::new(), Some(&section)).unwrap();
        assert!(fields(&empty).unwrap().is_empty());
        let chosen = fields(&empty.replace("#type = \"nfs\"", "type = \"nfs\"")).unwrap();
        assert_eq!(chosen, of(json!({"type": "nfs"})));
    }

    #[test]
    fn what_two_people_changed_comes_together_and_what_both_changed_is_named() {
        let before = of(json!({"a": 1, "b": 1, "c": 1, "d": 1}));
        let mine = of(json!({"a": 2, "b": 2, "d": 1, "e": 5}));
        let theirs = of(json!({"a": 1, "b": 3, "c": 1, "d": 4}));
        let Merged { fields, both } = merged(&before, &mine, &theirs);
        assert_eq!(fields, of(json!({"a": 2, "b": 2, "d": 4, "e": 5})));
        assert_eq!(both, ["b".to_owned()].into());
    }

    #[test]
    fn a_note_goes_with_the_next_attempt() {
        let error = ApiError::new(ErrorCode::BadRequest, "wrong\nhere").hint("do this");
        let first = noted(&error, "a = 1\n");
        assert_eq!(first, "#! wrong\n#! here\n#! do this\na = 1\n");
        assert_eq!(noted(&ApiError::new(ErrorCode::Failed, "x"), &first), "#! x\na = 1\n");
        let script = "a = '''\n#!/bin/sh\n'''\n";
        assert_eq!(without_notes(script), script);
    }
}
