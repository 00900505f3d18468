//! The problems of VMs: the page that lists all, and the warnings on a VM's own page.

use axum::extract::Form;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::guests::health::{AcknowledgeVm, GetVmHealth, NodeVmProblem, VmProblemKind};
use peerage_api::guests::vms::vm_resource;
use peerage_api::guests::{Engine, Guest};

use crate::page::{VM_HEALTH_PATH, render_warning};
use crate::view::View;

pub(super) async fn show_health(view: View) -> Response {
    let health = match view.call(GetVmHealth::default()).await {
        Ok(health) => health,
        Err(error) => return view.render_error_page(&error),
    };
    let labels = &view.messages().vm_health;
    let content = html! {
        header.head { h1 { (labels.title) } }
        div.stack {
            @if !health.unknown.is_empty() {
                (render_warning(html! { p { ((labels.unknown)(&health.unknown.join(", "))) } }))
            }
            @if health.problems.is_empty() { section.panel { div.nil { p { (labels.none) } } } }
            @for entry in &health.problems { (render_problem(&view, entry)) }
        }
    };
    view.page_with_sidebar(labels.title, "vm-health", None, &content)
}

pub(super) async fn acknowledge(view: View, Form(request): Form<AcknowledgeVm>) -> Response {
    match view.call(request).await {
        Ok(_) => Redirect::to(VM_HEALTH_PATH).into_response(),
        Err(error) => view.render_error_page(&error),
    }
}

/// Renders the problems of one guest. Its page already says if its node does not answer.
pub(super) async fn render_guest_problems(view: &View, guest: &Guest) -> Markup {
    let is_stale = guest.age_s.is_some();
    if guest.engine != Engine::Libvirt || is_stale {
        return Markup::default();
    }
    let request = GetVmHealth { node: Some(guest.node_id.clone()) };
    let mut problems = view.call(request).await.unwrap_or_default().problems;
    problems.retain(|entry| entry.problem.uuid.as_str() == guest.key);
    html! { @for entry in &problems { (render_problem(view, entry)) } }
}

fn render_problem(view: &View, NodeVmProblem { node, node_id, problem }: &NodeVmProblem) -> Markup {
    let labels = &view.messages().vm_health;
    let uuid = &problem.uuid;
    let may_acknowledge = problem.kind.can_be_acknowledged()
        && view.is_allowed(Privilege::GuestPower.on(vm_resource(node_id, uuid)));
    let button = match problem.kind {
        VmProblemKind::RestoredCopy => labels.allow_both,
        _ => labels.leave_off,
    };
    render_warning(html! {
        p.break {
            a.named href={ "/guests/" (node_id) "/libvirt/" (uuid) } { (node) "/" (problem.name) }
        }
        p.break { b { (view.render_message(&problem.message)) } }
        p.break { (view.render_message(&problem.remedy)) }
        @if may_acknowledge {
            form method="post" action=(VM_HEALTH_PATH) {
                input type="hidden" name="node" value=(node_id);
                input type="hidden" name="uuid" value=(uuid);
                button.btn { (button) }
            }
        }
    })
}
