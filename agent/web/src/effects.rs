//! The page that shows whether each node has applied a document.

use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::effects::{Effect, ListEffects, TestTarget, Tested, Use};
use peerage_api::settings::GetDocument;
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, Operation};
use peerage_model::settings::TYPE;

use super::page::{coded, wrong};
use super::settings::{crumbs, page_of};
use super::view::View;

pub(super) async fn show(view: View, Path(path): Path<String>) -> Response {
    page(view, path, None).await
}

/// Sends a test message to a target and shows the result on the same page.
pub(super) async fn test(view: View, Path(path): Path<String>) -> Response {
    let tested = view.ask(TestTarget { path: path.clone() }).await;
    page(view, path, Some(tested)).await
}

async fn page(view: View, path: String, tested: Option<Result<Tested, ApiError>>) -> Response {
    let effects = match view.ask(ListEffects { path: path.clone() }).await {
        Ok(effects) => effects.all(),
        Err(error) => return view.failed(&error),
    };
    let words = &view.words().settings;
    let title = (words.effects_of)(&path);
    let latest = effects.iter().filter_map(|effect| effect.stamp.as_ref()).max();
    let can_test = can_test(&view, &path).await;
    let content = html! {
        (crumbs(&view, &path))
        header.head {
            div { h1 { (title) } }
            div.acts {
                @if can_test {
                    form method="post" action={ "/effects/" (url_encoded(&path, true)) } {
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
                Some(Err(error)) => (wrong(error)),
                None => {}
            }
            section.panel {
                table.cards {
                    thead { tr { th { (words.node) } th { (words.held_there) } th { (words.programs_get) } } }
                    tbody {
                        @for effect in &effects {
                            tr data-key=(effect.id) {
                                td.lead-c data-th=(words.node) { b { (effect.name) } }
                                td data-th=(words.held_there) { (held(&view, effect, latest)) }
                                td data-th=(words.programs_get) {
                                    @for one in &effect.uses { (used(&view, effect, one)) }
                                    @if effect.answered && effect.uses.is_empty() {
                                        span.soft { (words.not_used) }
                                    }
                                }
                            }
                        }
                    }
                }
                div.body { p.help { (coded(words.uses_help)) } }
            }
        }
    };
    view.framed(&title, "settings", None, &content)
}

/// Returns whether the document is a target that the user may test.
async fn can_test(view: &View, path: &str) -> bool {
    let test = TestTarget { path: path.to_owned() };
    let document = view.ask(GetDocument { path: path.to_owned(), ..GetDocument::default() }).await;
    document.is_ok_and(|document| TestTarget::fits(path, document.make().fields.get(TYPE)))
        && view.why_not(TestTarget::VERB.on(test.resource())).is_none()
}

/// Renders whether a node has the newest version of the document.
fn held(view: &View, effect: &Effect, latest: Option<&String>) -> Markup {
    let words = &view.words().settings;
    html! {
        @if !effect.answered { span.s.stale { (words.no_answer) } }
        @else if effect.stamp.as_ref() == latest { span.s.pass { (words.latest_state) } }
        @else { span.s.behind { (words.older_state) } }
    }
}

fn used(view: &View, effect: &Effect, one: &Use) -> Markup {
    let words = &view.words().settings;
    html! {
        p {
            @if one.why.is_none() && one.stamp == effect.stamp { span.s.pass { code { (one.at) } } }
            @else {
                span.s.wrap.warn { span { code { (one.at) } " " (words.not_as_set) } }
                @if let Some(why) = &one.why { span.sub2 lang="en" { (coded(why)) } }
            }
        }
    }
}
