//! Writes documents as YAML that parsers of YAML 1.1 and 1.2 read alike.

use serde_json::Value;

use crate::settings::Document;

/// Words that YAML 1.1 reads as a boolean or null.
const RESERVED: [&str; 9] = ["false", "n", "no", "null", "off", "on", "true", "y", "yes"];

/// Formats the documents as a map from paths to fields.
pub(super) fn write(documents: &[Document]) -> String {
    if documents.is_empty() {
        return "[]\n".to_owned();
    }
    let mut yaml = String::new();
    for Document { path, fields, .. } in documents {
        yaml +=
            &format!("{}:{}\n", format_string(path), if fields.is_empty() { " {}" } else { "" });
        for (field, value) in fields {
            let text =
                value.as_str().and_then(block_scalar).unwrap_or_else(|| format_inline(value));
            yaml += &format!("  {}: {text}\n", format_string(field));
        }
    }
    yaml
}

/// Formats a multi-line string as a literal block, if that preserves it.
fn block_scalar(text: &str) -> Option<String> {
    let body = text.strip_suffix('\n').unwrap_or(text);
    let is_safe = text.contains('\n')
        && body.starts_with(|c: char| !c.is_whitespace())
        && body.ends_with(|c: char| !c.is_whitespace())
        && body.chars().all(|c| c == '\n' || c == '\t' || !needs_escape(c));
    let header = if body.len() < text.len() { "|" } else { "|-" };
    let indent =
        |line: &str| if line.is_empty() { "\n".to_owned() } else { format!("\n    {line}") };
    is_safe.then(|| header.to_owned() + &body.split('\n').map(indent).collect::<String>())
}

/// Formats a value on one line.
fn format_inline(value: &Value) -> String {
    match value {
        Value::String(text) => format_string(text),
        Value::Array(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(format_inline)).join(", "))
        }
        Value::Object(map) => {
            let entries = map
                .iter()
                .map(|(key, value)| format!("{}: {}", format_string(key), format_inline(value)));
            format!("{{{}}}", Vec::from_iter(entries).join(", "))
        }
        other => other.to_string(),
    }
}

/// Formats a string, in quotes unless it is a simple word or path.
fn format_string(text: &str) -> String {
    if text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-/@".contains(c))
        && !RESERVED.iter().any(|word| word.eq_ignore_ascii_case(text))
    {
        return text.to_owned();
    }
    let json = Value::from(text).to_string();
    let escape =
        |c: char| if needs_escape(c) { format!("\\u{:04x}", u32::from(c)) } else { c.into() };
    json.chars().map(escape).collect()
}

/// Returns whether YAML forbids the character, or may treat it as a line break.
fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}
