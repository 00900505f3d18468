//! Data Center > Failover: each VM's lease and each node's watchdog, with Disarm and Arm.

use axum::extract::Form;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Resource;
use peerage_api::guests::failover::{
    ArmFailover, DisarmFailover, FailoverNode, FailoverStatus, FailoverVm, GetFailover, LeaseState,
    WantedState, WatchdogState,
};
use peerage_api::{ApiError, Operation as _};

use crate::menu::Page;
use crate::page::{render_warning, with_error_status};
use crate::state::render_node_link;
use crate::view::View;
use crate::widgets::layout::Confirmation;

pub(super) const DISARM_PATH: &str = "/failover/disarm";
pub(super) const ARM_PATH: &str = "/failover/arm";

pub(super) async fn show_failover(view: View) -> Response {
    render_page(&view, None).await
}

pub(super) async fn disarm(view: View, Form(request): Form<DisarmFailover>) -> Response {
    let result = view.call(request).await;
    respond(&view, result.err()).await
}

pub(super) async fn arm(view: View) -> Response {
    let result = view.call(ArmFailover {}).await;
    respond(&view, result.err()).await
}

async fn respond(view: &View, error: Option<ApiError>) -> Response {
    match error {
        Some(error) => render_page(view, Some(&error)).await,
        None => Redirect::to(Page::Failover.path()).into_response(),
    }
}

async fn render_page(view: &View, error: Option<&ApiError>) -> Response {
    let status = match view.call(GetFailover::default()).await {
        Ok(status) => status,
        Err(error) => return view.render_error_page(&error),
    };
    let labels = &view.messages().failover;
    // A lease changes without an event, so the page refreshes until all leases have settled.
    let settled = if status.disarmed.is_some() { LeaseState::Disarmed } else { LeaseState::Held };
    let is_changing = status.vms.iter().any(|vm| vm.lease != settled);
    let content = html! {
        header.head { h1 { (labels.title) } (render_buttons(view, &status)) }
        div.stack data-live[is_changing] {
            @if let Some(error) = error { (view.render_error(error)) }
            @if let Some(order) = &status.disarmed {
                (render_warning(html! {
                    p.break #disarmed { b { ((labels.disarmed_by)(&order.by)) } }
                    @if let Some(reason) = &order.reason { p.break { (reason) } }
                }))
            }
            @for shortage in &status.shortages {
                (render_warning(html! { p.break { (view.render_message(&shortage.message())) } }))
            }
            @if status.nodes.is_empty() && status.vms.is_empty() {
                section.panel { div.nil {
                    p { (labels.no_nodes) }
                    p { code { "peerage helper allow failover" } }
                } }
            } @else {
                (render_vms(view, &status.vms))
                @if !status.nodes.is_empty() { (render_nodes(view, &status.nodes)) }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(labels.title, "failover", None, &content))
}

fn render_buttons(view: &View, status: &FailoverStatus) -> Markup {
    let labels = &view.messages().failover;
    if !view.is_allowed(DisarmFailover::PRIVILEGE.on(Resource::Root)) {
        return Markup::default();
    }
    if status.disarmed.is_some() {
        return html! {
            form.acts method="post" action=(ARM_PATH) { button.btn.primary #arm { (labels.arm) } }
        };
    }

    let confirmation = Confirmation {
        id: "disarm-dialog",
        title: labels.disarm,
        action: DISARM_PATH,
        body: html! {
            p { (labels.disarm_means) }
            div.field {
                label for="reason" { (labels.reason) }
                input #reason name="reason" type="text" maxlength="200";
            }
        },
        button: labels.disarm,
        is_destructive: false,
    };
    html! {
        @if !status.vms.is_empty() {
            div.acts { button.btn #disarm popovertarget=(confirmation.id) { (labels.disarm) } }
            (confirmation.render(view))
        }
    }
}

fn render_vms(view: &View, vms: &[FailoverVm]) -> Markup {
    let labels = &view.messages().failover;
    let headings = [labels.vm, labels.state, labels.wanted, labels.lease, labels.candidates];
    html! {
        section.panel #failover-vms {
            header { h2 { (labels.vms) } }
            @if vms.is_empty() {
                div.nil { p { (labels.no_vms) } }
            } @else {
                table.list.cards {
                    thead { tr { @for heading in headings { th scope="col" { (heading) } } } }
                    tbody { @for vm in vms { (render_vm(view, vm)) } }
                }
            }
        }
    }
}

fn render_vm(view: &View, vm: &FailoverVm) -> Markup {
    let labels = &view.messages().failover;
    let wanted = match vm.wanted {
        WantedState::Running => labels.running,
        WantedState::Failed => labels.failed,
        WantedState::Stopped => labels.stopped,
    };
    let lease = match vm.lease {
        LeaseState::Held => labels.held,
        LeaseState::Pending => labels.pending,
        LeaseState::Disarmed => labels.disarmed,
        LeaseState::Released => labels.released,
        LeaseState::Expiring => labels.expiring,
        LeaseState::Expired => labels.expired,
        LeaseState::Unknown => labels.unknown,
    };
    html! {
        tr data-key=(vm.uuid) {
            td.lead-c.break {
                a href={ "/guests/" (vm.node_id) "/libvirt/" (vm.uuid) } { (vm.node) "/" (vm.name) }
                span.sub2 { (vm.storage) }
            }
            td.break data-th=(labels.state) {
                @match vm.obstacle() {
                    None => span.s.pass { (labels.ready) },
                    Some(why) => {
                        span.s.warn { (labels.not_ready) }
                        span.sub2 { (view.render_message(&why)) }
                    }
                }
            }
            td data-th=(labels.wanted) { (wanted) }
            td data-th=(labels.lease) { (lease) }
            td.break data-th=(labels.candidates) {
                (if vm.candidates.is_empty() { "–".to_owned() } else { vm.candidates.join(", ") })
                @if !vm.preferred_nodes.is_empty() {
                    span.sub2 { ((labels.prefers)(&vm.preferred_nodes.join(", "))) }
                }
                @for obstacle in &vm.obstacles {
                    span.sub2 { (obstacle.node) ": " (view.render_message(&obstacle.reason)) }
                }
            }
        }
    }
}

fn render_nodes(view: &View, nodes: &[FailoverNode]) -> Markup {
    let labels = &view.messages().failover;
    let headings = [view.messages().nodes.node, labels.watchdog, labels.free_memory];
    html! {
        section.panel #failover-nodes {
            header { h2 { (labels.nodes) } }
            table.list.cards {
                thead { tr { @for heading in headings { th scope="col" { (heading) } } } }
                tbody { @for node in nodes { (render_node(view, node)) } }
            }
        }
    }
}

fn render_node(view: &View, node: &FailoverNode) -> Markup {
    let labels = &view.messages().failover;
    let watchdog = match node.watchdog {
        WatchdogState::Armed => html! { span.s.pass { (labels.armed) } },
        WatchdogState::Standby => html! { (labels.standby) },
        WatchdogState::Missing => html! { span.s.fail { (labels.missing) } },
        WatchdogState::Unknown => html! { span.s.stale { (labels.unknown) } },
    };
    html! {
        tr data-key=(node.id) {
            td.lead-c.break {
                (render_node_link(&node.id, &node.name))
                @if let Some(problem) = &node.problem { span.sub2 { (view.render_message(problem)) } }
            }
            td data-th=(labels.watchdog) { (watchdog) }
            td data-th=(labels.free_memory) {
                @match node.free_memory { Some(size) => (size), None => (labels.unknown) }
            }
        }
    }
}
