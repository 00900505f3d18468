//! Pages that drain a node and end its maintenance. They show the plan first, then redirect to the
//! node's page, which shows the progress.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::guests::{DrainNode, DrainReport, Engine, ResumeNode, StepOutcome};
use peerage_api::text::url_encoded;
use serde::Deserialize;

use super::components::TOPIC;
use crate::page::{render_checkbox, render_field, render_warning};
use crate::view::View;

/// Whether a plan starts or ends the maintenance of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PlanKind {
    Drain,
    Resume,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct MaintenanceForm {
    reason: String,
    mark_only: bool,
    migrate: bool,
}

pub(super) async fn show_drain_plan(view: View, Path(node): Path<String>) -> Response {
    let migrate = view.query_value("migrate").is_some();
    // Each refresh would check the migrations again.
    let view = if migrate { view.without_live_updates() } else { view };
    let request = DrainNode { node: node.clone(), migrate, dry_run: true, ..DrainNode::default() };
    let plan = view.call(request).await;
    render_plan_page(&view, &node, PlanKind::Drain, &plan)
}

pub(super) async fn show_resume_plan(view: View, Path(node): Path<String>) -> Response {
    let request = ResumeNode { node: node.clone(), dry_run: true, ..ResumeNode::default() };
    let plan = view.call(request).await;
    render_plan_page(&view, &node, PlanKind::Resume, &plan)
}

pub(super) async fn drain_node(
    view: View,
    Path(node): Path<String>,
    Form(MaintenanceForm { reason, mark_only, migrate }): Form<MaintenanceForm>,
) -> Response {
    let request = DrainNode {
        node: node.clone(),
        reason,
        mark_only,
        migrate: migrate && !mark_only,
        detach: true,
        ..DrainNode::default()
    };
    redirect_to_node(&view, &node, &view.call(request).await)
}

pub(super) async fn resume_node(
    view: View,
    Path(node): Path<String>,
    Form(MaintenanceForm { mark_only, migrate, .. }): Form<MaintenanceForm>,
) -> Response {
    let request = ResumeNode {
        node: node.clone(),
        migrate: migrate && !mark_only,
        mark_only,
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
    view: &View,
    node: &str,
    kind: PlanKind,
    plan: &ApiResult<DrainReport>,
) -> Response {
    let member = match view.find_member(node) {
        Ok(member) => member,
        Err(error) => return view.render_error_page(&error),
    };
    let labels = &view.messages().guests;
    let (title, explanation) = match kind {
        PlanKind::Drain => ((labels.drain_named)(&member.name), labels.drain_means),
        PlanKind::Resume => ((labels.end_named)(&member.name), labels.end_means),
    };

    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if let Err(error) = plan { (view.render_error(error)) }
            @for engine in plan.iter().flat_map(|plan| &plan.unseen) {
                (render_warning(html! { p { (view.render_message(engine)) } }))
            }
            @if let Ok(plan) = plan { (view.render_vm_warnings(&plan.vm_warnings)) }
            form.panel #plan method="post" action=(view.current_url) {
                div.body {
                    p { (explanation) }
                    @if plan.as_ref().is_ok_and(|plan| plan.steps.is_empty()) {
                        p.soft { (labels.no_steps) }
                    }
                }
                @if let Ok(plan) = plan { (render_steps(view, plan)) }
                (render_options(view, kind, plan))
                div.foot {
                    button.btn.primary { (title) }
                    a.btn href={ "/nodes/" (member.id) } { (view.messages().shell.cancel) }
                }
            }
        }
    };
    view.page_with_sidebar(&title, TOPIC, Some(&member.id), &content)
}

fn render_steps(view: &View, plan: &DrainReport) -> Markup {
    let labels = &view.messages().guests;
    html! {
        table.cards {
            tbody {
                @for step in &plan.steps {
                    tr {
                        td.lead-c { b { (step.name) } " " span.soft { (step.engine) } }
                        td {
                            @if step.outcome == StepOutcome::Left {
                                span.tag { (labels.left_out) }
                                " "
                            }
                            span { (view.render_message(&step.message)) }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the form's fields. Migration is offered only if the plan has guests that it applies to.
fn render_options(view: &View, kind: PlanKind, plan: &ApiResult<DrainReport>) -> Markup {
    let labels = &view.messages().guests;
    let migration = &view.messages().migration;
    let is_drain = kind == PlanKind::Drain;
    let may_migrate = view.is_allowed(Privilege::GuestMigrate.on(Resource::Root));
    let is_preview = view.query_value("migrate").is_some();
    let has_migrated = plan.as_ref().is_ok_and(|plan| !plan.migrated.is_empty());
    let has_vms = plan.as_ref().is_ok_and(has_migratable_guests);
    let has_no_plan = plan.is_err();
    let reason_input = html! { input #reason name="reason" maxlength="200"; };
    html! {
        div.body {
            @if is_drain { (render_field("reason", labels.reason, "", &reason_input)) }
            @if is_drain && may_migrate && has_vms {
                @let help = migration.evacuate_help;
                (render_checkbox("migrate", migration.evacuate, help, is_preview))
                @if !is_preview {
                    p {
                        a #preview href={ (view.current_path()) "?migrate=true" } {
                            (migration.evacuate_preview)
                        }
                    }
                }
            } @else if may_migrate && has_migrated {
                @let is_checked = true;
                (render_checkbox("migrate", migration.bring_back, "", is_checked))
            }
            (render_checkbox("mark_only", labels.mark_only, labels.mark_only_help, has_no_plan))
        }
    }
}

fn has_migratable_guests(plan: &DrainReport) -> bool {
    plan.steps
        .iter()
        .any(|step| matches!(step.engine, Engine::Libvirt | Engine::Pve | Engine::Incus))
}
