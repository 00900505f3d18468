//! The two steps of Create VM and Clone: the form, and the review of its plan.
//!
//! The *plan* is the VM that a dry run says would be created. Both steps post to the same URL, and
//! the button that was pressed says which step comes next.

use maud::{Markup, html};
use peerage_api::guests::vms::VmTask;

use super::details::{VmStage, cloud_init_rows, hardware_rows, option_rows, render_flag};
use super::widgets::choices::NONE;
use super::widgets::entries::Entries;
use super::widgets::render_warnings;
use crate::view::View;

/// The name of the buttons that select a [`Step`].
pub(super) const STEP: &str = "_do";

/// What a submission asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Edit,
    Review,
    Create,
}

impl Entries {
    pub(super) fn step(&self) -> Step {
        match self.raw(STEP) {
            // The form's main button has no name, so it sends no value.
            "" => Step::Review,
            "create" => Step::Create,
            // The Back button of the review, or the button that reloads the form for another node.
            _ => Step::Edit,
        }
    }

    /// Renders the entries that `is_kept` selects as hidden inputs.
    pub(super) fn render_hidden(&self, is_kept: impl Fn(&str) -> bool) -> Markup {
        let kept = self.0.iter().filter(|(name, _)| *name != STEP && is_kept(name));
        html! { @for (name, value) in kept { input type="hidden" name=(name) value=(value); } }
    }
}

/// Renders the form of the first step around its fields.
pub(super) fn render_edit_step(view: &View, fields: &Markup, cancel_url: &str) -> Markup {
    html! {
        form.panel.form #draft data-draft method="post" action=(view.current_path()) {
            // Enter submits with the first button, which must lead to the review.
            button hidden {}
            (fields)
            div.foot {
                button.btn.primary { (view.messages().settings.preview) }
                a.btn href=(cancel_url) { (view.messages().shell.cancel) }
                span.why { (view.messages().vms.reviewed_first) }
            }
        }
    }
}

/// Renders the plan from a dry run. Hidden inputs carry the entries on to the next step.
pub(super) fn render_review(view: &View, entries: &Entries, dry_run: &VmTask) -> Markup {
    let labels = &view.messages().vms;
    let VmTask { node, plan, notes, .. } = dry_run;
    let mut rows = hardware_rows(view, plan, VmStage::Planned);
    rows.extend(option_rows(view, plan));
    rows.extend(cloud_init_rows(view, plan));

    // The rows do not show the image or the MAC address, so their values are taken from the form.
    let image = entries.raw("image").trim();
    let has_image = !image.is_empty() && image != NONE;
    html! {
        (render_warnings(view, &plan.warnings))
        form.panel #plan method="post" action=(view.current_path()) {
            header.ruled { h2 { (labels.plan) } }
            div.body {
                dl.kv {
                    dt { (labels.name) } dd { b { (plan.name) } }
                    dt { (view.messages().guests.node) } dd { (node) }
                    @if has_image { dt { (view.messages().guests.image) } dd { (image) } }
                    @for row in &rows { dt { (row.label) } dd { (row.value) } }
                    @if let Some(mac) = entries.text("mac") { dt { (labels.mac) } dd { (mac) } }
                    dt { (labels.start) } dd { (render_flag(view, entries.is_on("start"))) }
                }
                @for note in notes { p.soft { (view.render_message(note)) } }
                (entries.render_hidden(|_| true))
            }
            div.foot {
                button.btn.primary name=(STEP) value="create" { (labels.create) }
                button.btn name=(STEP) value="back" { (view.messages().settings.go_back) }
            }
        }
    }
}
