//! Formats ids and field values for display.

use peerage_api::settings::Fields;
use peerage_api::values;
use peerage_api::{ByteSize, is_sealed};
use serde_json::Value;

/// The placeholder for an unknown value.
pub(crate) const UNKNOWN: &str = "-";

/// The text shown in place of the network path for a member that is alive but has no connection to
/// this node.
pub(crate) const NOT_MEASURED: &str = "not measured";

/// Number of leading characters shown when an id or digest is abbreviated.
const SHORT_CHARS: usize = 8;

/// Returns the short prefix of an id or digest.
pub(crate) fn abbreviate_id(id: &str) -> &str {
    id.char_indices().nth(SHORT_CHARS).map_or(id, |(end, _)| &id[..end])
}

/// Escapes control characters, so that untrusted text cannot move the cursor or hide other text.
/// Line breaks are kept.
pub(crate) fn escape_controls(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe_to_print(c) {
            safe.extend(c.escape_default());
        } else {
            safe.push(c);
        }
    }
    safe
}

fn is_unsafe_to_print(c: char) -> bool {
    // Bidirectional control characters reorder the following text and can disguise it.
    let is_bidi_control = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_bidi_control || (c.is_control() && c != '\n' && c != '\t')
}

/// Escapes the control characters that JSON allows in strings. The result is equivalent JSON.
fn escape_json_controls(json: &str) -> String {
    let mut safe = String::with_capacity(json.len());
    for c in json.chars() {
        match is_unsafe_to_print(c) {
            true => safe += &format!("\\u{:04x}", u32::from(c)),
            false => safe.push(c),
        }
    }
    safe
}

/// Escapes control characters like [`escape_controls`], and also replaces line breaks and tabs with
/// spaces.
pub(crate) fn to_single_line(text: &str) -> String {
    escape_controls(text).replace(['\n', '\t'], " ")
}

/// Returns the string, or `-` if it is missing or empty.
pub(crate) fn or_unknown(text: Option<&str>) -> &str {
    text.filter(|text| !text.is_empty()).unwrap_or(UNKNOWN)
}

/// Formats a count with its noun: `1 node`, `2 nodes`.
pub(crate) fn format_count(n: u64, noun: &str) -> String {
    format!("{n} {noun}{}", if n == 1 { "" } else { "s" })
}

/// Formats a size in binary units, with an ordinary space.
pub(crate) fn format_size(bytes: u64) -> String {
    ByteSize(bytes).to_binary_units().replace('\u{a0}', " ")
}

/// Formats a value so that `settings set` would parse it back unchanged. A string is quoted only if
/// it would otherwise parse as something else.
pub(crate) fn format_value(value: &Value) -> String {
    match value {
        secret if is_sealed(secret) => "(secret)".to_owned(),
        Value::String(text) if round_trips_unquoted(text) => escape_controls(text),
        other => escape_json_controls(&other.to_string()),
    }
}

fn round_trips_unquoted(text: &str) -> bool {
    let read = values::parse_cli_value(text);
    !text.is_empty() && !text.contains('\n') && read.is_ok_and(|read| read.as_str() == Some(text))
}

/// Formats a value for scripts: strings are never quoted.
pub(crate) fn format_unquoted(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Describes a change: `set a=1 b=2, unset c`, or `removed`.
pub(crate) fn describe_change(set: &Fields, unset: &[String], removed: bool) -> String {
    if removed {
        return "removed".to_owned();
    }
    let mut parts = Vec::new();
    if !set.is_empty() {
        let set =
            set.iter().map(|(field, v)| format!("{}={}", escape_controls(field), format_value(v)));
        parts.push(format!("set {}", set.collect::<Vec<_>>().join(" ")));
    }
    if !unset.is_empty() {
        parts.push(format!("unset {}", escape_controls(&unset.join(" "))));
    }
    if parts.is_empty() { "nothing".to_owned() } else { parts.join(", ") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formatted_value_round_trips() {
        for shown in [
            json!("text"),
            json!("1"),
            json!(1),
            json!("true"),
            json!(""),
            json!([1]),
            json!("1.10"),
            json!(1.1),
            json!("7e10"),
            json!(7e10),
            json!("{\"a"),
            json!("[::]:1"),
            json!("-0"),
        ] {
            assert_eq!(values::parse_cli_value(&format_value(&shown)).unwrap(), shown);
        }
        assert_eq!(format_value(&json!("1.10")), "1.10", "it needs no quotes");
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(format_value(&json!("a\nb\u{202e}\u{9b}")), r#""a\nb\u202e\u009b""#);
        assert_eq!(format_value(&json!({"\u{7f}": 1})), r#"{"\u007f":1}"#);
        assert_eq!(escape_controls("a\x1b[2Jb\r"), "a\\u{1b}[2Jb\\r");
        assert_eq!(escape_controls("a\u{202e}b"), "a\\u{202e}b");
        assert_eq!(to_single_line("a\nb"), "a b");
        assert_eq!(format_value(&json!("\x1b[0m")), "\\u{1b}[0m");
        assert_eq!(format_value(&json!(["\x1b"])), "[\"\\u001b\"]");
    }

    #[test]
    fn short_id_ends_on_a_char_boundary() {
        assert_eq!(abbreviate_id("0123456789"), "01234567");
        assert_eq!(abbreviate_id("ééééééééé"), "éééééééé");
        assert_eq!(abbreviate_id("ab"), "ab");
    }
}
