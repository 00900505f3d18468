//! The form that plans a rollout, and starts it after a review.

use std::collections::BTreeSet;

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::rollout::updates::ListUpdates;
use peerage_api::rollout::{RolloutStatus, StartRollout};
use peerage_api::{ApiError, Operation as _};
use serde::Deserialize;

use super::page::{self, render_steps};
use crate::menu::Page;
use crate::page::{render_checkbox, render_field, with_error_status, with_inline_code};
use crate::view::View;

pub(super) const PATH: &str = "/updates/new";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RolloutForm {
    command: String,
    /// Selects the nodes.
    on: String,
    drain: bool,
    migrate: bool,
    reboot: bool,
    allow_removals: bool,
    force: bool,
    /// Whether the user has reviewed the plan.
    start: bool,
}

pub(super) async fn show_form(view: View) -> Response {
    let on = view.query_value("on").unwrap_or_default();
    let form = RolloutForm { command: "upgrade".to_owned(), on, ..RolloutForm::default() };
    render_form(&view, &form, None).await
}

pub(super) async fn review_or_start(view: View, Form(form): Form<RolloutForm>) -> Response {
    let RolloutForm { drain, migrate, reboot, allow_removals, force, start, .. } = form;
    let command = form.command.clone();
    let on = form.on.trim().to_owned();
    let dry_run = !start;
    let request =
        StartRollout { command, on, drain, migrate, reboot, allow_removals, force, dry_run };
    match view.call(request).await {
        Ok(_) if start => Redirect::to(page::PATH).into_response(),
        Ok(plan) => render_review(&view, &form, &plan),
        Err(error) => render_form(&view, &form, Some(&error)).await,
    }
}

async fn render_form(view: &View, form: &RolloutForm, error: Option<&ApiError>) -> Response {
    if let Some(denied) = view.render_denied_notice(StartRollout::default().requirement()) {
        return with_error_status(error, render_page(view, &denied));
    }
    let labels = &view.messages().updates;
    let nodes = view.visible_items(ListUpdates { skip_packages: true }).await;
    let commands = BTreeSet::from_iter(nodes.into_iter().flat_map(|node| node.commands).flatten());
    let select = html! {
        select #command name="command" {
            @for name in &commands { option value=(name) selected[*name == form.command] { (command_label(view, name)) } }
        }
    };
    let content = html! {
        @if let Some(error) = error { (view.render_error(error)) }
        @if commands.is_empty() { section.panel { div.nil { p { (with_inline_code(labels.allow_first)) } } } } @else {
            form.panel #new-rollout data-draft method="post" action=(PATH) {
                div.body {
                    (render_field("command", labels.command, labels.command_help, &select))
                    (render_field("on", labels.nodes, labels.nodes_help, &html! { input #on name="on" value=(form.on) maxlength="1024" spellcheck="false"; }))
                    (render_checkbox("drain", labels.drain, labels.drain_help, form.drain))
                    (render_checkbox("migrate", view.messages().migration.evacuate_each, view.messages().migration.evacuate_each_help, form.migrate))
                    (render_checkbox("reboot", labels.reboot_if_needed, labels.reboot_help, form.reboot))
                    (render_checkbox("allow_removals", labels.allow_removals, labels.allow_removals_help, form.allow_removals))
                    (render_checkbox("force", labels.force, labels.force_help, form.force))
                }
                (render_buttons(view, labels.review))
            }
        }
    };
    with_error_status(error, render_page(view, &content))
}

fn render_review(view: &View, form: &RolloutForm, plan: &RolloutStatus) -> Response {
    let labels = &view.messages().updates;
    let options = [
        ("drain", form.drain, labels.drain),
        ("migrate", form.migrate, view.messages().migration.evacuate_each),
        ("reboot", form.reboot, labels.reboot_if_needed),
        ("allow_removals", form.allow_removals, labels.allow_removals),
        ("force", form.force, labels.force),
    ];
    let content = html! {
        form.panel #plan method="post" action=(PATH) {
            header.ruled {
                h2 { (command_label(view, &plan.command)) }
                @for (name, _, label) in options.iter().filter(|(_, is_on, _)| *is_on) { span.tag { (label) } input type="hidden" name=(name) value="true"; }
            }
            input type="hidden" name="command" value=(form.command);
            input type="hidden" name="on" value=(form.on);
            input type="hidden" name="start" value="true";
            div.body { p { (labels.plan_means) } }
            div.body { (render_steps(view, &plan.steps)) }
            (render_buttons(view, labels.start))
        }
    };
    render_page(view, &content)
}

fn command_label<'a>(view: &View, name: &'a str) -> &'a str {
    let labels = &view.messages().updates;
    match name {
        "upgrade" => labels.upgrade,
        "upgrade-peerage" => labels.upgrade_peerage,
        "refresh" => labels.refresh,
        "reboot" => labels.reboot,
        "shutdown" => labels.shutdown,
        other => other,
    }
}

fn render_buttons(view: &View, submit: &str) -> Markup {
    html! { div.foot { button.btn.primary { (submit) } a.btn href=(Page::Updates.path()) { (view.messages().shell.cancel) } } }
}

fn render_page(view: &View, panels: &Markup) -> Response {
    let title = view.messages().updates.new_rollout;
    let content = html! { header.head { h1 { (title) } } div.stack { (panels) } };
    view.page_with_sidebar(title, Page::Updates.guide_topic(), None, &content)
}
