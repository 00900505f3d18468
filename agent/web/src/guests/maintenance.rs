//! Pages that drain a node and end its maintenance. They show the plan first, then redirect to the
//! node's page, which shows the progress.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use peerage_api::ApiResult;
use peerage_api::guests::{DrainNode, DrainReport, ResumeNode};
use peerage_api::text::url_encoded;
use serde::Deserialize;

use super::components::TOPIC;
use crate::page::{render_field, render_warning};
use crate::view::View;
use crate::widgets::maintenance_choice::{MaintenanceChoice, Treatment};

/// Whether a plan starts or ends the maintenance of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PlanKind {
    Drain,
    Resume,
}

#[derive(Deserialize)]
pub(super) struct MaintenanceForm {
    #[serde(default)]
    reason: String,
    guests: Treatment,
}

pub(super) async fn show_drain_plan(view: View, Path(node): Path<String>) -> Response {
    let choice = MaintenanceChoice::for_drain(&view, &node).await;
    render_plan_page(view, &node, PlanKind::Drain, &choice)
}

pub(super) async fn show_resume_plan(view: View, Path(node): Path<String>) -> Response {
    let choice = MaintenanceChoice::for_resume(&view, &node).await;
    render_plan_page(view, &node, PlanKind::Resume, &choice)
}

pub(super) async fn drain_node(
    view: View,
    Path(node): Path<String>,
    Form(MaintenanceForm { reason, guests }): Form<MaintenanceForm>,
) -> Response {
    let request = DrainNode {
        node: node.clone(),
        reason,
        mark_only: guests == Treatment::Leave,
        migrate: guests == Treatment::Migrate,
        detach: true,
        ..DrainNode::default()
    };
    redirect_to_node(&view, &node, &view.call(request).await)
}

pub(super) async fn resume_node(
    view: View,
    Path(node): Path<String>,
    Form(MaintenanceForm { guests, .. }): Form<MaintenanceForm>,
) -> Response {
    let request = ResumeNode {
        node: node.clone(),
        migrate: guests == Treatment::Migrate,
        mark_only: guests == Treatment::Leave,
        detach: true,
        dry_run: false,
    };
    redirect_to_node(&view, &node, &view.call(request).await)
}

fn redirect_to_node(view: &View, node: &str, answer: &ApiResult<DrainReport>) -> Response {
    match answer {
        Ok(_) => Redirect::to(&format!("/nodes/{}", url_encoded(node, false))).into_response(),
        Err(error) => view.render_error_page(error),
    }
}

/// Renders the plan for draining or resuming a node. If the node is unreachable there is no plan,
/// and the form can only set or clear the maintenance flag.
fn render_plan_page(
    view: View,
    node: &str,
    kind: PlanKind,
    choice: &MaintenanceChoice,
) -> Response {
    let view = if choice.is_expensive() { view.without_live_updates() } else { view };
    let member = match view.find_member(node) {
        Ok(member) => member,
        Err(error) => return view.render_error_page(&error),
    };
    let labels = &view.messages().guests;
    let (title, explanation) = match kind {
        PlanKind::Drain => ((labels.drain_named)(&member.name), labels.drain_means),
        PlanKind::Resume => ((labels.end_named)(&member.name), labels.end_means),
    };

    let reason_input = html! { input #reason name="reason" maxlength="200"; };
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if let Err(error) = &choice.power { (view.render_error(error)) }
            @if let Some(plan) = choice.fullest_plan() {
                @for engine in &plan.unseen {
                    (render_warning(html! { p { (view.render_message(engine)) } }))
                }
                (view.render_vm_warnings(&plan.vm_warnings))
            }
            form.panel #plan method="post" action=(view.current_url) {
                div.body {
                    p { (explanation) }
                    (choice.render(&view, choice.preferred(), labels.mark_only_help))
                    @if kind == PlanKind::Drain { (render_field("reason", labels.reason, "", &reason_input)) }
                }
                div.foot {
                    button.btn.primary { (title) }
                    a.btn href={ "/nodes/" (member.id) } { (view.messages().shell.cancel) }
                }
            }
        }
    };
    view.page_with_sidebar(&title, TOPIC, Some(&member.id), &content)
}
