//! Reboot and Shutdown on a node's page. Each is a rollout on that node.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::rollout::StartRollout;
use peerage_api::rollout::updates::{REBOOT, SHUTDOWN};
use peerage_api::{ApiError, ErrorCode, Operation as _};
use serde::Deserialize;

use super::page;
use crate::menu::Page;
use crate::page::{render_checkbox, try_page, with_error_status};
use crate::view::View;
use crate::widgets::maintenance_choice::{MaintenanceChoice, Treatment};

pub(super) const PATH: &str = "/nodes/{node}/power/{action}";

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum PowerAction {
    Reboot,
    Shutdown,
}

#[derive(Clone, Copy, Deserialize)]
pub(super) struct PowerForm {
    guests: Treatment,
    #[serde(default)]
    force: bool,
}

pub(crate) fn render_power_buttons(view: &View, member: &Member) -> Markup {
    let labels = &view.messages().updates;
    html! {
        @if member.state == MemberState::Alive && view.is_allowed(StartRollout::default().requirement()) {
            a.btn #reboot href={ "/nodes/" (member.id) "/power/reboot" } { (labels.reboot) }
            a.btn #shutdown href={ "/nodes/" (member.id) "/power/shutdown" } { (labels.shutdown) }
        }
    }
}

pub(super) async fn show_plan(
    view: View,
    Path((node, action)): Path<(String, PowerAction)>,
) -> Response {
    // Each refresh would check the migrations again.
    render_page(&view.without_live_updates(), &node, action, None).await
}

pub(super) async fn start(
    view: View,
    Path((node, action)): Path<(String, PowerAction)>,
    Form(form): Form<PowerForm>,
) -> Response {
    let member = try_page!(view, view.find_member(&node));
    let PowerForm { guests, force } = form;
    let drain = guests != Treatment::Leave;
    let migrate = guests == Treatment::Migrate;
    match view.call(StartRollout { drain, migrate, force, ..request(&member.id, action) }).await {
        Ok(_) => Redirect::to(page::PATH).into_response(),
        Err(error) => render_page(&view, &node, action, Some((form, &error))).await,
    }
}

fn request(node: &str, action: PowerAction) -> StartRollout {
    let command = match action {
        PowerAction::Reboot => REBOOT,
        PowerAction::Shutdown => SHUTDOWN,
    };
    StartRollout { command: command.to_owned(), on: node.to_owned(), ..StartRollout::default() }
}

/// Renders the plan. `refused` is the form that was submitted, and its error.
async fn render_page(
    view: &View,
    node: &str,
    action: PowerAction,
    refused: Option<(PowerForm, &ApiError)>,
) -> Response {
    let member = try_page!(view, view.find_member(node));
    // If only `force` overcomes an obstacle, show that obstacle above the forced plan.
    let dry_run = StartRollout { dry_run: true, ..request(&member.id, action) };
    let (plan, obstacle) = match view.call(dry_run.clone()).await {
        Err(error) if error.code == ErrorCode::NeedsForce => {
            (view.call(StartRollout { force: true, ..dry_run }).await, Some(error))
        }
        plan => (plan, None),
    };
    let labels = &view.messages().updates;
    let (submitted, submit_error) = refused.unzip();
    let choice = MaintenanceChoice::for_drain(view, &member.id).await;
    let (title, explanation) = match action {
        PowerAction::Reboot => ((labels.reboot_named)(&member.name), labels.reboot_means),
        PowerAction::Shutdown => ((labels.shut_down_named)(&member.name), labels.shutdown_means),
    };
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if let Some(error) = submit_error.or(plan.as_ref().err()).or(obstacle.as_ref()) { (view.render_error(error)) }
            @if let Ok(plan) = &plan {
                @let notes = Vec::from_iter(plan.steps.iter().map(|step| &step.message).filter(|message| !message.is_empty()));
                @let treatment = match submitted {
                    Some(form) => Some(form.guests),
                    None if notes.is_empty() => Some(Treatment::Leave),
                    None => choice.preferred(),
                };
                form.panel #plan method="post" action=(view.current_url) {
                    div.body {
                        p { (explanation) }
                        @for note in &notes { p { b.say { (view.render_message(note)) } } }
                        (choice.render(view, treatment, labels.without_drain))
                        @if obstacle.is_some() { (render_checkbox("force", labels.force, labels.force_help, false)) }
                    }
                    div.foot {
                        button.btn.danger { (title) }
                        a.btn href={ "/nodes/" (member.id) } { (view.messages().shell.cancel) }
                    }
                }
            }
        }
    };
    let response =
        view.page_with_sidebar(&title, Page::Updates.guide_topic(), Some(&member.id), &content);
    with_error_status(submit_error, response)
}
