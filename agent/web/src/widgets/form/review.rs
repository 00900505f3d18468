//! The Review step, which shows what a form would change.

use maud::{Markup, html};
use peerage_api::settings::Fields;

use super::display::{describe_default, describe_value, field_label};
use super::draft::{Changes, Draft, STORED};
use super::errors::ID;
use crate::view::View;
use crate::widgets::value::HIDDEN;

/// Renders the changes, and the whole draft in hidden inputs.
pub(crate) fn render_changes(
    view: &View,
    draft: &mut Draft,
    changes: &Changes,
    current: &Fields,
) -> Markup {
    let labels = &view.messages().forms;
    let section = Some(draft.section);
    let rows = html! {
        @for rule in draft.rules().into_iter().filter(|rule| changes.contains(rule.name)) {
            dt { (field_label(view, section, draft.type_name, rule.name)) }
            dd {
                @if let Some(before) = current.get(rule.name) { del { (describe_value(view, section, rule.name, before)) } }
                ins {
                    @match (changes.set.get(rule.name), rule.default) {
                        (Some(_), _) if draft.has_stored_secret(rule) => (HIDDEN),
                        (Some(value), _) => (describe_value(view, section, rule.name, value)),
                        (None, Some(default)) => ((labels.default)(&describe_default(view, draft.section, rule.name, default))),
                        (None, None) if rule.name == "nodes" => (labels.all_nodes),
                        (None, None) => (labels.not_set),
                    }
                }
                @if draft.is_overtaken(rule, current) { span.s.warn { (view.messages().settings.meanwhile) } }
                @if draft.section.is_field_stored_only(draft.type_name, rule.name) { span.soft { (labels.stored_only) } }
            }
        }
    };
    // After the rows, which mark what others have written since the form was opened.
    draft.rebase(changes, current);
    html! {
        dl.diff.labelled { @if draft.has_id_input() { dt { (labels.id) } dd { ins { (draft.id) } } } (rows) }
        (draft.render_identity())
        input type="hidden" name=(ID) value=(draft.id);
        @for (name, value) in &draft.stored { input type="hidden" name={ (STORED) (name) } value=(value); }
        @for (name, text) in &draft.inputs.0 { input type="hidden" name=(name) value=(text); }
    }
}

/// Renders the form of the Review step. A network change is offered as a trial first, because a
/// mistake can disconnect hosts.
pub(crate) fn render_review(
    view: &View,
    action: &str,
    draft: &mut Draft,
    changes: &Changes,
    current: &Fields,
    offers_trial: bool,
) -> Markup {
    let labels = &view.messages().forms;
    let is_risky = draft.section.name == "network";
    let nodes = changes.value_after(current, "nodes");
    let save = if draft.has_id_input() { labels.add } else { labels.save };
    html! {
        form.panel method="post" action=(action) {
            header.ruled { h2 { (view.messages().settings.would_change) } }
            div.body {
                (render_changes(view, draft, changes, current))
                p.soft {
                    @match nodes {
                        Some(nodes) => ((labels.applies_on)(&describe_value(view, None, "", nodes))),
                        None => (labels.applies_everywhere),
                    }
                    @if is_risky { (labels.space) (labels.trial_help) }
                }
            }
            div.foot {
                @if is_risky { button.btn.primary name="_do" value="try" { (labels.apply_as_trial) } }
                button.btn.primary[!is_risky] name="_do" value="save" { (if is_risky { labels.apply_for_good } else { save }) }
                @if offers_trial && !is_risky { button.btn name="_do" value="try" { (view.messages().settings.try_out) } }
                button.btn name="_do" value="back" { (view.messages().settings.go_back) }
            }
        }
    }
}
