//! The review of an import's plan, where the user accepts its differences.

use maud::{Markup, html};
use peerage_api::guests::archives::SourceVm;
use peerage_api::guests::import::Difference;
use peerage_api::guests::vms::VmTask;

use crate::guests::vms::details::{VmStage, hardware_rows, option_rows};
use crate::guests::vms::review::STEP;
use crate::guests::vms::widgets::entries::Entries;
use crate::guests::vms::widgets::render_warnings;
use crate::view::View;

pub(super) fn render_review(
    view: &View,
    entries: &Entries,
    source: &SourceVm,
    dry_run: &VmTask,
) -> Markup {
    let messages = view.messages();
    let labels = &messages.vm_import;
    let VmTask { plan, notes, .. } = dry_run;
    let mut rows = hardware_rows(view, plan, VmStage::Planned);
    rows.extend(option_rows(view, plan));
    // Any other UUID or MAC address of a plan is only an example.
    let keeps_uuid = source.uuid.as_ref() == Some(&plan.id);
    let mut kept_macs: Vec<&str> = plan.nets.iter().map(|nic| nic.mac.as_str()).collect();
    kept_macs.retain(|mac| source.nets.iter().any(|nic| nic.mac.as_deref() == Some(mac)));
    html! {
        (render_warnings(view, &plan.warnings))
        section.panel #plan {
            header.ruled { h2 { (messages.vms.plan) } }
            div.body {
                dl.kv {
                    dt { (messages.vms.name) } dd { b { (plan.name) } }
                    @if keeps_uuid { dt { "UUID" } dd.break { (plan.id) } }
                    @if !kept_macs.is_empty() {
                        dt { (labels.macs) } dd { (kept_macs.join(messages.forms.separator)) }
                    }
                    @for row in &rows { dt { (row.label) } dd { (row.value) } }
                }
                @for note in notes { p.soft { (view.render_message(note)) } }
            }
        }
        form.panel #differences method="post" action=(view.current_url) {
            header.ruled { h2 { (labels.differences) } }
            div.body.fields {
                @if plan.differences.is_empty() { p { (labels.no_differences) } }
                @for difference in &plan.differences { (render_difference(view, difference)) }
                @if plan.differences.iter().any(|difference| difference.needs_consent) {
                    label.check {
                        input type="checkbox" name="consent" value="true" required;
                        span { (labels.consent) }
                    }
                }
                (entries.render_hidden(|name| name != "consent"))
            }
            div.foot {
                button.btn.primary name=(STEP) value="create" { (labels.import) }
                button.btn name=(STEP) value="back" formnovalidate { (messages.settings.go_back) }
                span.why { (labels.stays_stopped) }
            }
        }
    }
}

fn render_difference(view: &View, difference: &Difference) -> Markup {
    html! {
        div.break {
            p {
                b { (difference.item) }
                @for setting in &difference.removed { " " del { code { (setting) } } }
                @for setting in &difference.added { " → " ins { code { (setting) } } }
                @if difference.needs_consent {
                    " " span.s.warn { (view.messages().vm_import.needs_consent) }
                }
            }
            p.soft { (view.render_message(&difference.effect)) }
        }
    }
}
