//! The audit log page of one node, with a form that reverts its changes to the settings.

use axum::extract::{Form, Path, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::cluster::members::Member;
use peerage_api::settings::audit::{
    AuditEntry, AuditEntryKind, ListAuditEntries, NodeRevertOutcome, RevertNodeChanges,
};
use peerage_api::settings::impact::ListImpact;
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ApiResult, ErrorCode, Since, Span, Wait};
use serde::Deserialize;

use super::node::render_member_header;
use crate::page::{render_panel, try_page, with_error_status};
use crate::settings::document_url;
use crate::settings::impact::{read_states, render_impact};
use crate::view::View;
use crate::widgets::input::bad_request;
use crate::widgets::value::format_inline;

/// Maximum number of log entries (newest first) and of reverted documents shown.
const SHOWN_MAX: usize = 500;

/// Maximum number of characters shown of a change's values.
const VALUE_CHARS_MAX: usize = 120;

/// The selectable time ranges, in hours.
const RANGE_HOURS: [u64; 3] = [2, 24, 7 * 24];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AuditLogQuery {
    /// The start of the time range. Defaults to one day ago.
    since: String,
}

impl AuditLogQuery {
    fn parse_since(&self) -> ApiResult<Since> {
        match self.since.as_str() {
            "" => Ok(Since::Ago(Span::seconds(24 * 3600))),
            text => text.parse().map_err(bad_request),
        }
    }
}

pub(crate) async fn show_audit_log(
    view: View,
    Path(node): Path<String>,
    Query(query): Query<AuditLogQuery>,
) -> Response {
    let since = try_page!(view, query.parse_since());
    render_audit_page(&view, &node, since, None).await
}

/// Reverts the node's changes and shows the result.
pub(crate) async fn revert_node_changes(
    view: View,
    Path(node): Path<String>,
    Form(query): Form<AuditLogQuery>,
) -> Response {
    let since = try_page!(view, query.parse_since());
    // The impact is the difference that the revert makes, so read the settings before and after it.
    let before = read_states(&view, None).await;
    let is_dry_run = false;
    let outcome = view.call(revert_request(&node, since, is_dry_run)).await;
    let request = ListImpact::between(&before, &read_states(&view, None).await);
    let impact = render_impact(&view, request).await;
    let outcome = match outcome {
        Ok(outcome) => outcome,
        Err(error) => return render_audit_page(&view, &node, since, Some(&error)).await,
    };

    let member = try_page!(view, view.find_member(&node));
    let title = (view.messages().audit.taken)(&member.name);
    let content = html! {
        (render_member_header(&view, member, &Markup::default()))
        div.stack {
            (impact)
            section.panel {
                header { h2 { (title) } }
                div.body { (render_revert_summary(&view, &outcome)) (view.render_replication_status()) p.soft { (view.messages().audit.undo) } }
            }
        }
    };
    view.page_with_sidebar(&title, "nodes", Some(&member.id), &content)
}

fn revert_request(node: &str, since: Since, dry_run: bool) -> RevertNodeChanges {
    let node = node.to_owned();
    RevertNodeChanges { node, since, path: None, dry_run, wait: Wait::Local, timeout: None }
}

async fn render_audit_page(
    view: &View,
    node: &str,
    since: Since,
    error: Option<&ApiError>,
) -> Response {
    let member = try_page!(view, view.find_member(node));
    let request = ListAuditEntries { node: member.id.clone(), since, path: None };
    let entries = try_page!(view, view.iter_visible(request).await);
    let entries: Vec<AuditEntry> = entries.take(SHOWN_MAX).collect();
    // Convert the start time to an absolute one, which the revert form submits. The revert then
    // covers the same changes as the page.
    let since = Since::At(since.ms(view.agent.now_ms()));
    let is_dry_run = true;
    let dry_run = view.call(revert_request(&member.id, since, is_dry_run)).await;
    let labels = &view.messages().audit;
    let title = (labels.title)(&member.name);
    let content = html! {
        (render_member_header(view, member, &Markup::default()))
        div.stack {
            @if let Some(error) = error { (view.render_error(error)) }
            div.grid {
                section.panel.w7 {
                    header { h2 { (title) } (render_time_range_links(view, &member.id)) }
                    @if entries.is_empty() { div.body { p.soft { (labels.none) } } }
                    @else { ol.line-up { @for entry in &entries { (render_audit_entry(view, entry)) } } }
                }
                div.w5 { (render_revert_panel(view, member, since, &dry_run)) }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(&title, "nodes", Some(&member.id), &content))
}

/// Renders what a revert would do, with the button that does it.
fn render_revert_panel(
    view: &View,
    member: &Member,
    since: Since,
    dry_run: &ApiResult<NodeRevertOutcome>,
) -> Markup {
    let labels = &view.messages().audit;
    html! {
        @match dry_run {
            Err(error) if error.code == ErrorCode::Forbidden => (render_panel(labels.take_back, &html! {
                div.why {
                    p { (view.messages().shell.may_not) }
                    p { (view.render_message(&error.message)) }
                }
            })),
            Err(error) => (render_panel(labels.take_back, &view.render_error(error))),
            Ok(outcome) if is_empty_revert(outcome) => (render_panel(labels.take_back, &html! { p.soft { (labels.nothing) } })),
            Ok(outcome) => form.panel method="post" action={ "/nodes/" (member.id) "/audit" } {
                header { h2 { (labels.take_back) } }
                div.body { p { (labels.means) } (render_revert_summary(view, outcome)) }
                div.foot {
                    input type="hidden" name="since" value=(since);
                    button.btn.danger.primary { (labels.take_back) }
                    a.btn href={ "/nodes/" (member.id) } { (view.messages().shell.cancel) }
                }
            },
        }
    }
}

fn is_empty_revert(outcome: &NodeRevertOutcome) -> bool {
    let NodeRevertOutcome { documents, lost, invites, members, .. } = outcome;
    documents.is_empty() && lost.is_empty() && invites.is_empty() && members.is_empty()
}

/// Renders the links that select a time range.
fn render_time_range_links(view: &View, node: &str) -> Markup {
    let labels = &view.messages().audit;
    html! {
        nav.sub.flat aria-label=(labels.since) {
            @for hours in RANGE_HOURS {
                a href={ "/nodes/" (node) "/audit?since=" (hours) "h" } { (view.render_age((hours * 3600) as f64)) }
            }
            a href={ "/nodes/" (node) "/audit?since=ever" } { (labels.ever) }
        }
    }
}

fn render_audit_entry(view: &View, entry: &AuditEntry) -> Markup {
    let labels = &view.messages().settings;
    let change = &entry.change;
    html! {
        li data-key=(entry.stamp) {
            @if entry.kind == AuditEntryKind::Settings {
                a href={ "/history/" (url_encoded(&entry.path, true)) "?at=" (url_encoded(&entry.stamp, false)) } { (entry.path) } " "
                @if change.removed { (labels.removed) }
                @else {
                    (format_inline(&change.set, VALUE_CHARS_MAX))
                    @if !change.unset.is_empty() { " " del { (change.unset.join(", ")) } }
                }
                @if entry.current { " " span.tag { (labels.shows_now) } }
            } @else {
                span { (view.render_phrase(&entry.message)) }
                @if let Some(command) = &entry.command { br; code { (command) } }
            }
            br;
            span.soft.small { (view.render_relative_time(&entry.at)) (view.messages().shell.comma) (entry.actor) }
        }
    }
}

/// Renders the fields that a revert changes in each document, and those that it cannot restore.
fn render_revert_summary(view: &View, outcome: &NodeRevertOutcome) -> Markup {
    let labels = &view.messages().audit;
    let NodeRevertOutcome { documents, lost, invites, members, .. } = outcome;
    html! {
        dl.diff {
            @for document in documents.iter().take(SHOWN_MAX) {
                dt { a href=(document_url(&document.path)) { (document.path) } }
                dd {
                    @if !document.set.is_empty() { ins { (document.set.join(", ")) } }
                    @if !document.unset.is_empty() { del { (document.unset.join(", ")) } }
                }
            }
        }
        @if documents.len() > SHOWN_MAX { p { ((labels.more)(documents.len() - SHOWN_MAX)) } }
        @for field in lost.iter().take(SHOWN_MAX) {
            p { span.s.wrap.stale { span { ((labels.lost)(&field.path, &field.field)) } } }
        }
        @if !invites.is_empty() { p { ((labels.invites)(&invites.join(", "))) } }
        @if !members.is_empty() { p { ((labels.members)(&members.join(", "))) } }
    }
}
