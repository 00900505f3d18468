//! Pages that drain a node and end its maintenance. They show the plan first, then redirect to the
//! node's page, which shows the progress.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use peerage_api::guests::{DrainNode, DrainReport, ResumeNode, StepOutcome};
use peerage_api::text::url_encoded;
use peerage_server::api::Answer;
use serde::Deserialize;

use super::parts::TOPIC;
use crate::page::{check, coded, field, sentence, wrong};
use crate::view::View;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Typed {
    reason: String,
    mark_only: bool,
}

pub(super) async fn ask_drain(view: View, Path(node): Path<String>) -> Response {
    let plan =
        view.ask(DrainNode { node: node.clone(), dry_run: true, ..DrainNode::default() }).await;
    page(&view, &node, true, &plan)
}

pub(super) async fn ask_resume(view: View, Path(node): Path<String>) -> Response {
    let plan =
        view.ask(ResumeNode { node: node.clone(), dry_run: true, ..ResumeNode::default() }).await;
    page(&view, &node, false, &plan)
}

pub(super) async fn drain(
    view: View,
    Path(node): Path<String>,
    Form(Typed { reason, mark_only }): Form<Typed>,
) -> Response {
    let request =
        DrainNode { node: node.clone(), reason, mark_only, detach: true, ..DrainNode::default() };
    begun(&view, &node, &view.ask(request).await)
}

pub(super) async fn resume(
    view: View,
    Path(node): Path<String>,
    Form(Typed { mark_only, .. }): Form<Typed>,
) -> Response {
    begun(
        &view,
        &node,
        &view.ask(ResumeNode { node: node.clone(), mark_only, detach: true, dry_run: false }).await,
    )
}

fn begun(view: &View, node: &str, answer: &Answer<DrainReport>) -> Response {
    match answer {
        Ok(_) => Redirect::to(&format!("/nodes/{}", url_encoded(node, false))).into_response(),
        Err(error) => view.failed(error),
    }
}

/// Renders the plan. If the node is unreachable and there is none, only the maintenance mark can be
/// set or cleared.
fn page(view: &View, node: &str, drains: bool, plan: &Answer<DrainReport>) -> Response {
    let member = match view.member(node) {
        Ok(member) => member,
        Err(error) => return view.failed(&error),
    };
    let words = &view.words().guests;
    let (title, means) = if drains {
        (words.drain_named, words.drain_means)
    } else {
        (words.end_named, words.end_means)
    };
    let title = title(&member.name);
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if let Err(error) = plan { (wrong(error)) }
            @for engine in plan.iter().flat_map(|plan| &plan.unseen) {
                div.notice.warned { i.g.warn aria-hidden="true" {} div lang="en" { p { (coded(&sentence(engine))) } } }
            }
            form.panel #plan method="post" action=(view.here) {
                div.body { p { (means) } @if plan.as_ref().is_ok_and(|plan| plan.steps.is_empty()) { p.soft { (words.no_steps) } } }
                @if let Ok(plan) = plan {
                    table.cards {
                        tbody {
                            @for step in &plan.steps {
                                tr {
                                    td.lead-c { b { (step.name) } " " span.soft { (step.engine) } }
                                    td {
                                        @if step.outcome == StepOutcome::Left { span.tag { (words.left_out) } " " }
                                        span lang="en" { (coded(&sentence(&step.message))) }
                                    }
                                }
                            }
                        }
                    }
                }
                div.body {
                    @if drains { (field("reason", words.reason, "", &html! { input #reason name="reason" maxlength="200"; })) }
                    (check("mark_only", words.mark_only, words.mark_only_help, plan.is_err()))
                }
                div.foot {
                    button.btn.primary { (title) }
                    a.btn href={ "/nodes/" (member.id) } { (view.words().shell.cancel) }
                }
            }
        }
    };
    view.framed(&title, TOPIC, Some(&member.id), &content)
}
