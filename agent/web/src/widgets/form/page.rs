//! The page with a form: the essential fields, and the others under Advanced.

use axum::response::Response;
use maud::{Markup, html};
use peerage_settings::{FieldGroup, Rule};

use super::choices::Choices;
use super::display::{field_label, type_label};
use super::draft::Draft;
use super::errors::{FormErrors, ID};
use super::widgets::Widgets;
use crate::menu::Page;
use crate::page::{with_error_status, with_inline_code};
use crate::view::View;

/// Number of advanced fields that are named while they are collapsed.
const PREVIEWED_FIELDS: usize = 4;

/// The two steps of a form.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FormStep {
    Input,
    Review,
}

/// Where a form belongs, and what surrounds it.
pub(crate) struct FormPage {
    /// The page of the menu to which it belongs.
    pub(crate) parent: Page,
    /// The URL to which it is posted.
    pub(crate) action: String,
    /// The URL to which Cancel leads.
    pub(crate) cancel: String,
    /// The buttons beside the heading.
    pub(crate) buttons: Markup,
    /// The notices above the form.
    pub(crate) notices: Markup,
    /// The fields that are in conflict.
    pub(crate) conflicts: Vec<String>,
}

impl FormPage {
    pub(crate) fn new(parent: Page, action: &str, cancel: &str) -> Self {
        Self {
            parent,
            action: action.to_owned(),
            cancel: cancel.to_owned(),
            buttons: Markup::default(),
            notices: Markup::default(),
            conflicts: Vec::new(),
        }
    }

    /// Renders the page with the form of a draft.
    pub(crate) async fn render(&self, view: &View, draft: &Draft, errors: &FormErrors) -> Response {
        let labels = &view.messages().forms;
        let choices = Choices::load(view, draft).await;
        let (essential, advanced): (Vec<&Rule>, Vec<&Rule>) =
            draft.rules().into_iter().partition(|rule| {
                draft.section.field_group(draft.type_name, rule) == FieldGroup::Essential
            });
        let names = [ID].into_iter().chain(essential.iter().chain(&advanced).map(|rule| rule.name));
        let invalid: Vec<&str> = names.filter(|name| errors.of(name).next().is_some()).collect();
        let requested_focus = draft.focus.as_deref().and_then(|name| name.split('.').next());
        let focus = invalid.first().copied().or(requested_focus);
        let widgets =
            Widgets { view, draft, errors, choices: &choices, focus, conflicts: &self.conflicts };
        let is_open = advanced.iter().any(|rule| {
            invalid.contains(&rule.name)
                || focus == Some(rule.name)
                || self.conflicts.iter().any(|field| field == rule.name)
        });
        let previewed = advanced.iter().take(PREVIEWED_FIELDS);
        let previewed = Vec::from_iter(previewed.map(|rule| input_label(view, draft, rule.name)));

        let form = html! {
            (self.notices)
            @if let Some(error) = &errors.general { (view.render_error(error)) }
            @if !invalid.is_empty() {
                div.notice.bad role="alert" {
                    i.g.fail aria-hidden="true" {}
                    p { b { ((labels.errors)(invalid.len())) } @for name in &invalid { " " a href={ "#field-" (name) } { (input_label(view, draft, name)) } } }
                }
            }
            form.panel.form #draft data-draft method="post" action=(self.action) novalidate {
                // Enter submits with the first button, which must not be one that adds a row.
                button hidden {}
                (draft.render_identity())
                div.body.fields.two {
                    @if draft.has_id_input() {
                        div.field {
                            label for={ "field-" (ID) } { (labels.id) (labels.space) em { (labels.required) } }
                            input id={ "field-" (ID) } name=(ID) value=(draft.id) autofocus[focus.is_none_or(|name| name == ID)] aria-invalid=[invalid.contains(&ID).then_some("true")]
                                aria-describedby="about-id" spellcheck="false" autocomplete="off";
                            div #about-id { (widgets.render_errors(ID)) p.help { (labels.id_help) } }
                        }
                    } @else {
                        input type="hidden" name=(ID) value=(draft.id);
                    }
                    @for rule in &essential { (widgets.render_field(rule)) }
                }
                @if !advanced.is_empty() {
                    details.advanced open[is_open] {
                        summary {
                            b { (labels.advanced) } " "
                            small { (previewed.join(labels.separator)) @if advanced.len() > PREVIEWED_FIELDS { "…" } }
                        }
                        div.body.fields.two { @for rule in &advanced { (widgets.render_field(rule)) } }
                    }
                }
                div.foot {
                    button.btn.primary { (view.messages().settings.preview) }
                    a.btn href=(self.cancel) { (view.messages().shell.cancel) }
                    span.why { (labels.nothing_saved) }
                }
            }
        };
        let page = self.render_around(view, draft, FormStep::Input, &form);
        with_error_status(errors.status().as_ref(), page)
    }

    /// Renders the heading and the layout around the form or its review.
    pub(crate) fn render_around(
        &self,
        view: &View,
        draft: &Draft,
        step: FormStep,
        content: &Markup,
    ) -> Response {
        let is_review = step == FormStep::Review;
        let title = draft.title(view);
        let of_type = draft.type_name.and_then(|name| draft.section.of_type(name));
        let help = view.language.pick(of_type.map_or(draft.section.help, |of_type| of_type.help));
        let content = html! {
            p.crumb { a href=(self.cancel) { (self.parent.label(view.language)) } }
            header.head {
                div { h1.break { (title) } ul.facts { li { (with_inline_code(help)) } } }
                @if !is_review { div.acts { (self.buttons) } }
                (render_stages(view, is_review))
            }
            div.stack.page-form {
                @if draft.type_name.is_some_and(|name| draft.section.is_type_stored_only(name)) {
                    div.notice.warned { i.g.warn aria-hidden="true" {} p { (view.messages().forms.type_stored_only) } }
                }
                (content)
            }
        };
        view.page_with_sidebar(&title, self.parent.guide_topic(), None, &content)
    }
}

fn input_label(view: &View, draft: &Draft, name: &'static str) -> &'static str {
    if name == ID {
        view.messages().forms.id
    } else {
        field_label(view, Some(draft.section), draft.type_name, name)
    }
}

/// Renders the two steps of a form.
pub(crate) fn render_stages(view: &View, is_review: bool) -> Markup {
    html! {
        ol.stages {
            li.did[is_review] data-n="1" aria-current=[(!is_review).then_some("step")] { (view.messages().forms.settings) }
            li data-n="2" aria-current=[is_review.then_some("step")] { (view.messages().settings.preview) }
        }
    }
}

impl Draft {
    /// Returns a heading such as "Add NFS Storage".
    pub(crate) fn title(&self, view: &View) -> String {
        let labels = &view.messages().forms;
        let section = view.language.pick(self.section.label());
        let kind = match self.type_name.map(|name| (name, type_label(view, self.section, name))) {
            Some((name, label)) if self.section.name == "network" || name == "matcher" => {
                label.to_owned()
            }
            Some((_, label)) => crate::i18n::join_chinese(label, section),
            None => section.to_owned(),
        };
        match self.has_id_input() {
            true => (labels.add_title)(&kind),
            false => (labels.edit_title)(&kind, &self.id).trim_end().to_owned(),
        }
    }

    /// Renders the hidden inputs that say which kind of document this is.
    pub(super) fn render_identity(&self) -> Markup {
        html! {
            input type="hidden" name="_type" value=[self.type_name];
            @if self.is_new { input type="hidden" name="_new" value="true"; }
        }
    }
}
