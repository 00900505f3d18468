//! The alerts on a node's Disks page, with the buttons that acknowledge them.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Resource;
use peerage_api::Operation as _;
use peerage_api::monitor::alerts::{AcknowledgeAlert, Alert, AlertLevel, AlertState, ListAlerts};
use peerage_api::text::url_encoded;
use serde::Deserialize;

use crate::page::try_page;
use crate::view::View;

#[derive(Deserialize)]
pub(crate) struct AlertForm {
    alert: String,
    #[serde(default)]
    undo: bool,
}

pub(crate) async fn acknowledge_alert(
    view: View,
    Path(node): Path<String>,
    Form(AlertForm { alert, undo }): Form<AlertForm>,
) -> Response {
    let page = format!("/nodes/{}/disks", url_encoded(&node, false));
    try_page!(view, view.call(AcknowledgeAlert { node, alert, undo }).await);
    Redirect::to(&page).into_response()
}

/// Renders the alerts of the node with this ID, if it has any.
pub(super) async fn render_alerts(view: &View, node: &str) -> Markup {
    let alerts = view.call(ListAlerts { node: node.to_owned() }).await.unwrap_or_default();
    let may_acknowledge = view.is_allowed(AcknowledgeAlert::PRIVILEGE.on(Resource::Node(node)));
    html! {
        @if !alerts.is_empty() {
            section.panel #alerts {
                header.ruled { h2 { (view.messages().resources.alerts) } }
                ul.todo { @for alert in &alerts { (render_alert(view, node, alert, may_acknowledge)) } }
            }
        }
    }
}

fn render_alert(view: &View, node: &str, alert: &Alert, may_acknowledge: bool) -> Markup {
    let labels = &view.messages().resources;
    let is_acknowledged = alert.state == AlertState::Acknowledged;
    let (icon, note, button) = match alert.level {
        _ if !alert.observed => ("stale", Some(labels.not_observed), labels.dismiss),
        _ if is_acknowledged => ("info", Some(labels.acknowledged), labels.unacknowledge),
        AlertLevel::Warning => ("warn", None, labels.acknowledge),
        _ => ("down", None, labels.acknowledge),
    };
    html! {
        li data-key=(alert.id) {
            i.g.(icon) aria-hidden="true" {}
            div { p.say { (view.render_message(&alert.message)) } @if let Some(note) = note { p { (note) } } }
            @if may_acknowledge {
                form.acts method="post" action={ "/nodes/" (node) "/alerts" } {
                    input type="hidden" name="undo" value=(is_acknowledged && alert.observed);
                    button.btn.s-btn name="alert" value=(alert.id) { (button) }
                }
            }
        }
    }
}
