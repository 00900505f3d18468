//! The page that shows whether each node has applied a document.

use axum::extract::Path;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::settings::GetDocument;
use peerage_api::settings::apply_status::{
    ListApplyStatus, NodeApplyStatus, TestTarget, Tested, Use,
};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, Operation};
use peerage_settings::TYPE;

use super::change::home_url;
use super::render_document_breadcrumbs;
use crate::page::{try_page, with_inline_code};
use crate::view::View;

pub(crate) async fn show_apply_status(view: View, Path(path): Path<String>) -> Response {
    render_apply_status_page(view, path, None).await
}

/// Sends a test message to the notification or metrics target that the document configures, and
/// shows the result on the apply-status page.
pub(crate) async fn send_test_message(view: View, Path(path): Path<String>) -> Response {
    let tested = view.call(TestTarget { path: path.clone() }).await;
    // The Test button of a list adds `from`, and returns to that list on success.
    if let (Ok(tested), Some(_)) = (&tested, view.query_value("from")) {
        let node = url_encoded(&tested.node, false);
        return Redirect::to(&format!("{}?tested={node}", home_url(&view, &path))).into_response();
    }
    render_apply_status_page(view, path, Some(tested)).await
}

async fn render_apply_status_page(
    view: View,
    path: String,
    tested: Option<Result<Tested, ApiError>>,
) -> Response {
    let statuses = try_page!(view, view.call(ListApplyStatus { path: path.clone() }).await).all();
    let labels = &view.messages().settings;
    let title = (labels.effects_of)(&path);
    let latest_stamp = statuses.iter().filter_map(|status| status.stamp.as_ref()).max();
    let can_test = can_test_target(&view, &path).await;
    let content = html! {
        (render_document_breadcrumbs(&view, &path))
        header.head {
            div { h1 { (title) } }
            div.acts {
                @if can_test {
                    form method="post" action={ "/apply-status/" (url_encoded(&path, true)) } {
                        button.btn { (labels.send_test) }
                    }
                }
                a.btn href=(home_url(&view, &path)) { (labels.go_back) }
            }
        }
        div.stack {
            @match &tested {
                Some(Ok(tested)) => div.notice.good role="status" {
                    i.g.pass aria-hidden="true" {}
                    div { p { ((labels.test_sent)(&tested.node)) } }
                },
                Some(Err(error)) => (view.render_error(error)),
                None => {}
            }
            section.panel {
                table.cards {
                    thead { tr { th { (labels.node) } th { (labels.held_there) } th { (labels.programs_get) } } }
                    tbody {
                        @for status in &statuses {
                            tr data-key=(status.id) {
                                td.lead-c data-th=(labels.node) { b { (status.name) } }
                                td data-th=(labels.held_there) { (render_sync_badge(&view, status, latest_stamp)) }
                                td data-th=(labels.programs_get) {
                                    @for usage in &status.uses { (render_consumer_status(&view, status, usage)) }
                                    @if status.answered && status.uses.is_empty() {
                                        span.soft { (labels.not_used) }
                                    }
                                }
                            }
                        }
                    }
                }
                div.body { p.help { (with_inline_code(labels.uses_help)) } }
            }
        }
    };
    view.page_with_sidebar(&title, "settings", None, &content)
}

/// Returns whether the document configures a notification or metrics target, and the user is
/// allowed to test it.
async fn can_test_target(view: &View, path: &str) -> bool {
    let test = TestTarget { path: path.to_owned() };
    let document = view.call(GetDocument { path: path.to_owned(), ..GetDocument::default() }).await;
    document.is_ok_and(|document| TestTarget::is_target(path, document.make().fields.get(TYPE)))
        && view.is_allowed(TestTarget::PRIVILEGE.on(test.resource()))
}

/// Renders whether a node has the newest version of the document.
fn render_sync_badge(
    view: &View,
    status: &NodeApplyStatus,
    latest_stamp: Option<&String>,
) -> Markup {
    let labels = &view.messages().settings;
    html! {
        @if !status.answered { span.s.stale { (labels.no_answer) } }
        @else if status.stamp.as_ref() == latest_stamp { span.s.pass { (labels.latest_state) } }
        @else { span.s.behind { (labels.older_state) } }
    }
}

fn render_consumer_status(view: &View, status: &NodeApplyStatus, usage: &Use) -> Markup {
    let labels = &view.messages().settings;
    html! {
        p {
            @if usage.by == Use::WARNING { span.s.wrap.warn { span { (view.render_message(&usage.at)) } } }
            @else if usage.why.is_none() && usage.stamp == status.stamp { span.s.pass { (render_destination(view, usage)) } }
            @else {
                span.s.wrap.warn { span { (render_destination(view, usage)) " " (labels.not_as_set) } }
                @if let Some(why) = &usage.why { span.sub2 { (view.render_phrase(why)) } }
            }
        }
    }
}

/// Renders where a document goes: a path as it is, anything else in the user's language.
fn render_destination(view: &View, usage: &Use) -> Markup {
    html! { @if usage.at.starts_with('/') { code { (usage.at) } } @else { (view.render_phrase(&usage.at)) } }
}
