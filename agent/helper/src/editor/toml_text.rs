//! Line-based edits of a TOML file that leave its comments and layout unchanged.
//!
//! The edits do not cover every way of spelling a table, such as one inside an inline table. The
//! caller parses the result and checks that it has the intended meaning.

use peerage_types::text::strip_bom;
use toml::{Table, Value};

/// A table header, a key with its value, a comment or a blank line.
struct Statement<'t> {
    /// The statement's whole lines.
    text: &'t str,
    /// The full key that it defines. Empty for a comment or a blank line.
    key: Vec<String>,
    is_header: bool,
}

/// Splits a valid TOML document into statements. A statement ends at the first line break at which
/// it parses, so the parser decides what is inside a multi-line string or array.
fn split_statements(text: &str) -> Vec<Statement<'_>> {
    let mut statements = Vec::new();
    let mut header = Vec::new();
    let mut start = 0;
    let mut end = 0;
    for line in text.split_inclusive('\n') {
        end += line.len();
        let text = &text[start..end];
        let Ok(parsed) = text.parse::<Table>() else { continue };
        start = end;
        let is_header = strip_bom(text).trim_start().starts_with('[');
        let mut key = dotted_key(&parsed);
        if is_header {
            header.clone_from(&key);
        } else if !key.is_empty() {
            key = [header.clone(), key].concat();
        }
        statements.push(Statement { text, key, is_header });
    }
    statements
}

/// Returns the keys that lead through nested tables with one entry each.
fn dotted_key(table: &Table) -> Vec<String> {
    let mut entries = table.iter();
    let (Some((key, value)), None) = (entries.next(), entries.next()) else {
        return Vec::new();
    };
    let inner = value.as_table().map(dotted_key).unwrap_or_default();
    [vec![key.clone()], inner].concat()
}

fn is_within(key: &[String], table: &[&str]) -> bool {
    key.get(..table.len()).is_some_and(|start| start == table)
}

/// Puts `marker`, which starts a comment, before each line that defines a part of `table`. Lines
/// that already have the marker become ordinary comments.
pub(super) fn comment_out(text: &str, table: &[&str], marker: &str) -> String {
    let mut edited = String::new();
    for Statement { text, key, .. } in split_statements(text) {
        if is_within(&key, table) {
            edited.extend(text.split_inclusive('\n').flat_map(|line| [marker, line]));
        } else if let Some(rest) = text.strip_prefix(marker) {
            edited.extend(["# ", rest]);
        } else {
            edited += text;
        }
    }
    edited
}

/// Removes the lines that define a part of `table`, and keeps all comments.
pub(super) fn remove_table(text: &str, table: &[&str]) -> String {
    let mut statements = split_statements(text);

    // `add_entries` puts a blank line before a new table.
    if let Some(first) = statements.iter().position(|statement| is_within(&statement.key, table))
        && first > 0
        && statements[first - 1].text.trim().is_empty()
    {
        statements.remove(first - 1);
    }
    statements.retain(|statement| !is_within(&statement.key, table));
    statements.iter().map(|statement| statement.text).collect()
}

/// Reverses [`comment_out`].
pub(super) fn uncomment(text: &str, marker: &str) -> String {
    let statements = split_statements(text).into_iter();
    statements.map(|Statement { text, .. }| text.strip_prefix(marker).unwrap_or(text)).collect()
}

/// Adds entries to `table`, after its last key. A table without a header is appended to the file.
pub(super) fn add_entries(text: &str, table: &[&str], entries: &[(&str, Value)]) -> String {
    let statements = split_statements(text);
    let header =
        statements.iter().position(|statement| statement.is_header && statement.key == table);
    let mut insert_at = statements.len();
    if let Some(header) = header {
        let body = statements[header + 1..].iter().take_while(|statement| !statement.is_header);
        let last_key = Vec::from_iter(body).iter().rposition(|statement| !statement.key.is_empty());
        insert_at = header + 1 + last_key.map_or(0, |index| index + 1);
    }

    let mut edited: String =
        statements[..insert_at].iter().map(|statement| statement.text).collect();
    if !edited.is_empty() && !edited.ends_with('\n') {
        edited.push('\n');
    }
    if header.is_none() {
        let gap = if edited.is_empty() { "" } else { "\n" };
        edited += &format!("{gap}[{}]\n", table.join("."));
    }
    edited.extend(entries.iter().map(|(key, value)| format!("{key} = {value}\n")));
    edited.extend(statements[insert_at..].iter().map(|statement| statement.text));
    edited
}

/// Sets one key of `table`. An existing entry is replaced where it stands, with the comments in it.
pub(super) fn set_entry(text: &str, table: &[&str], key: &str, value: &Value) -> String {
    let full_key = [table, &[key]].concat();
    let statements = split_statements(text);
    if !statements.iter().any(|statement| statement.key == full_key) {
        return add_entries(text, table, &[(key, value.clone())]);
    }
    let mut edited = String::new();
    for statement in statements {
        if statement.key == full_key {
            edited += &format!("{key} = {value}\n");
        } else {
            edited += statement.text;
        }
    }
    edited
}
