//! The page that shows whether each node has applied a document.

use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::apply_status::{ListApplyStatus, NodeApplyStatus, TestTarget, Tested, Use};
use peerage_api::settings::GetDocument;
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, Operation};
use peerage_model::settings::TYPE;

use super::page::{error_notice, with_inline_code};
use super::settings::{crumbs, page_of};
use super::view::View;

pub(super) async fn show(view: View, Path(path): Path<String>) -> Response {
    page(view, path, None).await
}

/// Sends a test message to the notification or metrics target that the document configures, and
/// shows the result on the apply-status page.
pub(super) async fn test(view: View, Path(path): Path<String>) -> Response {
    let tested = view.call(TestTarget { path: path.clone() }).await;
    page(view, path, Some(tested)).await
}

async fn page(view: View, path: String, tested: Option<Result<Tested, ApiError>>) -> Response {
    let effects = match view.call(ListApplyStatus { path: path.clone() }).await {
        Ok(effects) => effects.all(),
        Err(error) => return view.error_page(&error),
    };
    let words = &view.messages().settings;
    let title = (words.effects_of)(&path);
    let latest = effects.iter().filter_map(|effect| effect.stamp.as_ref()).max();
    let can_test = can_test(&view, &path).await;
    let content = html! {
        (crumbs(&view, &path))
        header.head {
            div { h1 { (title) } }
            div.acts {
                @if can_test {
                    form method="post" action={ "/apply-status/" (url_encoded(&path, true)) } {
                        button.btn { (words.send_test) }
                    }
                }
                a.btn href=(page_of(&path)) { (words.to_form) }
            }
        }
        div.stack {
            @match &tested {
                Some(Ok(tested)) => div.notice.good role="status" {
                    i.g.pass aria-hidden="true" {}
                    div { p { ((words.test_sent)(&tested.node)) } }
                },
                Some(Err(error)) => (error_notice(error)),
                None => {}
            }
            section.panel {
                table.cards {
                    thead { tr { th { (words.node) } th { (words.held_there) } th { (words.programs_get) } } }
                    tbody {
                        @for effect in &effects {
                            tr data-key=(effect.id) {
                                td.lead-c data-th=(words.node) { b { (effect.name) } }
                                td data-th=(words.held_there) { (sync_badge(&view, effect, latest)) }
                                td data-th=(words.programs_get) {
                                    @for one in &effect.uses { (consumer_status(&view, effect, one)) }
                                    @if effect.answered && effect.uses.is_empty() {
                                        span.soft { (words.not_used) }
                                    }
                                }
                            }
                        }
                    }
                }
                div.body { p.help { (with_inline_code(words.uses_help)) } }
            }
        }
    };
    view.page_with_sidebar(&title, "settings", None, &content)
}

/// Returns whether the document configures a notification or metrics target, and the user is
/// allowed to test it.
async fn can_test(view: &View, path: &str) -> bool {
    let test = TestTarget { path: path.to_owned() };
    let document = view.call(GetDocument { path: path.to_owned(), ..GetDocument::default() }).await;
    document.is_ok_and(|document| TestTarget::is_target(path, document.make().fields.get(TYPE)))
        && view.denial_reason(TestTarget::VERB.on(test.resource())).is_none()
}

/// Renders whether a node has the newest version of the document.
fn sync_badge(view: &View, effect: &NodeApplyStatus, latest: Option<&String>) -> Markup {
    let words = &view.messages().settings;
    html! {
        @if !effect.answered { span.s.stale { (words.no_answer) } }
        @else if effect.stamp.as_ref() == latest { span.s.pass { (words.latest_state) } }
        @else { span.s.behind { (words.older_state) } }
    }
}

fn consumer_status(view: &View, effect: &NodeApplyStatus, one: &Use) -> Markup {
    let words = &view.messages().settings;
    html! {
        p {
            @if one.why.is_none() && one.stamp == effect.stamp { span.s.pass { code { (one.at) } } }
            @else {
                span.s.wrap.warn { span { code { (one.at) } " " (words.not_as_set) } }
                @if let Some(why) = &one.why { span.sub2 lang="en" { (with_inline_code(why)) } }
            }
        }
    }
}
