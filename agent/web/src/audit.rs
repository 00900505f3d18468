//! The audit log page of one node, with a form that reverts its changes to the settings.

use axum::extract::{Form, Path, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::audit::{
    AuditEntry, AuditEntryKind, ListAuditEntries, NodeRevertOutcome, RevertNodeChanges,
};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ErrorCode, Since, Span, Wait};
use peerage_server::api::{ApiResult, Lazy};
use serde::Deserialize;

use super::node::member_header;
use super::page::{error_notice, panel, to_sentence, with_error_status};
use super::settings::page_of;
use super::value::format_inline;
use super::view::View;

/// Maximum number of log entries (newest first) and of reverted documents shown.
const SHOWN_MAX: usize = 500;

/// Maximum number of characters shown of a change's values.
const VALUE_CHARS_MAX: usize = 120;

/// The selectable time ranges, in hours.
const RANGE_HOURS: [u64; 3] = [2, 24, 7 * 24];

/// The parameters from the query or the form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct AuditLogQuery {
    /// The start of the time range. Defaults to one day ago.
    since: String,
}

impl AuditLogQuery {
    fn since(&self) -> ApiResult<Since> {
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
    Query(query): Query<AuditLogQuery>,
) -> Response {
    match query.since() {
        Ok(since) => page(&view, &node, since, None).await,
        Err(error) => view.error_page(&error),
    }
}

/// Reverts the node's changes and shows the result.
pub(super) async fn revert(
    view: View,
    Path(node): Path<String>,
    Form(query): Form<AuditLogQuery>,
) -> Response {
    let since = match query.since() {
        Ok(since) => since,
        Err(error) => return view.error_page(&error),
    };
    let taken = view.call(revert_request(&node, since, false)).await;
    match taken {
        Ok(taken) => {
            let member = match view.member(&node) {
                Ok(member) => member,
                Err(error) => return view.error_page(&error),
            };
            let title = (view.messages().audit.taken)(&member.name);
            let content = html! {
                (member_header(&view, member, &Markup::default()))
                div.stack {
                    section.panel {
                        header { h2 { (title) } }
                        div.body { (revert_summary(&view, &taken)) (view.replication_status()) p.soft { (view.messages().audit.undo) } }
                    }
                }
            };
            view.page_with_sidebar(&title, "nodes", Some(&member.id), &content)
        }
        Err(error) => page(&view, &node, since, Some(&error)).await,
    }
}

fn revert_request(node: &str, since: Since, dry_run: bool) -> RevertNodeChanges {
    let node = node.to_owned();
    RevertNodeChanges { node, since, path: None, dry_run, wait: Wait::Local, timeout: None }
}

async fn page(view: &View, node: &str, since: Since, error: Option<&ApiError>) -> Response {
    let member = match view.member(node) {
        Ok(member) => member,
        Err(error) => return view.error_page(&error),
    };
    let request = ListAuditEntries { node: member.id.clone(), since, path: None };
    let (list, sight) =
        match view.call(request).await.and_then(|list| Ok((list, view.visibility()?))) {
            Ok(found) => found,
            Err(error) => return view.error_page(&error),
        };
    let entries = list.into_iter().map(Lazy::make).filter(|entry| sight.is_visible(entry));
    let entries: Vec<AuditEntry> = entries.take(SHOWN_MAX).collect();
    // Convert the start time to an absolute one, which the revert form submits. The revert then
    // covers the same changes as the page.
    let since = Since::At(since.ms(view.agent.now_ms()));
    let would = view.call(revert_request(&member.id, since, true)).await;
    let words = &view.messages().audit;
    let title = (words.title)(&member.name);
    let content = html! {
        (member_header(view, member, &Markup::default()))
        div.stack {
            @if let Some(error) = error { (error_notice(error)) }
            div.grid {
                section.panel.w7 {
                    header { h2 { (title) } (range_links(view, &member.id)) }
                    @if entries.is_empty() { div.body { p.soft { (words.none) } } }
                    @else { ol.line-up { @for entry in &entries { (entry_item(view, entry)) } } }
                }
                div.w5 {
                    @match &would {
                        Err(error) if error.code == ErrorCode::Forbidden => (panel(words.take_back, &html! {
                            div.why {
                                p { (view.messages().shell.may_not) }
                                p lang="en" { (to_sentence(&error.message)) }
                            }
                        })),
                        Err(error) => (panel(words.take_back, &error_notice(error))),
                        Ok(would) if is_empty_revert(would) => (panel(words.take_back, &html! { p.soft { (words.nothing) } })),
                        Ok(would) => form.panel method="post" action={ "/nodes/" (member.id) "/audit" } {
                            header { h2 { (words.take_back) } }
                            div.body { p { (words.means) } (revert_summary(view, would)) }
                            div.foot {
                                input type="hidden" name="since" value=(since);
                                button.btn.danger.primary { (words.take_back) }
                                a.btn href={ "/nodes/" (member.id) } { (view.messages().shell.cancel) }
                            }
                        },
                    }
                }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(&title, "nodes", Some(&member.id), &content))
}

fn is_empty_revert(taken: &NodeRevertOutcome) -> bool {
    let NodeRevertOutcome { documents, lost, invites, members, .. } = taken;
    documents.is_empty() && lost.is_empty() && invites.is_empty() && members.is_empty()
}

/// Renders the links that select a time range.
fn range_links(view: &View, node: &str) -> Markup {
    let words = &view.messages().audit;
    html! {
        nav.sub.flat aria-label=(words.since) {
            @for hours in RANGE_HOURS {
                a href={ "/nodes/" (node) "/audit?since=" (hours) "h" } { (view.age((hours * 3600) as f64)) }
            }
            a href={ "/nodes/" (node) "/audit?since=ever" } { (words.ever) }
        }
    }
}

fn entry_item(view: &View, entry: &AuditEntry) -> Markup {
    let words = &view.messages().settings;
    let way = || {
        let at = url_encoded(&entry.stamp, false);
        format!("/history/{}?at={at}", url_encoded(&entry.path, true))
    };
    let wrote = &entry.change;
    html! {
        li data-key=(entry.stamp) {
            @if entry.kind == AuditEntryKind::Settings {
                a href=(way()) { (entry.path) } " "
                @if wrote.removed { (words.removed) }
                @else {
                    (format_inline(&wrote.set, VALUE_CHARS_MAX))
                    @if !wrote.unset.is_empty() { " " del { (wrote.unset.join(", ")) } }
                }
                @if entry.current { " " span.tag { (words.shows_now) } }
            } @else {
                span lang="en" { (entry.message) }
                @if let Some(command) = &entry.command { br; code { (command) } }
            }
            br;
            span.soft.small { (view.time(&entry.at)) (view.messages().shell.comma) (entry.actor) }
        }
    }
}

/// Renders the fields that a revert changes in each document, and those that it cannot restore.
fn revert_summary(view: &View, taken: &NodeRevertOutcome) -> Markup {
    let words = &view.messages().audit;
    let NodeRevertOutcome { documents, lost, invites, members, .. } = taken;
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
