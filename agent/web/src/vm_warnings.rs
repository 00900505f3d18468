//! Shows which VMs and backup jobs an operation on a node affects.

use axum::response::{IntoResponse, Redirect, Response};
use futures_util::future::join_all;
use maud::{Markup, html};
use peerage_api::guests::node_vms::GetNodeVms;

use super::page::Width;
use super::view::View;

impl View {
    pub(super) fn render_vm_warnings(&self, warnings: &[String]) -> Markup {
        html! {
            @if !warnings.is_empty() {
                div.notice.warned #vm-warnings {
                    i.g.warn aria-hidden="true" {}
                    div { @for warning in warnings { p.break { (self.render_message(warning)) } } }
                }
            }
        }
    }

    /// Renders what the cluster would lose with these nodes.
    pub(super) async fn render_departure_warnings(&self, nodes: &[String]) -> Markup {
        let mut requests = Vec::new();
        for node in nodes {
            requests.push(self.call(GetNodeVms { node: node.clone() }));
        }
        // The page itself reports an unknown node, and needs no privilege on guests.
        let answers = join_all(requests).await.into_iter().flatten();
        self.render_vm_warnings(&Vec::from_iter(answers.flat_map(|vms| vms.departure_warnings())))
    }

    /// Redirects to `next` after a change, or first shows the change's warnings.
    pub(super) fn continue_after_warnings(&self, warnings: &[String], next: &str) -> Response {
        if warnings.is_empty() {
            return Redirect::to(next).into_response();
        }
        let labels = &self.messages().nodes;
        let content = html! {
            section.panel {
                header { h1 { (labels.vms_affected) } }
                div.body { (self.render_vm_warnings(warnings)) }
                div.foot { a.btn.primary href=(next) { (labels.go_on) } }
            }
        };
        self.render_page(labels.vms_affected, Width::Narrow, &content)
    }
}
