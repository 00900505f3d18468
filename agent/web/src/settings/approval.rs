//! The notice for a document whose secrets are not sent to their destination until that is
//! approved, and the form that approves it.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::settings::approvals::{ApproveDestination, ListPendingApprovals};
use peerage_api::text::url_encoded;
use serde::Deserialize;

use super::document_url;
use crate::page::try_page;
use crate::view::View;
use crate::widgets::value::format_value;

/// Renders the notice that the destination of a document's secrets awaits approval. Empty if the
/// document needs no approval.
pub(crate) async fn render_approval_notice(view: &View, path: &str) -> Markup {
    let approvals = view.visible_items(ListPendingApprovals { prefix: path.to_owned() }).await;
    let Some(pending) = approvals.into_iter().find(|pending| pending.path == path) else {
        return Markup::default();
    };
    let labels = &view.messages().settings;
    let can_write = view.can_modify_setting(path);
    let can_approve = can_write && view.is_allowed(Privilege::SecretsAudit.on(Resource::Anywhere));
    html! {
        div.notice.warned {
            i.g.conflict aria-hidden="true" {}
            div {
                p { (labels.withheld) " " span { (pending.secrets.join(", ")) } }
                dl.kv {
                    @for (field, value) in &pending.destination {
                        dt { code { (field) } }
                        dd { code.break { (format_value(value)) } }
                    }
                }
                @if can_approve {
                    form method="post" action={ "/approve/" (url_encoded(path, true)) } {
                        input type="hidden" name="etag" value=(pending.etag);
                        button.btn { (labels.approve) }
                    }
                } @else {
                    p { (labels.who_approves) }
                }
            }
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct ApprovalForm {
    /// The version of the document that the page showed.
    etag: String,
}

pub(crate) async fn approve_destination(
    view: View,
    Path(path): Path<String>,
    Form(form): Form<ApprovalForm>,
) -> Response {
    let request = ApproveDestination { path, if_match: Some(form.etag), ..Default::default() };
    let approved = try_page!(view, view.call(request).await);
    Redirect::to(&document_url(&approved.path)).into_response()
}
