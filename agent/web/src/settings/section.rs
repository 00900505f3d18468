//! Formats and parses raw field values by their schema, and reports violations of it.

use maud::{Markup, html};
use peerage_api::settings::StampedDocument;
use peerage_settings::{Kind, Section};
use peerage_types::sealing::is_sealed;
use peerage_types::values::{self, CliValueError};
use serde_json::Value;

use crate::view::View;
use crate::widgets::value::{format_inline, format_value};

/// The form input that stands for the empty string.
const EMPTY: &str = "\"\"";

/// Maximum number of characters shown of the last valid state of a document that violates its
/// schema.
const IN_FORCE_CHARS_MAX: usize = 4_000;

/// Parses what the user typed into the form input for `field` of the document at `path`.
///
/// If the schema declares the field as text, the input is taken verbatim, except that two double
/// quotes (`""`) stand for the empty string. Any other input is parsed like a command-line value.
pub(super) fn parse_form_value(
    path: &str,
    field: &str,
    text: &str,
) -> Result<Value, CliValueError> {
    let rule = Section::of(path).and_then(|section| section.rule(field));
    match rule.map(|rule| rule.kind) {
        Some(Kind::Text(_)) if text != EMPTY => Ok(text.into()),
        _ => values::parse_cli_value(text),
    }
}

/// Formats a field value for a form. A list of plain words is shown without brackets.
pub(super) fn format_field(path: &str, field: &str, value: &Value) -> String {
    let rule = Section::of(path).and_then(|section| section.rule(field));
    match rule.map(|rule| rule.kind) {
        // Leave the input empty: the secret is kept unless a new one is entered.
        _ if is_sealed(value) => String::new(),
        Some(Kind::List(_)) => format_list(value),
        Some(Kind::Text(_)) => match value {
            Value::String(text) if !text.is_empty() && !text.contains('\r') => text.clone(),
            value => format_value(value),
        },
        _ => format_value(value),
    }
}

fn format_list(value: &Value) -> String {
    let Some(items) = value.as_array() else { return format_value(value) };
    let plain_words: Option<Vec<&str>> =
        items.iter().map(|item| item.as_str().filter(|text| is_plain(text))).collect();
    match plain_words {
        Some(words) if !words.is_empty() => words.join(", "),
        _ => format_value(value),
    }
}

/// Returns whether `text` reads back unchanged from a list that is separated by commas.
fn is_plain(text: &str) -> bool {
    let marks = [',', '"', '[', '{'];
    !text.is_empty()
        && text.trim() == text
        && !text.contains(marks)
        && format_value(&text.into()) == text
}

/// Renders the schema violations of a document and its last valid state.
pub(super) fn render_violations_notice(view: &View, document: Option<&StampedDocument>) -> Markup {
    let labels = &view.messages().settings;
    let Some(document) = document.filter(|document| !document.faults.is_empty()) else {
        return Markup::default();
    };
    html! {
        div.notice.warned {
            i.g.conflict aria-hidden="true" {}
            div {
                p { (labels.unfit) }
                ul { @for fault in &document.faults { li { (view.render_phrase(fault)) } } }
                @match &document.in_force {
                    Some(fields) if fields.is_empty() => { p { (labels.nothing_in_force) } }
                    Some(fields) => { p { (labels.in_force) " " code.break { (format_inline(fields, IN_FORCE_CHARS_MAX)) } } }
                    None => {}
                }
            }
        }
    }
}
