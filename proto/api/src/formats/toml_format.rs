//! Reads TOML 1.1, and writes TOML.

use serde_json::{Number, Value};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::node::Node;
use crate::settings::Document;
use crate::values;

/// The text of a file without documents. It is not valid TOML, which has no way to say this.
pub(super) const NO_DOCUMENTS: &str = "[]";

/// Maximum number of tokens in a file. The parser needs about 100 bytes of memory for each.
const TOKENS_MAX: usize = 5_000_000;

/// Parses a TOML file.
pub(super) fn read(text: &str) -> Result<Node, String> {
    if text.trim() == NO_DOCUMENTS {
        return Ok(Node::List(Vec::new()));
    }
    if text.len() > TOKENS_MAX && toml_parser::Source::new(text).lex().nth(TOKENS_MAX).is_some() {
        return Err(format!(
            "it is too large: a TOML file may have {TOKENS_MAX} tokens; split it into a directory \
             of files, or use JSON"
        ));
    }
    let table = DeTable::parse(text).map_err(|error| {
        // The error's own message quotes the whole line, which may be huge or hold a secret.
        let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or(text);
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        format!("line {line}, column {column}: {}", error.message())
    })?;
    Ok(table_to_node(table.into_inner(), text))
}

fn table_to_node(table: DeTable<'_>, source: &str) -> Node {
    let entries = table.into_iter();
    Node::Map(
        entries.map(|(key, value)| (key.into_inner().into(), to_node(value, source))).collect(),
    )
}

fn to_node(value: Spanned<DeValue<'_>>, source: &str) -> Node {
    let written = source.get(value.span()).unwrap_or_default();
    match value.into_inner() {
        DeValue::String(text) => Node::Value(Value::String(text.into())),
        DeValue::Boolean(flag) => Node::Value(flag.into()),
        DeValue::Datetime(_) => Node::Value(written.into()),
        DeValue::Integer(integer) => {
            let number = i128::from_str_radix(integer.as_str(), integer.radix()).ok();
            Node::literal(written, number.and_then(Number::from_i128).map(Value::Number))
        }
        // JSON has no such numbers.
        DeValue::Float(_) if written.ends_with("inf") || written.ends_with("nan") => {
            Node::Value(written.into())
        }
        DeValue::Float(float) => {
            let digits = float.as_str().trim_start_matches('+');
            Node::literal(written, values::parse_json_strict(digits).ok())
        }
        DeValue::Array(items) => {
            Node::List(items.into_iter().map(|item| to_node(item, source)).collect())
        }
        DeValue::Table(table) => table_to_node(table, source),
    }
}

/// Formats each document as a table.
pub(super) fn write(documents: &[Document]) -> Result<String, String> {
    let key =
        |name: &str| match name.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c)) {
            true => name.to_owned(),
            false => toml::Value::from(name).to_string(),
        };
    let mut tables = Vec::new();
    for Document { path, fields, .. } in documents {
        let mut table = format!("[{}]\n", key(path));
        for (field, value) in fields {
            let value = toml::Value::try_from(value).ok().filter(|_| !contains_null(value));
            let value = value.ok_or_else(|| {
                format!("{path}: {field} contains null or an integer too large for TOML")
            })?;
            table += &format!("{} = {value}\n", key(field));
        }
        tables.push(table);
    }
    Ok(tables.join("\n"))
}

fn contains_null(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(contains_null),
        Value::Object(map) => map.values().any(contains_null),
        other => other.is_null(),
    }
}
