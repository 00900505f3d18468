//! Keeps a form that is submitted after its session has ended, so that it can be sent again.

use axum::body::to_bytes;
use axum::extract::{FromRequestParts as _, Query, Request};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode, Uri};
use axum::response::Response;
use maud::html;
use peerage_server::api::Agent;

use super::sign_in::SignInRedirect;
use crate::page::Width;
use crate::view::View;

/// Maximum size of a form that is kept. Its sender is not authenticated.
const FORM_BYTES_MAX: usize = 60 * 1024;

/// Returns a page that holds the fields of a browser's form, or `None` for any other request. The
/// security layer has already rejected the forms of other sites.
pub(crate) async fn offer_to_resend(agent: &Agent, request: Request) -> Option<Response> {
    let (mut parts, body) = request.into_parts();
    let is_form = parts.method == Method::POST
        && parts.headers.get("sec-fetch-mode")? == "navigate"
        && parts.headers.get(CONTENT_TYPE)? == "application/x-www-form-urlencoded";
    if !is_form {
        return None;
    }

    let body = to_bytes(body, FORM_BYTES_MAX).await.ok()?;
    let as_query = Uri::try_from([b"/?", &body[..]].concat()).ok()?;
    let Query(fields) = Query::<Vec<(String, String)>>::try_from_uri(&as_query).ok()?;
    let view = View::from_request_parts(&mut parts, agent).await.ok()?;
    let labels = &view.messages().shell;
    let target = SignInRedirect::from_target(Some(view.current_url.clone()));
    let content = html! {
        header.head { h1 { (labels.session_ended) } }
        form.panel #unsent method="post" action=(target.safe_target_path()) {
            div.body {
                p { (labels.input_kept) }
                @for (name, value) in &fields { input type="hidden" name=(name) value=(value); }
            }
            div.foot {
                a.btn.primary href="/sign-in" target="_blank" { (labels.sign_in) }
                button.btn { (labels.send_again) }
            }
        }
    };
    let mut page = view.render_page(labels.session_ended, Width::Narrow, &content);
    *page.status_mut() = StatusCode::UNAUTHORIZED;
    Some(page)
}
