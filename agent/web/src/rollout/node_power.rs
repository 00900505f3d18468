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
use crate::page::{render_checkbox, with_error_status};
use crate::view::View;

pub(super) const PATH: &str = "/nodes/{node}/power/{action}";

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum PowerAction {
    Reboot,
    Shutdown,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PowerForm {
    drain: bool,
    migrate: bool,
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
    render_page(&view, &node, action, None).await
}

pub(super) async fn start(
    view: View,
    Path((node, action)): Path<(String, PowerAction)>,
    Form(PowerForm { drain, migrate, force }): Form<PowerForm>,
) -> Response {
    let request = match view.find_member(&node) {
        Ok(member) => StartRollout { drain, migrate, force, ..request(&member.id, action) },
        Err(error) => return view.render_error_page(&error),
    };
    match view.call(request).await {
        Ok(_) => Redirect::to(page::PATH).into_response(),
        Err(error) => render_page(&view, &node, action, Some(([drain, migrate], &error))).await,
    }
}

fn request(node: &str, action: PowerAction) -> StartRollout {
    let command = [REBOOT, SHUTDOWN][action as usize].to_owned();
    StartRollout { command, on: node.to_owned(), ..StartRollout::default() }
}

/// `refused` is whether the refused request asked for a drain and for migrations, and its error.
async fn render_page(
    view: &View,
    node: &str,
    action: PowerAction,
    refused: Option<([bool; 2], &ApiError)>,
) -> Response {
    let member = match view.find_member(node) {
        Ok(member) => member,
        Err(error) => return view.render_error_page(&error),
    };
    let check =
        |force| view.call(StartRollout { force, dry_run: true, ..request(&member.id, action) });
    let mut plan = check(false).await;
    let mut obstacle = None;
    if plan.as_ref().is_err_and(|error| error.code == ErrorCode::NeedsForce) {
        obstacle = std::mem::replace(&mut plan, check(true).await).err();
    }
    let labels = &view.messages().updates;
    let (asked, error) = refused.unzip();
    let (title, means) = match action {
        PowerAction::Reboot => ((labels.reboot_named)(&member.name), labels.reboot_means),
        PowerAction::Shutdown => ((labels.shut_down_named)(&member.name), labels.shutdown_means),
    };
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if let Some(error) = error.or(plan.as_ref().err()).or(obstacle.as_ref()) { (view.render_error(error)) }
            @if let Ok(plan) = &plan {
                @let notes = Vec::from_iter(plan.steps.iter().map(|step| &step.message).filter(|message| !message.is_empty()));
                form.panel #plan method="post" action=(view.current_url) {
                    div.body {
                        p { (means) }
                        @for note in &notes { p { b.say { (view.render_message(note)) } } }
                        (render_checkbox("drain", labels.drain_first, labels.drain_help, asked.map_or(!notes.is_empty(), |[drain, _]| drain)))
                        (render_checkbox("migrate", view.messages().migration.evacuate, view.messages().migration.evacuate_help, asked.is_some_and(|[_, migrate]| migrate)))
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
    with_error_status(
        error,
        view.page_with_sidebar(&title, Page::Updates.guide_topic(), Some(&member.id), &content),
    )
}
