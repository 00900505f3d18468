//! Reveals the secrets of a document on request, to users who may read them. Each access is
//! recorded as an event.

use axum::extract::Path;
use axum::response::Response;
use maud::html;
use peerage_api::settings::GetDocument;

use super::{document_url, render_document_breadcrumbs};
use crate::page::{render_panel, try_page};
use crate::view::View;
use crate::widgets::value::format_value;

pub(crate) async fn reveal_secrets(view: View, Path(path): Path<String>) -> Response {
    // Refuse during impersonation, because the audit event would be attributed to the impersonated
    // user.
    if view.impersonator.is_some() {
        return view.render_error_page(&crate::impersonate::read_only_error());
    }
    let request = GetDocument { path: path.clone(), reveal: true, ..GetDocument::default() };
    let document = try_page!(view, view.call(request).await).make();
    let labels = &view.messages().settings;
    let fields = html! {
        dl.kv {
            @for (field, value) in &document.fields {
                dt { code { (field) } }
                @match document.unopened.get(field) {
                    Some(why) => dd { span.s.wrap.warn { (view.render_phrase(why)) } },
                    None => dd { code.break { (format_value(value)) } },
                }
            }
        }
    };
    let content = html! {
        (render_document_breadcrumbs(&view, &path))
        header.head { h1 { (path) } div.acts { a.btn href=(document_url(&path)) { (labels.to_form) } } }
        div.stack { (render_panel(labels.fields, &fields)) }
    };
    view.page_with_sidebar(&path, "settings", None, &content)
}
