//! The panel of a section that has only one document, such as `options`.

use maud::{Markup, html};
use peerage_api::settings::Document;
use peerage_settings::{FieldGroup, Section};

use super::status::{self, Statuses};
use crate::settings::{document_url, render_conflict_mark, render_row_buttons};
use crate::view::View;
use crate::widgets::form::{describe_default, describe_value, field_label};
use crate::widgets::value::truncate;

/// Maximum number of characters shown of a value.
const VALUE_CHARS_MAX: usize = 120;

/// Renders the label of a field, as a link to its input if the user may edit it.
pub(super) fn render_field_heading(view: &View, section: &Section, field: &str) -> Markup {
    let label = field_label(view, Some(section), None, field);
    html! {
        th scope="row" {
            @if view.can_modify_setting(section.name) { a href={ (document_url(section.name)) "?field=" (field) } { (label) } }
            @else { (label) }
        }
    }
}

/// Returns whether a field of `options` belongs on the panel of alert thresholds instead.
pub(super) fn is_alert_field(name: &str) -> bool {
    name.starts_with("alert-")
}

fn first_line(text: &str) -> String {
    truncate(text.lines().next().unwrap_or_default(), VALUE_CHARS_MAX)
}

/// Renders the essential fields, and the others that are set.
pub(super) fn render_singleton(
    view: &View,
    section: &'static Section,
    document: Option<&Document>,
    statuses: &Statuses,
) -> Markup {
    let labels = &view.messages().forms;
    let path = section.name;
    let value_of = |name: &str| document.and_then(|document| document.fields.get(name));
    let mut rules = section.form_fields(None);
    // Without a document, `hosts` and `time` change nothing, so their defaults do not apply.
    let is_active = document.is_some() || path == "options";
    let conflicts = statuses.conflicts_of(path);
    rules.retain(|rule| {
        let is_essential = section.field_group(None, rule) == FieldGroup::Essential;
        let is_shown_unset = is_essential && !is_alert_field(rule.name);
        let is_shown = value_of(rule.name).is_some() || is_shown_unset;
        (is_active && is_shown) || conflicts.contains(&rule.name)
    });
    // The options have no status: they are in effect as soon as a node has them.
    let has_status = path != "options";
    html! {
        header.ruled {
            h2 { (view.language.pick(section.label())) }
            small { (view.language.pick(section.help)) }
            div.acts {
                @if document.is_some() {
                    @if has_status { div { (status::render_status(view, path, statuses.of(path))) } }
                    (render_row_buttons(view, path))
                } @else if view.can_modify_setting(path) {
                    a.btn.s-btn href=(document_url(path)) { (if is_active { view.messages().lists.edit } else { labels.add }) }
                }
            }
        }
        @if document.is_some() && status::is_open(view, path) && has_status { div.body { (status::render_details(view, statuses.of(path))) } }
        @if rules.is_empty() { div.body { p.soft { (labels.not_set) } } } @else {
            table.list.values {
                tbody {
                    @for rule in rules {
                        tr data-key=(rule.name) {
                            (render_field_heading(view, section, rule.name))
                            td.break {
                                @match (value_of(rule.name), rule.default) {
                                    (Some(value), _) => (first_line(&describe_value(view, Some(section), rule.name, value))),
                                    (None, Some(default)) => span.soft { ((labels.default)(&first_line(&describe_default(view, section, rule.name, default)))) },
                                    (None, None) => span.soft { (labels.not_set) },
                                }
                                @if conflicts.contains(&rule.name) { (render_conflict_mark(view)) }
                                @if section.is_field_stored_only(None, rule.name) { span.soft { (view.messages().settings.stored_only) } }
                            }
                        }
                    }
                }
            }
        }
    }
}
