//! Shows fields as labels and readable values, in place of keys and JSON.

use maud::{Markup, html};
use peerage_api::settings::Fields;
use peerage_settings::{FieldGroup, Kind, Section, TYPE};
use peerage_types::sealing::is_sealed;
use serde_json::Value;

use super::inputs::to_text;
use crate::view::View;
use crate::widgets::value::{HIDDEN, truncate};

/// Maximum number of fields in a summary, and of characters in each of its values.
const SUMMARY_FIELDS_MAX: usize = 5;
const SUMMARY_CHARS_MAX: usize = 60;

/// Returns the label of a type, or its name if this version does not know it.
pub(crate) fn type_label<'n>(view: &View, section: &Section, name: &'n str) -> &'n str {
    section.type_label(name).map_or(name, |label| view.language.pick(label))
}

/// Returns the label of a field, or its name if the schema does not have it.
pub(crate) fn field_label<'n>(
    view: &View,
    section: Option<&Section>,
    type_name: Option<&str>,
    name: &'n str,
) -> &'n str {
    section
        .and_then(|section| section.field_label(type_name, name))
        .map_or(name, |label| view.language.pick(label))
}

/// Describes the value of a field. `name` can be nested like `tag-style.shape`.
pub(crate) fn describe_value(
    view: &View,
    section: Option<&Section>,
    name: &str,
    value: &Value,
) -> String {
    let labels = &view.messages().forms;
    let rule = section.and_then(|section| section.rule(name));
    if is_sealed(value) || rule.is_some_and(|rule| rule.secret) {
        return HIDDEN.to_owned();
    }
    match value {
        Value::Bool(is_on) => if *is_on { labels.yes } else { labels.no }.to_owned(),
        Value::String(text) if text.trim_start().starts_with("-----BEGIN") => {
            (labels.pem)(text.matches("-----BEGIN").count())
        }
        Value::String(text) => {
            let label = match section {
                Some(section) if name == TYPE => section.type_label(text),
                Some(section) => section.choice_label(name, text),
                None => None,
            };
            label.map_or(text.as_str(), |label| view.language.pick(label)).to_owned()
        }
        Value::Array(items) => {
            let items = items.iter().map(|item| describe_value(view, section, name, item));
            Vec::from_iter(items).join(labels.separator)
        }
        Value::Object(entries) => {
            let is_map = rule.is_some_and(|rule| matches!(rule.kind, Kind::Named(_)));
            let entries = entries.iter().map(|(key, value)| {
                let nested = format!("{name}.{key}");
                // The user chooses the keys of a map, so they have no labels.
                let translations = match section {
                    Some(section) if !is_map => section.field_label(None, &nested),
                    _ => None,
                };
                let label = translations.map_or(key.as_str(), |label| view.language.pick(label));
                format!("{label}{}{}", labels.colon, describe_value(view, section, &nested, value))
            });
            Vec::from_iter(entries).join(labels.separator)
        }
        other => to_text(other),
    }
}

/// Describes the default of a field, which the schema gives as text.
pub(crate) fn describe_default(
    view: &View,
    section: &Section,
    name: &str,
    default: &str,
) -> String {
    let value = default.parse::<bool>().map_or(default.into(), Value::from);
    describe_value(view, Some(section), name, &value)
}

/// Renders the essential fields of a document for a list, except those in `skipped`.
pub(crate) fn render_summary(view: &View, path: &str, fields: &Fields, skipped: &[&str]) -> Markup {
    let section = Section::of(path);
    let type_name = fields.get(TYPE).and_then(Value::as_str);
    let mut names = Vec::from_iter(fields.keys().map(String::as_str));
    if let Some(section) = section {
        let mut rules = section.form_fields(type_name);
        rules.retain(|rule| section.field_group(type_name, rule) != FieldGroup::Managed);
        // The type comes first, then the fields in the order of the form.
        names.sort_by_key(|name| {
            (*name != TYPE, rules.iter().position(|rule| rule.name == *name).unwrap_or(usize::MAX))
        });
        names.retain(|name| {
            let is_advanced = rules.iter().any(|rule| {
                rule.name == *name && section.field_group(type_name, rule) == FieldGroup::Advanced
            });
            !is_advanced || ["comment", "disable", "nodes"].contains(name)
        });
        // Secrets and templates are of no use in a list.
        names.retain(|name| {
            section.rule(name).is_none_or(|rule| !rule.secret)
                && (section.name, *name) != ("templates", "text")
        });
    }
    names.retain(|name| !skipped.contains(name));
    html! {
        ul.pairs data-mark {
            @for name in names.iter().take(SUMMARY_FIELDS_MAX) {
                @let value = describe_value(view, section, name, &fields[*name]);
                li { span { (field_label(view, section, type_name, name)) } " " (truncate(value.lines().next().unwrap_or_default(), SUMMARY_CHARS_MAX)) }
            }
            @if names.len() > SUMMARY_FIELDS_MAX { li { "…" } }
        }
    }
}
