//! Formats field values for display and for form inputs.

use peerage_api::settings::Fields;
use peerage_api::values;
use peerage_types::sealing::is_sealed;
use serde_json::Value;

/// The placeholder that is displayed in place of a secret value.
pub(crate) const HIDDEN: &str = "••••••";

/// Formats a value so that it parses back unchanged: a string without quotes if that is
/// unambiguous, otherwise JSON.
pub(crate) fn format_value(value: &Value) -> String {
    match value {
        secret if is_sealed(secret) => HIDDEN.to_owned(),
        Value::String(text) if reads_back(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Returns whether `text` is parsed as itself when it is submitted without quotes.
fn reads_back(text: &str) -> bool {
    // Browsers submit every line break as CR LF, so an unquoted string that contains CR would
    // not survive a form submission.
    let is_plain = !text.is_empty() && !text.contains('\r');
    is_plain && values::parse_cli_value(text).is_ok_and(|read| read.as_str() == Some(text))
}

/// Formats the fields on one line, truncated to about `max_chars` characters.
pub(crate) fn format_inline(fields: &Fields, max_chars: usize) -> String {
    let mut line = String::new();
    for (field, value) in fields {
        if line.len() >= max_chars {
            line.push_str(" …");
            break;
        }
        let space = if line.is_empty() { "" } else { " " };
        line += &format!("{space}{field}={}", truncate(&format_value(value), max_chars));
    }
    line
}

/// Truncates a string to `max_chars` characters, and appends an ellipsis if it was longer.
pub(crate) fn truncate(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formatted_values_round_trip() {
        for value in [
            json!("text"),
            json!("two\nlines"),
            json!("with\r\nreturns"),
            json!(""),
            json!("3"),
            json!(3),
            json!(true),
            json!("[1"),
            json!({"a": [1, "b"]}),
        ] {
            assert_eq!(values::parse_cli_value(&format_value(&value)).unwrap(), value);
        }
    }
}
