//! Parsers for the formats that Proxmox VE's files share: sections, lists and property strings.

use data_encoding::BASE64;
use peerage_api::settings::Fields;
use serde_json::Value;

use crate::import::documents::Draft;
use crate::import::report::Report;

/// A header `TYPE: ID` with the indented `KEY VALUE` lines below it.
#[derive(Default)]
pub(super) struct Section {
    pub(super) kind: String,
    pub(super) id: String,
    /// The keys and values, in order. Only the keys of arrays repeat.
    pub(super) entries: Vec<(String, String)>,
}

impl Section {
    /// Returns all values of a key.
    pub(super) fn values(&self, key: &str) -> Vec<&str> {
        self.entries
            .iter()
            .filter(|(name, _)| name == key)
            .map(|(_, value)| value.as_str())
            .collect()
    }

    /// Returns the last value of a key.
    pub(super) fn last(&self, key: &str) -> Option<&str> {
        self.values(key).pop()
    }

    /// Returns the items in all values of a key that holds a list.
    pub(super) fn list(&self, key: &str) -> Vec<&str> {
        self.values(key).into_iter().flat_map(split_list).collect()
    }

    /// Returns a draft below `prefix` with the same fields. The agent converts their types.
    pub(super) fn to_draft(&self, prefix: &str) -> Draft {
        let fields = self.entries.iter().map(|(key, value)| (key.clone(), Value::from(&**value)));
        let mut draft = Draft::new(format!("{prefix}/{}", self.id), Fields::from_iter(fields));
        draft.set("type", &*self.kind);
        for key in ["nodes", "content", "peers"] {
            let items = self.list(key);
            match items.is_empty() {
                true => drop(draft.take(key)),
                false => draft.set(key, items),
            }
        }
        draft
    }
}

/// Parses a section file. A malformed line is reported by its number, as it may hold a secret.
pub(super) fn parse_sections(file: &str, text: &str, report: &mut Report) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    // Whether indented lines still belong to the last section.
    let mut is_open = false;
    for (number, line) in (1..).zip(text.lines()) {
        let content = line.trim();
        let mut skip = |reason| report.skip(&format!("{file}:{number}"), reason);
        if content.starts_with('#') {
            continue;
        }
        if content.is_empty() {
            is_open = false;
        } else if line.starts_with(char::is_whitespace) {
            // A key without a value is a flag that is set.
            let (key, value) = content.split_once(char::is_whitespace).unwrap_or((content, "1"));
            match sections.last_mut().filter(|_| is_open) {
                Some(section) if is_key(key) => {
                    section.entries.push((key.to_owned(), value.trim().to_owned()));
                }
                Some(_) => skip("expected KEY VALUE"),
                None => skip("the line belongs to no section"),
            }
        } else {
            is_open = false;
            match parse_header(content) {
                None => skip("expected TYPE: ID"),
                Some(section) if sections.iter().any(|other| other.id == section.id) => {
                    skip("an earlier section has the same ID");
                }
                Some(section) => {
                    sections.push(section);
                    is_open = true;
                }
            }
        }
    }
    sections
}

fn parse_header(line: &str) -> Option<Section> {
    let (kind, id) = line.split_once(':')?;
    let kind = kind.to_ascii_lowercase();
    // An older status.cfg has sections without an ID, which are named after their type.
    let id = if id.trim().is_empty() { kind.clone() } else { id.trim().to_owned() };
    // The ID becomes part of the names of secret files, so it must not contain a slash.
    let is_id = id.chars().all(|c| c.is_alphanumeric() || "._-:".contains(c));
    (is_key(&kind) && is_id).then(|| Section { kind, id, entries: Vec::new() })
}

pub(super) fn is_key(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_lowercase())
        && text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c))
}

/// Splits a list at commas, semicolons and spaces.
pub(super) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ';', ' ', '\t']).filter(|item| !item.is_empty())
}

/// Splits a property string, `k=v,k=v`. A value without a key belongs to `default_key`.
pub(super) fn split_properties<'a>(
    text: &'a str,
    default_key: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let properties = text.split(',').map(str::trim).filter(|property| !property.is_empty());
    properties.map(move |property| property.split_once('=').unwrap_or((default_key, property)))
}

pub(super) fn decode_base64(text: &str) -> Option<String> {
    String::from_utf8(BASE64.decode(text.as_bytes()).ok()?).ok()
}
