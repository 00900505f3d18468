//! The panel of alert thresholds, which are fields of `options`, on the Notifications page.

use maud::{Markup, html};
use peerage_monitor_proto::resources::alerts::Threshold;
use peerage_settings::Section;
use serde_json::Value;

use super::load_documents;
use super::singleton::{is_alert_field, render_field_heading};
use crate::settings::render_conflict_mark;
use crate::view::View;
use crate::widgets::form::describe_value;

/// Renders what is in effect, whether it was set or is the default.
pub(super) async fn render_thresholds(view: &View) -> Markup {
    let Some(section) =
        Section::of("options").filter(|section| view.can_read_setting(section.name))
    else {
        return Markup::default();
    };
    let labels = &view.messages().resources;
    let forms = &view.messages().forms;
    let options = load_documents(view, section).await.pop();
    let fields = options.map(|document| document.fields).unwrap_or_default();
    let conflicts = view.conflicting_fields(section.name).await;
    html! {
        section.panel #thresholds {
            header.ruled { h2 { (labels.thresholds) } }
            table.list.values { tbody {
                @for rule in section.form_fields(None).into_iter().filter(|rule| is_alert_field(rule.name)) {
                    @let value = fields.get(rule.name);
                    @let text = describe_alert_field(view, section, rule.name, value);
                    tr data-key=(rule.name) {
                        (render_field_heading(view, section, rule.name))
                        td.break {
                            @match value { Some(_) => (text), None => span.soft { ((forms.default)(&text)) } }
                            @if conflicts.iter().any(|field| field == rule.name) { (render_conflict_mark(view)) }
                        }
                    }
                }
            } }
        }
    }
}

fn describe_alert_field(
    view: &View,
    section: &Section,
    name: &str,
    value: Option<&Value>,
) -> String {
    let labels = &view.messages().resources;
    if Threshold::FIELDS.contains(&name) {
        let Some(threshold) = Threshold::of_field(name, value) else {
            return labels.no_alert.to_owned();
        };
        let duration = view.format_duration(threshold.duration.as_secs());
        return (labels.threshold)(threshold.above, &duration, threshold.clear);
    }

    let default = section.rule(name).and_then(|rule| rule.default?.parse::<bool>().ok());
    match value.cloned().or(default.map(Value::from)) {
        Some(value) => describe_value(view, Some(section), name, &value),
        None => view.messages().forms.not_set.to_owned(),
    }
}
