//! The audit log page of one node, with a form that reverts its changes to the settings.

use axum::extract::{Form, Path, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::deeds::{Deed, DeedKind, ListDeeds, RevertDeeds, TakenBack};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ErrorCode, Since, Span, Wait};
use peerage_server::api::{Answer, Due};
use serde::Deserialize;

use super::node::plate;
use super::page::{answering, panel, sentence, wrong};
use super::settings::page_of;
use super::value::in_line;
use super::view::View;

/// Maximum number of log entries (newest first) and of reverted documents shown.
const SHOWN_MAX: usize = 500;

/// Maximum number of characters shown of a change's values.
const VALUE_CHARS_MAX: usize = 120;

/// The selectable time ranges, in hours.
const CHOICES: [u64; 3] = [2, 24, 7 * 24];

/// The parameters from the query or the form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Wanted {
    /// The start of the time range. Defaults to one day ago.
    since: String,
}

impl Wanted {
    fn since(&self) -> Answer<Since> {
        match self.since.as_str() {
            "" => Ok(Since::Ago(Span::seconds(24 * 3600))),
            text => text.parse().map_err(|error: peerage_api::since::SinceError| {
                ApiError::new(ErrorCode::BadRequest, error.to_string())
            }),
        }
    }
}

pub(super) async fn show(
    view: View,
    Path(node): Path<String>,
    Query(wanted): Query<Wanted>,
) -> Response {
    match wanted.since() {
        Ok(since) => page(&view, &node, since, None).await,
        Err(error) => view.failed(&error),
    }
}

/// Reverts the node's changes and shows the result.
pub(super) async fn take_back(
    view: View,
    Path(node): Path<String>,
    Form(wanted): Form<Wanted>,
) -> Response {
    let since = match wanted.since() {
        Ok(since) => since,
        Err(error) => return view.failed(&error),
    };
    let taken = view.ask(taking_back(&node, since, false)).await;
    match taken {
        Ok(taken) => {
            let member = match view.member(&node) {
                Ok(member) => member,
                Err(error) => return view.failed(&error),
            };
            let title = (view.words().deeds.taken)(&member.name);
            let content = html! {
                (plate(&view, member, &Markup::default()))
                div.stack {
                    section.panel {
                        header { h2 { (title) } }
                        div.body { (told(&view, &taken)) (view.receipt()) p.soft { (view.words().deeds.undo) } }
                    }
                }
            };
            view.framed(&title, "nodes", Some(&member.id), &content)
        }
        Err(error) => page(&view, &node, since, Some(&error)).await,
    }
}

fn taking_back(node: &str, since: Since, dry_run: bool) -> RevertDeeds {
    let node = node.to_owned();
    RevertDeeds { node, since, path: None, dry_run, wait: Wait::Local, timeout: None }
}

async fn page(view: &View, node: &str, since: Since, error: Option<&ApiError>) -> Response {
    let member = match view.member(node) {
        Ok(member) => member,
        Err(error) => return view.failed(&error),
    };
    let request = ListDeeds { node: member.id.clone(), since, path: None };
    let (list, sight) = match view.ask(request).await.and_then(|list| Ok((list, view.sight()?))) {
        Ok(found) => found,
        Err(error) => return view.failed(&error),
    };
    let deeds = list.into_iter().map(Due::make).filter(|deed| sight.shows(deed));
    let deeds: Vec<Deed> = deeds.take(SHOWN_MAX).collect();
    // The form submits an absolute time, so that it reverts exactly what is shown.
    let since = Since::At(since.ms(view.agent.now_ms()));
    let would = view.ask(taking_back(&member.id, since, true)).await;
    let words = &view.words().deeds;
    let title = (words.title)(&member.name);
    let content = html! {
        (plate(view, member, &Markup::default()))
        div.stack {
            @if let Some(error) = error { (wrong(error)) }
            div.grid {
                section.panel.w7 {
                    header { h2 { (title) } (choices(view, &member.id)) }
                    @if deeds.is_empty() { div.body { p.soft { (words.none) } } }
                    @else { ol.line-up { @for deed in &deeds { (line(view, deed)) } } }
                }
                div.w5 {
                    @match &would {
                        Err(error) if error.code == ErrorCode::Forbidden => (panel(words.take_back, &html! {
                            div.why {
                                p { (view.words().shell.may_not) }
                                p lang="en" { (sentence(&error.message)) }
                            }
                        })),
                        Err(error) => (panel(words.take_back, &wrong(error))),
                        Ok(would) if nothing(would) => (panel(words.take_back, &html! { p.soft { (words.nothing) } })),
                        Ok(would) => form.panel method="post" action={ "/nodes/" (member.id) "/deeds" } {
                            header { h2 { (words.take_back) } }
                            div.body { p { (words.means) } (told(view, would)) }
                            div.foot {
                                input type="hidden" name="since" value=(since);
                                button.btn.danger.primary { (words.take_back) }
                                a.btn href={ "/nodes/" (member.id) } { (view.words().shell.cancel) }
                            }
                        },
                    }
                }
            }
        }
    };
    answering(error, view.framed(&title, "nodes", Some(&member.id), &content))
}

fn nothing(taken: &TakenBack) -> bool {
    let TakenBack { documents, lost, invites, members, .. } = taken;
    documents.is_empty() && lost.is_empty() && invites.is_empty() && members.is_empty()
}

/// Renders the links that select a time range.
fn choices(view: &View, node: &str) -> Markup {
    let words = &view.words().deeds;
    html! {
        nav.sub.flat aria-label=(words.since) {
            @for hours in CHOICES {
                a href={ "/nodes/" (node) "/deeds?since=" (hours) "h" } { (view.age((hours * 3600) as f64)) }
            }
            a href={ "/nodes/" (node) "/deeds?since=ever" } { (words.ever) }
        }
    }
}

fn line(view: &View, deed: &Deed) -> Markup {
    let words = &view.words().settings;
    let way = || {
        let at = url_encoded(&deed.stamp, false);
        format!("/history/{}?at={at}", url_encoded(&deed.path, true))
    };
    let wrote = &deed.change;
    html! {
        li data-key=(deed.stamp) {
            @if deed.kind == DeedKind::Settings {
                a href=(way()) { (deed.path) } " "
                @if wrote.removed { (words.removed) }
                @else {
                    (in_line(&wrote.set, VALUE_CHARS_MAX))
                    @if !wrote.unset.is_empty() { " " del { (wrote.unset.join(", ")) } }
                }
                @if deed.current { " " span.tag { (words.shows_now) } }
            } @else {
                span lang="en" { (deed.message) }
                @if let Some(command) = &deed.command { br; code { (command) } }
            }
            br;
            span.soft.small { (view.time(&deed.at)) (view.words().shell.comma) (deed.actor) }
        }
    }
}

/// Renders what is reverted in each document, and what cannot be.
fn told(view: &View, taken: &TakenBack) -> Markup {
    let words = &view.words().deeds;
    let TakenBack { documents, lost, invites, members, .. } = taken;
    html! {
        dl.diff {
            @for document in documents.iter().take(SHOWN_MAX) {
                dt { a href=(page_of(&document.path)) { (document.path) } }
                dd {
                    @if !document.set.is_empty() { ins { (document.set.join(", ")) } }
                    @if !document.unset.is_empty() { del { (document.unset.join(", ")) } }
                }
            }
        }
        @if documents.len() > SHOWN_MAX { p { ((words.more)(documents.len() - SHOWN_MAX)) } }
        @for field in lost.iter().take(SHOWN_MAX) {
            p { span.s.wrap.stale { span { ((words.lost)(&field.path, &field.field)) } } }
        }
        @if !invites.is_empty() { p { ((words.invites)(&invites.join(", "))) } }
        @if !members.is_empty() { p { ((words.members)(&members.join(", "))) } }
    }
}
