//! Maps the schema of a settings section to the fields of a document form.

use maud::{Markup, html};
use peerage_api::settings::StampedDocument;
use peerage_model::settings::{Help, Kind, Rule, Section, TYPE};
use peerage_types::sealing::is_sealed;
use peerage_types::values::{self, CliValueError};
use serde_json::Value;

use super::i18n::Language;
use super::page::with_inline_code;
use super::value::{format_inline, format_value};
use super::view::View;

/// The form input that stands for the empty string.
const EMPTY: &str = "\"\"";

/// Maximum number of characters shown of the last valid state of a document that violates its
/// schema.
const IN_FORCE_CHARS_MAX: usize = 4_000;

/// The fields that a document form offers.
pub(super) struct FormSchema {
    section: &'static Section,
    type_name: Option<&'static str>,
    rules: Vec<&'static Rule>,
    /// Whether the document's `type` field is still unset. The other fields depend on it, so it
    /// must be chosen first.
    pub(super) lacks_type: bool,
}

impl FormSchema {
    /// Returns the fields allowed at `path`, or `None` if it is not in a section. `type_of` is the
    /// current value of the `type` field.
    pub(super) fn for_document(path: &str, type_of: Option<&str>) -> Option<Self> {
        let section = Section::of(path)?;
        let of_type = type_of.and_then(|name| section.of_type(name));
        let lacks_type = !section.types.is_empty() && type_of.is_none_or(str::is_empty);
        let rules = if lacks_type { Vec::new() } else { section.rules(of_type).collect() };
        Some(Self { section, type_name: of_type.map(|one| one.name), rules, lacks_type })
    }

    /// Returns the field names in form order.
    pub(super) fn field_names(&self) -> impl Iterator<Item = &'static str> {
        let of_type = (!self.section.types.is_empty()).then_some(TYPE);
        of_type.into_iter().chain(self.rules.iter().map(|rule| rule.name))
    }

    /// Returns whether the field is required.
    pub(super) fn is_field_required(&self, field: &str) -> bool {
        (field == TYPE && !self.section.types.is_empty())
            || self.rules.iter().any(|rule| rule.name == field && rule.required)
    }

    /// Renders the help text of a field, including its default.
    pub(super) fn render_field_help(&self, view: &View, field: &str) -> Markup {
        let Some(rule) = self.rules.iter().find(|rule| rule.name == field) else {
            return Markup::default();
        };
        let labels = &view.messages().settings;
        html! {
            p.help {
                (with_inline_code(localized_help(rule.help, view.language)))
                @if self.section.is_field_stored_only(self.type_name, field) { (labels.stored_only) }
                (labels.stop)
                @if let Some(default) = rule.default { " " ((labels.default)(default)) }
                @if rule.fixed { " " (labels.fixed) }
            }
        }
    }

    /// Renders a drop-down list for the field, or returns `None` if it takes free text.
    pub(super) fn render_choice_input(
        &self,
        view: &View,
        id: &str,
        field: &str,
        value: &str,
    ) -> Option<Markup> {
        let options: Vec<(&str, String)> = if field == TYPE && !self.section.types.is_empty() {
            let types = self.section.types.iter();
            types
                .map(|one| {
                    let help = localized_help(one.help, view.language);
                    let mark = match self.section.is_type_stored_only(one.name) {
                        true => view.messages().settings.stored_only,
                        false => "",
                    };
                    (one.name, format!("{help} ({}){mark}", one.name))
                })
                .collect()
        } else {
            match self.rules.iter().find(|rule| rule.name == field)?.kind {
                Kind::Choice(words) => {
                    words.iter().map(|word| (*word, (*word).to_owned())).collect()
                }
                Kind::Switch => ["true", "false"].map(|word| (word, word.to_owned())).into(),
                _ => return None,
            }
        };
        let is_known = value.is_empty() || options.iter().any(|(name, _)| *name == value);
        Some(html! {
            select id=(id) name="value" {
                option value="" selected[value.is_empty()] { "–" }
                @if !is_known { option value=(value) selected { (value) } }
                @for (name, label) in &options {
                    option value=(name) selected[*name == value] { (label) }
                }
            }
        })
    }

    /// Returns whether the field may have several lines.
    pub(super) fn is_multiline(&self, field: &str) -> bool {
        let rule = self.rules.iter().find(|rule| rule.name == field);
        rule.is_some_and(|rule| matches!(rule.kind, Kind::Text(form) if form.has_lines()))
    }

    /// Returns a valid example value, for use as a placeholder.
    pub(super) fn example_value(&self, field: &str) -> String {
        let rule = self.rules.iter().find(|rule| rule.name == field && !is_free_text(&rule.kind));
        rule.map(|rule| format_list(&parse_example(&rule.kind.example()))).unwrap_or_default()
    }
}

/// Returns whether the field takes free text, so that an example would not help.
fn is_free_text(kind: &Kind) -> bool {
    match kind {
        Kind::Text(form) => form.fits("any words"),
        Kind::List(each) | Kind::Named(each) => is_free_text(each),
        _ => false,
    }
}

fn parse_example(example: &str) -> Value {
    serde_json::from_str(example).unwrap_or_else(|_| Value::String(example.to_owned()))
}

/// Returns a help text in the user's language.
pub(super) fn localized_help(help: Help, language: Language) -> &'static str {
    match language {
        Language::English => help.english,
        Language::Chinese => help.chinese,
    }
}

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
    let is_plain = |text: &str| {
        let marks = [',', '"', '[', '{'];
        !text.is_empty()
            && text.trim() == text
            && !text.contains(marks)
            && format_value(&text.into()) == text
    };
    let words = value.as_array().map(|values| {
        let words = values.iter().map(|value| value.as_str().filter(|text| is_plain(text)));
        words.collect::<Option<Vec<_>>>()
    });
    match words {
        Some(Some(words)) if !words.is_empty() => words.join(", "),
        _ => format_value(value),
    }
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
                ul { @for fault in &document.faults { li { (fault) } } }
                @match &document.in_force {
                    Some(fields) if fields.is_empty() => { p { (labels.nothing_in_force) } }
                    Some(fields) => { p { (labels.in_force) " " code.break { (format_inline(fields, IN_FORCE_CHARS_MAX)) } } }
                    None => {}
                }
            }
        }
    }
}
