//! The page of one certificate. For per-node certificates, it shows the instance in the worst state
//! or that of a selected node.

use axum::extract::{Form, Path, Query};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::certs::{
    Cert, CertInstance, CertState, GetCert, OrderCert, RemoveCert, RevocationReason, RevokeCert,
    Step,
};
use peerage_api::text::url_encoded;
use serde::Deserialize;

use super::status::{
    describe_use, format_cert_names, issuer_label, render_error_paragraph, render_order_steps,
    render_preflight_results, render_relative_time, render_state_badge, string_field,
};
use super::{
    CERTS, TOPIC, edit, item_path, modify_privilege, render_breadcrumbs, render_confirmation,
};
use crate::page::{render_field, render_warning, try_page, with_error_status, with_inline_code};
use crate::view::View;

/// Maximum number of nodes listed on a certificate's page. Nodes that lack the certificate are
/// listed first.
const NODES_MAX: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum CertAction {
    Order,
    Renew,
    Revoke,
    Remove,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct CertParams {
    /// For a per-node certificate, the node whose copy is selected. Empty selects all nodes.
    on: String,
    reason: RevocationReason,
}

pub(super) async fn show_cert(
    view: View,
    Path(name): Path<String>,
    Query(chosen): Query<CertParams>,
) -> Response {
    render_cert_page(&view, name, &chosen.on, None).await
}

pub(super) async fn run_cert_action(
    view: View,
    Path((cert, cert_action)): Path<(String, CertAction)>,
    Form(chosen): Form<CertParams>,
) -> Response {
    let name = cert.clone();
    let on = Some(chosen.on.clone()).filter(|on| !on.is_empty());
    let error = match cert_action {
        CertAction::Order | CertAction::Renew => {
            view.call(OrderCert { name, on, renew: cert_action == CertAction::Renew }).await.err()
        }
        CertAction::Revoke => view.call(RevokeCert { name, on, reason: chosen.reason }).await.err(),
        CertAction::Remove => view.call(RemoveCert { name }).await.err(),
    };
    match error {
        Some(error) => render_cert_page(&view, cert, &chosen.on, Some(&error)).await,
        None if cert_action == CertAction::Remove => Redirect::to(CERTS).into_response(),
        None => Redirect::to(&item_path(CERTS, &cert)).into_response(),
    }
}

pub(super) async fn show_action_confirmation(
    view: View,
    Path((name, cert_action)): Path<(String, CertAction)>,
) -> Response {
    let cert = try_page!(view, view.call(GetCert { name }).await);
    let labels = &view.messages().certs;
    let back = &item_path(CERTS, &cert.name);
    let (title, explanation) = match cert_action {
        CertAction::Order | CertAction::Renew => return Redirect::to(back).into_response(),
        CertAction::Revoke => (labels.revoke_named, render_revocation_fields(&view, &cert)),
        CertAction::Remove => (labels.remove_named, html! { p { (labels.remove_means) } }),
    };
    render_confirmation(&view, &title(&cert.name), &explanation, &view.current_url, back)
}

fn render_revocation_fields(view: &View, cert: &Cert) -> Markup {
    let labels = &view.messages().certs;
    let mut nodes: Vec<_> =
        cert.instances.iter().filter_map(|instance| instance.node.as_ref()).collect();
    nodes.sort();
    html! {
        p { (labels.revoke_means) }
        (render_field("on", labels.node, "", &html! {
            select #on name="on" { option value="" { (labels.all_nodes) } @for node in &nodes { option { (node) } } }
        }))
        (render_field("reason", labels.reason, "", &html! {
            select #reason name="reason" {
                option value="unspecified" { (labels.unspecified) }
                option value="key-compromise" { (labels.key_compromise) }
                option value="superseded" { (labels.superseded) }
                option value="cessation-of-operation" { (labels.cessation) }
            }
        }))
    }
}

async fn render_cert_page(
    view: &View,
    name: String,
    selected_node: &str,
    error: Option<&ApiError>,
) -> Response {
    let cert = match view.call(GetCert { name }).await {
        Ok(cert) => cert,
        Err(missing) => return view.render_error_page(error.unwrap_or(&missing)),
    };
    let chosen =
        cert.instances.iter().find(|instance| instance.node.as_deref() == Some(selected_node));
    let shown = chosen.or(cert.instances.first());
    let denial = view.render_denied_notice(modify_privilege(&cert.name));
    // The order panel shows an instance's error at its next step, so it is not repeated on top.
    let is_error_shown_at_step = shown
        .is_some_and(|instance| instance.why == cert.why && instance.step < Some(Step::Deployed));
    let content = html! {
        (render_breadcrumbs(view))
        header.head {
            div {
                h1.break { (cert.name) }
                ul.facts { li { (render_state_badge(view, cert.state)) } li { (issuer_label(view, &cert)) } li.break { (format_cert_names(&cert)) } }
            }
            @if denial.is_none() { (render_action_buttons(view, &cert)) }
        }
        div.stack {
            @if let Some(error) = error {
                (view.render_error(error))
            } @else if cert.why.is_some() && !is_error_shown_at_step {
                (render_warning(html! { (render_error_paragraph(view, cert.why.as_deref())) }))
            }
            @if let Some(instance) = shown {
                div.grid.even { (render_order_panel(view, &cert, instance)) (render_leaf_cert_panel(view, &cert, instance)) }
                @if !instance.findings.is_empty() { (render_preflight_results(view, &instance.findings)) }
                (render_nodes_panel(view, &cert))
            }
            @if let Some(why) = denial { (why) }
        }
    };
    with_error_status(error, view.page_with_sidebar(&cert.name, TOPIC, None, &content))
}

fn render_action_buttons(view: &View, cert: &Cert) -> Markup {
    let labels = &view.messages().certs;
    let path = item_path(CERTS, &cert.name);
    // The most urgent state sorts first. `Waiting` is the last one before `Ordering`.
    let can_order = cert.state <= CertState::Waiting;
    html! {
        div.acts {
            @if can_order {
                form #order method="post" action={ (path) "/order" } { button.btn.primary { (labels.order) } }
            } @else if cert.state == CertState::Valid && string_field(cert, "type") != Some("manual") {
                form #renew method="post" action={ (path) "/renew" } { button.btn { (labels.renew) } }
            }
            a.btn href={ (edit::PATH) "?name=" (url_encoded(&cert.name, false)) } { (labels.edit) }
            @if cert.until_ms.is_some() && string_field(cert, "type") == Some("acme") {
                a.btn.danger href={ (path) "/revoke" } { (labels.revoke) }
            }
            a.btn.danger href={ (path) "/remove" } { (labels.remove) }
        }
    }
}

fn render_order_panel(view: &View, cert: &Cert, instance: &CertInstance) -> Markup {
    let labels = &view.messages().certs;
    html! {
        section.panel.w7 {
            header {
                h2 { (labels.steps) @if let Some(node) = &instance.node { " · " (node) } }
                @if let Some(holder) = &instance.holder { span.age { ((labels.orders)(holder)) } }
            }
            (render_order_steps(view, cert, instance))
            div.foot { p.why { (if instance.node.is_some() { labels.own_key } else { labels.taken_over }) } }
        }
    }
}

fn render_leaf_cert_panel(view: &View, cert: &Cert, instance: &CertInstance) -> Markup {
    let labels = &view.messages().certs;
    html! {
        section.panel.w5 {
            header { h2 { (labels.cert) } }
            div.body {
                dl.kv {
                    @if let Some(leaf) = &instance.leaf {
                        dt { (labels.names) } dd { (leaf.names.join(", ")) }
                        dt { (labels.issuer) } dd { (leaf.issuer) }
                        dt { (labels.serial) } dd { code #serial data-mark { (leaf.serial) } }
                        dt { (labels.ends) } dd { (render_relative_time(view, Some(leaf.until_ms))) }
                    } @else {
                        dt { (labels.state) } dd { (labels.not_issued) }
                    }
                    @if instance.next_ms.is_some() {
                        dt { (labels.next_order) }
                        dd { (render_relative_time(view, instance.next_ms)) @if instance.has_window { " " span.tag { (labels.window) } } }
                    }
                    @if instance.failures > 0 { dt { (labels.failures) } dd { (instance.failures) } }
                    @if let Some(folder) = string_field(cert, "folder") { dt { (labels.files) } dd { code { (folder) "/current" } } }
                }
            }
        }
    }
}

fn render_nodes_panel(view: &View, cert: &Cert) -> Markup {
    let labels = &view.messages().certs;
    let mut rows = Vec::new();
    for instance in &cert.instances {
        rows.extend(instance.deployments.iter().map(|deployment| (instance, deployment)));
    }
    rows.sort_by_key(|&(instance, deployment)| (deployment.done, instance.state, &deployment.node));
    html! {
        section.panel #served {
            header { h2 { (labels.served_by) } span.age { (describe_use(view, cert)) } }
            @if cert.is_unused() { div.body { p { (with_inline_code(labels.unused_how)) } } }
            table.cards {
                thead { tr { th { (labels.node) } th { (labels.state) } th { (labels.serial) } } }
                tbody data-calm {
                    @for (instance, deployment) in rows.iter().take(NODES_MAX) {
                        @let is_per_node = instance.node.is_some();
                        tr data-key=(deployment.node) {
                            td.lead-c {
                                @if is_per_node { a href={ (item_path(CERTS, &cert.name)) "?on=" (deployment.node) } { b { (deployment.node) } } }
                                @else { b { (deployment.node) } }
                            }
                            td {
                                @if deployment.done && !is_per_node && !cert.is_unused() { span.s.pass { (labels.deployed) } }
                                @else { (render_state_badge(view, instance.state)) }
                            }
                            td data-th=(labels.serial) { code.break { (deployment.serial.as_deref().unwrap_or_default()) } }
                        }
                        @if deployment.fault.is_some() {
                            tr.note data-key={ (deployment.node) "/note" } { td colspan="3" { (render_error_paragraph(view, deployment.fault.as_deref())) } }
                        }
                    }
                }
            }
            @if rows.len() > NODES_MAX { p.foot.soft { ((labels.more)(rows.len() - NODES_MAX)) } }
        }
    }
}
