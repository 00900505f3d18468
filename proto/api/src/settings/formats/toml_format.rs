//! Reads TOML 1.1, and writes TOML.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::{Number, Value};
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_parser::lexer::TokenKind;

use super::FormatError;
use super::node::Node;
use crate::settings::Document;
use crate::values;

/// The text of a file without documents. It is not valid TOML, which has no way to say this.
pub(super) const NO_DOCUMENTS: &str = "[]";

/// Maximum number of tokens that are parsed at once. The parser needs about 100 bytes of memory for each.
const TOKENS_MAX: usize = 5_000_000;

/// Parses a TOML file.
pub(super) fn read(text: &str) -> Result<Node, FormatError> {
    read_in_chunks(text, TOKENS_MAX)
}

/// Parses a TOML file, at most `tokens_max` tokens at a time.
pub(super) fn read_in_chunks(text: &str, tokens_max: usize) -> Result<Node, FormatError> {
    if text.trim() == NO_DOCUMENTS {
        return Ok(Node::List(Vec::new()));
    }

    let mut entries = BTreeMap::new();
    let chunks =
        split_at_tables(text, tokens_max).ok_or(FormatError::TomlTooLarge { tokens_max })?;
    for chunk in chunks {
        let source = &text[chunk.clone()];
        let table =
            DeTable::parse(source).map_err(|error| syntax_error(&error, text, chunk.start))?;
        for (key, value) in table.into_inner() {
            // A key that is in two chunks belongs to a table that was split between them.
            if entries.insert(key.into_inner().into_owned(), to_node(value, source)).is_some() {
                return Err(FormatError::TomlTooLarge { tokens_max });
            }
        }
    }
    Ok(Node::Map(entries))
}

/// Locates the error of the chunk at `offset` in `text`. The parser's own message quotes the whole
/// line, which may be huge or hold a secret.
fn syntax_error(error: &toml::de::Error, text: &str, offset: usize) -> FormatError {
    let position = offset + error.span().map_or(0, |span| span.start);
    let before = text.get(..position).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    FormatError::TomlSyntax { line, column, message: error.message().to_owned() }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct TokenPosition {
    index: usize,
    byte: usize,
}

/// Splits a file before table headers, into byte ranges of at most `tokens_max` tokens. Returns
/// `None` if one table has more.
fn split_at_tables(text: &str, tokens_max: usize) -> Option<Vec<Range<usize>>> {
    let mut chunks = Vec::new();
    let mut chunk_start = TokenPosition::default();
    let mut table_start = TokenPosition::default();
    let mut depth = 0_usize;
    let mut is_line_start = true;
    for (index, token) in toml_parser::Source::new(text).lex().enumerate() {
        match token.kind() {
            TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket => {
                if depth == 0 && is_line_start {
                    table_start = TokenPosition { index, byte: token.span().start() };
                }
                depth += 1;
            }
            TokenKind::RightSquareBracket | TokenKind::RightCurlyBracket => {
                depth = depth.saturating_sub(1);
            }
            _ => {}
        }
        is_line_start = match token.kind() {
            TokenKind::Newline => true,
            TokenKind::Whitespace => is_line_start,
            _ => false,
        };
        if index - chunk_start.index >= tokens_max {
            if table_start == chunk_start {
                return None;
            }
            chunks.push(chunk_start.byte..table_start.byte);
            chunk_start = table_start;
        }
    }
    chunks.push(chunk_start.byte..text.len());
    Some(chunks)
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
        DeValue::Table(table) => {
            let entries = table
                .into_iter()
                .map(|(key, value)| (key.into_inner().into(), to_node(value, source)));
            Node::Map(entries.collect())
        }
    }
}

/// Formats each document as a table.
pub(super) fn write(documents: &[Document]) -> Result<String, FormatError> {
    let mut tables = Vec::new();
    for Document { path, fields, .. } in documents {
        let mut table = format!("[{}]\n", format_key(path));
        for (field, value) in fields {
            let value = format_value(value).ok_or_else(|| FormatError::NotTomlValue {
                path: path.clone(),
                field: field.clone(),
            })?;
            table += &format!("{} = {value}\n", format_key(field));
        }
        tables.push(table);
    }
    Ok(tables.join("\n"))
}

fn format_key(name: &str) -> String {
    let is_bare = name.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c));
    match is_bare && !name.is_empty() {
        true => name.to_owned(),
        // A key cannot be a multi-line string. JSON's escapes are valid, but leave out DEL.
        false => Value::from(name).to_string().replace('\x7f', "\\u007F"),
    }
}

fn format_value(value: &Value) -> Option<String> {
    Some(match value {
        // The TOML crate can round the last digit differently, which an import would refuse.
        Value::Number(number) if number.is_f64() => number.to_string(),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(format_value).collect::<Option<Vec<_>>>()?.join(", "))
        }
        Value::Object(map) if !map.is_empty() => {
            let pairs = map.iter().map(|(key, value)| {
                Some(format!("{} = {}", format_key(key), format_value(value)?))
            });
            format!("{{ {} }}", pairs.collect::<Option<Vec<_>>>()?.join(", "))
        }
        other => toml::Value::try_from(other).ok()?.to_string(),
    })
}
